"""
Reads requests that put keys, perhaps under one condition, from their encoded bytes.

Clients that load many keys send them so, a hundred in a transaction; and Kubernetes writes each
object if its key's revision is the expected one, or else reads the key. Protobuf's Python makes
three objects for each operation, and looks up each attribute by its name.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from kvd.base.value_class import ValueClass

PlainPut: TypeAlias = tuple[bytes, bytes, int]
"""A key that is not empty, its value, and its lease; 0: none."""

_NO_PUT: Final[PlainPut] = (b"", b"", 0)

PUTS_MAX: Final = 256
"""Maximum number of puts that are read so; a longer transaction is carried out in steps."""

_PUT_ENTRY: Final = 0x0A  # Request.put
_TXN_ENTRY: Final = 0x1A  # Request.txn
_COMPARE: Final = 0x0A  # fields of a TxnRequest
_SUCCESS: Final = 0x12
_FAILURE: Final = 0x1A
_RANGE: Final = 0x0A  # fields of a RequestOp
_PUT: Final = 0x12
_KEY: Final = 0x0A  # fields of a PutRequest; the first of a RangeRequest, too
_VALUE: Final = 0x12
_LEASE: Final = 0x18
_RESULT: Final = 0x08  # fields of a Compare
_TARGET: Final = 0x10
_COMPARED_KEY: Final = 0x1A
_VERSION: Final = 0x20  # the fields for the next two targets follow it
_RESULTS: Final = 4  # EQUAL, GREATER, LESS, NOT_EQUAL
_TARGETS: Final = 3  # VERSION, CREATE, MOD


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


class PlainPuts(ValueClass):
    """
    A request that only puts, if its comparison holds.

    :ivar puts: 1 to :data:`PUTS_MAX`.
    :ivar comparison: None if there is none. Where it does not hold, one key is read at most.
    """

    __slots__ = ("puts", "comparison")

    def __init__(self, puts: list[PlainPut], comparison: Comparison | None) -> None:
        self.puts: Final = puts
        self.comparison: Final = comparison


def parse_put_entry(body: bytes) -> PlainPuts | None:
    """
    Read an encoded ``kvdpb.Request``: a put, or a transaction.

    :returns: None if there is anything else in it, such as a second comparison, another
        operation, or a put that asks for the record before; the caller then has protobuf read it.
    """
    try:
        if body[0] == _PUT_ENTRY:
            put = _parse_put(body, 0, len(body))
            return PlainPuts([put], None) if put[0] else None
        size, at = _read_canonical_varint(body, 1)
        is_txn = body[0] == _TXN_ENTRY and at + size == len(body)
        return parse_put_txn(body, at) if is_txn else None
    except IndexError:
        return None


def parse_put_txn(txn: bytes, at: int = 0) -> PlainPuts | None:
    """Read an encoded ``TxnRequest`` from ``at`` to the end, as :func:`parse_put_entry`."""
    puts: list[PlainPut] = []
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
            if not put[0]:
                return None
            puts.append(put)
            at = stop
        is_plain = at == end or _reads_one_key(txn, at)
    except IndexError:
        return None
    return PlainPuts(puts, comparison) if puts and is_plain else None


def _parse_comparison(txn: bytes, at: int, stop: int) -> Comparison | None:
    """
    Read the fields of a ``Compare``; None if it is of another kind.

    :raises IndexError: the bytes end too early.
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


def _reads_one_key(txn: bytes, at: int) -> bool:
    """
    True if the rest of a transaction is a failure branch with one range, which has only a key.

    :raises IndexError: the bytes end too early.
    """
    for tag in (_FAILURE, _RANGE, _KEY):  # each holds the next, and nothing else
        if txn[at] != tag:
            return False
        size, at = _read_canonical_varint(txn, at + 1)
        if not size or at + size != len(txn):
            return False
    return True


def _parse_put(message: bytes, at: int, stop: int) -> PlainPut:
    """
    Read a field that holds a ``PutRequest``, from its tag to ``stop``.

    :returns: a put without a key if there is anything else in it.
    :raises IndexError: the bytes end too early.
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
    Decode a number below 2**63; returns it, and where the next field begins.

    :raises IndexError: the bytes end too early, the number is larger, or it has more bytes than
        it needs. Only protobuf knows which of these it takes.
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
