"""The values of the v3 API: keys, conditions, operations, and their forms in messages."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias

import attrs

from kvd.client.hold import Held
from kvd.client.keys import Text
from kvd.client.v3.gateway import Message
from kvd.client.v3.lease import Lease


def _bytes(text: Text) -> bytes:
    if isinstance(text, str):
        return text.encode(errors="surrogateescape")
    if not isinstance(text, bytes):
        raise TypeError(
            f"keys and values must be str or bytes, not {type(text).__name__}"
        )
    return text


_NO_END: Final = b"\0"


@attrs.frozen
class Interval:
    """
    All keys from ``first`` on and before ``end``, in the order of their bytes.

    :ivar end: a zero byte: there is no end.

    .. versionadded:: 1.0
    """

    first: bytes = attrs.field(converter=_bytes)
    end: bytes = attrs.field(converter=_bytes)


Keys: TypeAlias = Text | Interval
"""One key, or all in an interval."""


def only_key(key: Text) -> bytes:
    """A key for a request that reads one; an interval is refused."""
    if isinstance(key, Interval):
        raise TypeError(
            "expected a single key; use range() to read an interval or a prefix"
        )
    return _bytes(key)


def first_of(keys: Keys) -> bytes:
    """The key, or the first one of an interval."""
    return keys.first if isinstance(keys, Interval) else _bytes(keys)


def prefix(text: Text) -> Interval:
    """
    All keys that begin with a text; all that there are, if it is empty.

    .. versionadded:: 1.0
    """
    first = _bytes(text)
    before_end = first.rstrip(b"\xff")
    if not before_end:
        return Interval(first or b"\0", _NO_END)
    return Interval(first, before_end[:-1] + bytes([before_end[-1] + 1]))


@attrs.frozen
class KeyValue:
    """
    A key with its value.

    :ivar create_revision: revision at which the key was made.
    :ivar mod_revision: revision of its last change.
    :ivar version: number of times that it was written since then, that included.
    :ivar lease: the id of the lease that it goes with; 0: none.

    .. versionadded:: 1.0
    """

    key: bytes
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0

    @property
    def name(self) -> str:
        """The key as text; a byte that is no UTF-8 has become U+FFFD."""
        return self.key.decode(errors="replace")

    @property
    def text(self) -> str:
        """The value as text; a byte that is no UTF-8 has become U+FFFD."""
        return self.value.decode(errors="replace")


@attrs.frozen
class Listing:
    """
    Keys as they were at one revision, in the order of their bytes.

    :ivar revision: the cluster's when it was read: a watch after it misses nothing.
    :ivar count: number of all keys, also beyond the limit.
    :ivar more: True if there are more than the limit allowed.

    .. versionadded:: 1.0
    """

    kvs: tuple[KeyValue, ...]
    revision: int
    count: int
    more: bool


_COMPARED: Final = {
    "version": "VERSION",
    "create_revision": "CREATE",
    "mod_revision": "MOD",
    "value": "VALUE",
    "lease": "LEASE",
}
_RESULTS: Final = {"=": "EQUAL", "!=": "NOT_EQUAL", ">": "GREATER", "<": "LESS"}


def _one_of(
    words: Mapping[str, str],
) -> Callable[[Compare, attrs.Attribute[str], str], None]:
    def check(_: Compare, field: attrs.Attribute[str], value: str) -> None:
        if value not in words:
            raise ValueError(
                f"{field.name} is {value!r}, not one of: {' '.join(words)}"
            )

    return check


@attrs.frozen
class Compare:
    """
    A condition on a key, or on each one in an interval.

    :ivar field: name of a field of :class:`KeyValue`. All numbers of an absent key are 0;
        no condition on its value holds.
    :ivar result: ``=``, ``!=``, ``>`` or ``<``, with the key's field on the left.
    :raises ValueError: another word.

    .. versionadded:: 1.0
    """

    keys: Keys
    field: Literal["version", "create_revision", "mod_revision", "value", "lease"] = (
        attrs.field(validator=_one_of(_COMPARED))
    )
    result: Literal["=", "!=", ">", "<"] = attrs.field(validator=_one_of(_RESULTS))
    value: Text | int


def absent(keys: Keys) -> Compare:
    """
    The condition that a key, or each one in an interval, does not exist.

    .. versionadded:: 1.0
    """
    return Compare(keys, "create_revision", "=", 0)


def unchanged(kv: KeyValue) -> Compare:
    """
    The condition that a key is still as it was read.

    .. versionadded:: 1.0
    """
    return Compare(kv.key, "mod_revision", "=", kv.mod_revision)


def owned(held: Held) -> Compare:
    """
    The condition that a lock, a leadership or a claim is still held, in the transaction that
    writes: safer than :attr:`Held.is_held`, which is about the moment before it.

    :param held: lock, leadership or claim of a recipe that has a client of the v3 API.

    .. versionadded:: 1.0
    """
    return Compare(held.key, "create_revision", "=", held.token)


@attrs.frozen
class Put:
    """
    Writes a key; its result is the revision.

    :ivar lease: the key goes when the lease ends, which may be given by its id; None: it
        stays.

    .. versionadded:: 1.0
    """

    key: Text
    value: Text = attrs.field(repr=False)
    lease: Lease | int | None = attrs.field(default=None, kw_only=True)


@attrs.frozen
class Get:
    """
    Reads keys; its result is a :class:`Listing`.

    :ivar limit: at most so many keys; 0: all.
    :ivar revision: time at which they are read; 0: now.
    :ivar keys_only: True: the values are left out.
    :ivar serializable: True: the member that is asked tells what it knows; it may lag
        behind.

    .. versionadded:: 1.0
    """

    keys: Keys
    limit: int = attrs.field(default=0, kw_only=True)
    revision: int = attrs.field(default=0, kw_only=True)
    keys_only: bool = attrs.field(default=False, kw_only=True)
    serializable: bool = attrs.field(default=False, kw_only=True)


@attrs.frozen
class Delete:
    """
    Removes keys; its result is their number.

    .. versionadded:: 1.0
    """

    keys: Keys


@attrs.frozen(kw_only=True)
class Txn:
    """
    Carries out some operations if all conditions hold, else others; its result is
    :class:`TxnResult`.

    .. versionadded:: 1.0
    """

    when: Sequence[Compare] = ()
    then: Sequence[Operation] = ()
    otherwise: Sequence[Operation] = ()


Operation: TypeAlias = Put | Get | Delete | Txn


@attrs.frozen
class TxnResult:
    """
    The outcome of a transaction.

    :ivar succeeded: True if all conditions held, so that ``then`` was carried out.
    :ivar results: one for each operation that was carried out, in their order.
    :ivar revision: the cluster's after it.

    .. versionadded:: 1.0
    """

    succeeded: bool
    # Of four types, by their operations: a union would have to be narrowed at each use.
    results: tuple[Any, ...]
    revision: int


@attrs.frozen
class Keyspace:
    """
    The keys below a namespace: it is put before each key in a request, and taken from
    those in a response.
    """

    _namespace: bytes = attrs.field(converter=_bytes)

    def interval(self, keys: Keys) -> Message:
        """
        Make the fields that name keys.

        :raises ValueError: an empty key.
        """
        first = first_of(keys)
        if not first:
            raise ValueError("a key cannot be empty")
        message = {"key": self._namespace + first}
        if isinstance(keys, Interval):
            message["range_end"] = (
                prefix(self._namespace).end
                if keys.end == _NO_END
                else self._namespace + keys.end
            )
        return message

    def read(self, get: Get) -> Message:
        """Make the message of a read."""
        return {
            **self.interval(get.keys),
            "limit": get.limit,
            "revision": get.revision,
            "keys_only": get.keys_only,
            "serializable": get.serializable,
        }

    def transaction(self, txn: Txn) -> Message:
        """Make the message of a transaction."""
        return {
            "compare": [self._comparison(each) for each in txn.when],
            "success": [self._operation(each) for each in txn.then],
            "failure": [self._operation(each) for each in txn.otherwise],
        }

    def listing(self, found: Message, revision: int = 0) -> Listing:
        """Parse the response to a read, of this revision; 0: that of the response."""
        return Listing(
            tuple(self.key_value(each) for each in found.get("kvs", ())),
            revision or int(found["header"]["revision"]),
            int(found.get("count", 0)),
            bool(found.get("more")),
        )

    def done(self, txn: Txn, found: Message, revision: int = 0) -> TxnResult:
        """Parse the response to a transaction; within another, it has that revision."""
        revision = revision or int(found["header"]["revision"])
        succeeded = bool(found.get("succeeded"))
        operations = txn.then if succeeded else txn.otherwise
        results = tuple(
            self._result(operation, response, revision)
            for operation, response in zip(
                operations, found.get("responses", ()), strict=True
            )
        )
        return TxnResult(succeeded, results, revision)

    def key_value(self, found: Message) -> KeyValue:
        """Parse a key with its value; of a removed one there is only the revision."""
        return KeyValue(
            b64decode(found["key"])[len(self._namespace) :],
            b64decode(found.get("value", "")),
            int(found.get("create_revision", 0)),
            int(found["mod_revision"]),
            int(found.get("version", 0)),
            int(found.get("lease", 0)),
        )

    def _comparison(self, compare: Compare) -> Message:
        value = compare.value
        return {
            **self.interval(compare.keys),
            "target": _COMPARED[compare.field],
            "result": _RESULTS[compare.result],
            compare.field: value if isinstance(value, int) else _bytes(value),
        }

    def _operation(self, operation: Operation) -> Message:
        match operation:
            case Put(key=key, value=value, lease=lease):
                lease_id = lease.id if isinstance(lease, Lease) else lease or 0
                put = {**self.interval(key), "value": _bytes(value), "lease": lease_id}
                return {"request_put": put}
            case Get():
                return {"request_range": self.read(operation)}
            case Delete(keys=keys):
                return {"request_delete_range": self.interval(keys)}
            case Txn():
                return {"request_txn": self.transaction(operation)}

    def _result(self, operation: Operation, found: Message, revision: int) -> object:
        match operation:
            case Put():
                return revision
            case Get():
                return self.listing(
                    found["response_range"], operation.revision or revision
                )
            case Delete():
                return int(found["response_delete_range"].get("deleted", 0))
            case Txn():
                return self.done(operation, found["response_txn"], revision)
