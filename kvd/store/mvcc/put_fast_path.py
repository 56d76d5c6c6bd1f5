"""
A fast path that parses puts and put-only transactions without protobuf objects.

Bulk loaders send transactions of about a hundred puts. Kubernetes writes each object
with a transaction that compares the key's revision, and otherwise reads the key. For
these requests, Python's protobuf would create three objects per operation and look up
each attribute by name.
"""

from __future__ import annotations

from typing import Final

from kvd.base.value_class import ValueClass

type FastPathPut = tuple[bytes, bytes, int]
"""A put as (non-empty key, value, lease ID or 0)."""

# Each put builds one, so it is a plain tuple (see docs/design/native-build.rst).
_KEY_POSITION: Final = 0
_NO_PUT: Final[FastPathPut] = (b"", b"", 0)

PUTS_MAX: Final = 256
"""
The maximum number of puts in a transaction that this fast path accepts.

A longer transaction takes the general path, which can yield to the reactor.
"""

_PUT_ENTRY: Final = 0x0A  # The protobuf tag of the field Request.put.
TXN_ENTRY: Final = 0x1A  # The protobuf tag of the field Request.txn.
_COMPARE: Final = 0x0A  # Protobuf tags of TxnRequest fields
_SUCCESS: Final = 0x12
_FAILURE: Final = 0x1A
_RANGE: Final = 0x0A  # Protobuf tags of RequestOp fields
_PUT: Final = 0x12
_KEY: Final = 0x0A  # Protobuf tags of PutRequest fields, and of RangeRequest.key
_VALUE: Final = 0x12
_LEASE: Final = 0x18
_RESULT: Final = 0x08  # Protobuf tags of Compare fields
_TARGET: Final = 0x10
_COMPARED_KEY: Final = 0x1A
# The protobuf tag of Compare.version. The tags of create_revision and mod_revision are
# those of the next two field numbers.
_VERSION: Final = 0x20
# The number of compare operators: EQUAL, GREATER, LESS and NOT_EQUAL.
_RESULTS: Final = 4
# The number of compare targets that the fast path supports: VERSION, CREATE and MOD.
_TARGETS: Final = 3


class Comparison(ValueClass):
    """
    A comparison of one key's version, create revision or mod revision with a number.

    :ivar result: the number of a ``Compare.CompareResult``.
    :ivar target: the number of a ``Compare.CompareTarget``.
    """

    __slots__ = ("key", "result", "target", "number")

    def __init__(self, key: bytes, result: int, target: int, number: int) -> None:
        self.key: Final = key
        self.result: Final = result
        self.target: Final = target
        self.number: Final = number


class FastPathPuts(ValueClass):
    """
    A parsed put request, or a parsed transaction whose success branch has only puts.

    The transaction's failure branch is empty or reads a single key.

    :ivar puts: between 1 and :data:`PUTS_MAX` puts.
    :ivar comparison: the transaction's only compare, or None if it has none.
    """

    __slots__ = ("puts", "comparison")

    def __init__(self, puts: list[FastPathPut], comparison: Comparison | None) -> None:
        self.puts: Final = puts
        self.comparison: Final = comparison


def parse_put_entry(body: bytes) -> FastPathPuts | None:
    """
    Parse an encoded ``kvdpb.Request`` that is a put or a put-only transaction.

    :returns: None if the request has anything else, such as a second comparison,
        another operation or ``prev_kv``. The caller must then use protobuf.
    """
    try:
        if body[0] == _PUT_ENTRY:
            put = _parse_put(body, 0, len(body))
            return FastPathPuts([put], None) if put[_KEY_POSITION] else None
        size, at = _read_canonical_varint(body, 1)
        is_txn = body[0] == TXN_ENTRY and at + size == len(body)
        return parse_put_txn(body, at) if is_txn else None
    except IndexError:
        return None


def parse_put_txn(txn: bytes, at: int = 0) -> FastPathPuts | None:
    """Parse an encoded put-only ``TxnRequest`` at offset ``at``, or return None."""
    puts: list[FastPathPut] = []
    comparison = None
    end = len(txn)
    try:
        if txn[at] == _COMPARE:
            size, at = _read_canonical_varint(txn, at + 1)
            comparison = (
                _parse_comparison(txn, at, at + size) if at + size < end else None
            )
            if comparison is None:
                return None
            at += size
        while at < end and txn[at] == _SUCCESS:
            size, at = _read_canonical_varint(txn, at + 1)
            stop = at + size
            if stop > end or txn[at] != _PUT or len(puts) == PUTS_MAX:
                return None
            put = _parse_put(txn, at, stop)
            if not put[_KEY_POSITION]:
                return None
            puts.append(put)
            at = stop
        is_plain = at == end or _is_single_key_failure_branch(txn, at)
    except IndexError:
        return None
    return FastPathPuts(puts, comparison) if puts and is_plain else None


def _parse_comparison(txn: bytes, at: int, stop: int) -> Comparison | None:
    """
    Parse an encoded ``Compare``; return None if it needs the full protobuf parser.

    :raises IndexError: if the data is truncated.
    """
    result = target = number = 0
    if txn[at] == _RESULT:
        result = txn[at + 1]
        at += 2
    if txn[at] == _TARGET:
        target = txn[at + 1]
        at += 2
    if txn[at] != _COMPARED_KEY or result >= _RESULTS or target >= _TARGETS:
        return None
    size, at = _read_canonical_varint(txn, at + 1)
    key = txn[at : at + size]
    at += size
    if at < stop and txn[at] == _VERSION + 8 * target:
        number, at = _read_canonical_varint(txn, at + 1)
    if not key or at != stop:
        return None
    return Comparison(key, result=result, target=target, number=number)


def _is_single_key_failure_branch(txn: bytes, at: int) -> bool:
    """
    True if the rest of a transaction is a failure branch that reads a single key.

    :raises IndexError: if the data is truncated.
    """
    # The transaction's failure branch must be a single range request whose only field
    # is the key.
    for tag in (_FAILURE, _RANGE, _KEY):
        if txn[at] != tag:
            return False
        size, at = _read_canonical_varint(txn, at + 1)
        if not size or at + size != len(txn):
            return False
    return True


def _parse_put(message: bytes, at: int, stop: int) -> FastPathPut:
    """
    Parse a ``PutRequest`` field, from its tag at ``at`` up to ``stop``.

    :returns: a put with an empty key if the request has unsupported fields.
    :raises IndexError: if the data is truncated.
    """
    size, at = _read_canonical_varint(message, at + 1)
    if at + size != stop or message[at] != _KEY:
        return _NO_PUT
    size, at = _read_canonical_varint(message, at + 1)
    key = message[at : at + size]
    at += size
    value = b""
    lease = 0
    if at < stop and message[at] == _VALUE:
        size, at = _read_canonical_varint(message, at + 1)
        value = message[at : at + size]
        at += size
    if at < stop and message[at] == _LEASE:
        lease, at = _read_canonical_varint(message, at + 1)
    return (key, value, lease) if at == stop else _NO_PUT


def _read_canonical_varint(message: bytes, at: int) -> tuple[int, int]:
    """
    Decode a varint below 2**63, and return it with the next offset.

    :raises IndexError: if the varint is truncated, too large or not minimally encoded.
        Protobuf must then decide whether it is valid.
    """
    number = 0
    for shift in range(0, 63, 7):
        byte = message[at]
        at += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            if shift and not byte:
                break
            return number, at
    raise IndexError(at)
