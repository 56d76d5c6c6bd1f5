"""
Encodes a v3 store, lazily and as it was at one moment, and reads it back.

Numbers are big-endian. A section is a row of items (``docs/design/snapshots.rst``)::

    item      kind:1 bytes:4 content

    1 head    revision:8 compacted_revision:8 first_revision:8      of the log; once
    2 lease   id:8 ttl:8 remaining:8
    3 alarm   member_id:8 kind:4
    4 record  place:4 record        of a key from before the log, in the order of keys
    5 several number:4              so many of the following changes are one revision; 0: no change
    6 change  a record or a deletion
    7 end
    8 accounts    the switch of authentication, and the auth revision   absent: nothing of 8 to 10
    9 user                                                              was ever changed
   10 role, or a permission of the role before it
   11 owned lease   id:8 ttl:8 remaining:8 created:8 user    from feature level 5 on
   12 empty revision    a revision bump, which changes no key   from feature level 5 on
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

import attrs

from kvd.errors import InvariantViolated, StorageError
from kvd.store.mvcc.accounts import Accounts
from kvd.store.mvcc.change_log import ChangeLog, ChangeMap, each_change
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.leases import Lease, Owner, lease_checksum
from kvd.store.mvcc.messages import DecodeError
from kvd.store.mvcc.ranges import batches
from kvd.store.mvcc.records import (
    is_deletion,
    key_of,
    lease_of,
    mod_revision_of,
    stamps,
)
from kvd.store.mvcc.revision_pins import Hold
from kvd.store.mvcc.store import KEY_BYTES, Store
from kvd.store.state_machine import ChunkReader

VERSION: Final = 1
CHUNK_BYTES: Final = 60 << 10
_ITEM: Final = struct.Struct(">BI")
_ITEM_BYTES: Final = 5
_HEAD: Final = struct.Struct(">QQQ")
_LEASE: Final = struct.Struct(">qqq")
_OWNED_LEASE: Final = struct.Struct(">qqqQ")
_ALARM: Final = struct.Struct(">QI")
_COUNT: Final = struct.Struct(">I")
_HEAD_KIND: Final = 1
_LEASE_KIND: Final = 2
_ALARM_KIND: Final = 3
_RECORD_KIND: Final = 4
_SEVERAL_KIND: Final = 5
_CHANGE_KIND: Final = 6
_END_KIND: Final = 7
_ACCOUNTS_KIND: Final = 8
_USER_KIND: Final = 9
_ROLE_KIND: Final = 10
_OWNED_LEASE_KIND: Final = 11
_EMPTY_REVISION_KIND: Final = 12
_NOTHING: Final = _ITEM.pack(_SEVERAL_KIND, _COUNT.size) + _COUNT.pack(0)
# The heads of short changes, by their sizes.
_CHANGE_HEADS: Final = [_ITEM.pack(_CHANGE_KIND, size) for size in range(1024)]
_STEP_ITEMS: Final = 256
_PARTS_MAX: Final = 2 * _STEP_ITEMS + 2  # with a last change, and one item behind it
_STEP_BYTES: Final = 1 << 20


@attrs.define
class State:
    """
    All that a section holds.

    :ivar lease_sum: the checksum of all leases.
    """

    store: Store
    leases: dict[int, Lease]
    alarms: dict[tuple[int, int], None]
    accounts: Accounts
    lease_sum: int = 0


def encode(state: State, hold: Hold) -> Iterator[bytes]:
    """
    Encode the state of this moment in chunks of at most 60 KiB.

    :param hold: keeps the revision before the log.
    """
    store = state.store
    head = [
        _item(
            _HEAD_KIND,
            _HEAD.pack(store.revision, store.compacted_revision, store.log.first),
        )
    ]
    leases = state.leases.copy()  # quick, however many there are
    head += [_item(_ALARM_KIND, _ALARM.pack(*alarm)) for alarm in state.alarms]
    accounts: list[tuple[int, Iterator[bytes]]] = []
    if not state.accounts.is_untouched:
        first, users, roles = state.accounts.encode()
        head.append(_item(_ACCOUNTS_KIND, first))
        accounts = [(_USER_KIND, users), (_ROLE_KIND, roles)]
    return _chunks(_items(store, store.revision, head, leases, accounts, hold))


def encode_history(
    *,
    revision: int,
    compacted: int,
    records: Iterable[tuple[int, bytes]],
    changes: Iterable[Sequence[bytes]],
    leases: Mapping[int, int],
    accounts: Accounts,
) -> Iterator[bytes]:
    """
    Encode a store of which the history is known, for example from another server.

    :param records: the records that were live at the compaction, in the order of keys, each
        after its place among the changes of its revision.
    :param changes: the changes of each revision after the compaction.
    :param leases: times to live in seconds, by id.
    """
    first, users, roles = accounts.encode()
    head = _HEAD.pack(revision, compacted, max(compacted + 1, 2))
    yield _item(_HEAD_KIND, head) + _item(_ACCOUNTS_KIND, first)
    for lease_id, ttl in leases.items():
        yield _item(_LEASE_KIND, _LEASE.pack(lease_id, ttl, 0))
    for kind, items in ((_USER_KIND, users), (_ROLE_KIND, roles)):
        for item in items:
            yield _item(kind, item)
    for place, record in records:
        yield _item(_RECORD_KIND, _COUNT.pack(place) + record)
    for several in changes:
        yield _item(_SEVERAL_KIND, _COUNT.pack(len(several)))
        for change in several:
            yield _item(_CHANGE_KIND, change)
    yield _item(_END_KIND, b"")


def _item(kind: int, content: bytes) -> bytes:
    return _ITEM.pack(kind, len(content)) + content


def _chunks(pieces: Iterator[list[bytes]]) -> Iterator[bytes]:
    for parts in pieces:
        data = b"".join(parts)
        for at in range(0, len(data), CHUNK_BYTES):
            yield data[at : at + CHUNK_BYTES]


def _items(
    store: Store,
    revision: int,
    head: list[bytes],
    leases: dict[int, Lease],
    accounts: list[tuple[int, Iterator[bytes]]],
    hold: Hold,  # noqa: ARG001 -- lives as long as the generator
) -> Iterator[list[bytes]]:
    yield head
    left = iter(leases.items())
    while some := list(islice(left, _STEP_ITEMS)):
        yield [_lease_item(id_, lease) for id_, lease in some]
    for kind, items in accounts:
        while some_items := list(islice(items, _STEP_ITEMS)):
            yield [_item(kind, item) for item in some_items]
    first = store.log.first
    if first > 2:
        for batch in batches(store, first - 1, EVERYTHING):
            # A chunk for each batch, also where all keys are newer: it has taken its time.
            yield [_NOTHING] + [
                _item(_RECORD_KIND, _COUNT.pack(_place(store, record)) + record)
                for record in batch
                if mod_revision_of(record) < first
            ]
    # A list that grows would ask for memory twenty times, which takes long in a large heap. Places
    # that stay empty add nothing to a chunk. There are enough, since each revision has a change.
    parts = [b""] * _PARTS_MAX
    count = size = 0
    for logged in range(first, revision + 1):
        changes = store.log.at(logged)
        if not isinstance(changes, bytes):
            parts[count] = (
                _item(_SEVERAL_KIND, _COUNT.pack(len(changes)))
                if changes
                else _item(_EMPTY_REVISION_KIND, b"")
            )
            count += 1
            size += len(_NOTHING)
        for change in each_change(changes):
            length = len(change)
            size += _ITEM_BYTES + length
            if count and (count >= 2 * _STEP_ITEMS or size > CHUNK_BYTES):
                yield parts
                parts = [b""] * _PARTS_MAX
                count, size = 0, _ITEM_BYTES + length
            is_short = length < len(_CHANGE_HEADS)
            parts[count] = (
                _CHANGE_HEADS[length] if is_short else _ITEM.pack(_CHANGE_KIND, length)
            )
            parts[count + 1] = change
            count += 2
    parts[count] = _item(_END_KIND, b"")
    yield parts


def _lease_item(lease_id: int, lease: Lease) -> bytes:
    owner = lease.owner
    if owner is None:
        return _item(_LEASE_KIND, _LEASE.pack(lease_id, lease.ttl, lease.remaining))
    numbers = _OWNED_LEASE.pack(lease_id, lease.ttl, lease.remaining, owner.created)
    return _item(_OWNED_LEASE_KIND, numbers + owner.user.encode())


def _place(store: Store, record: bytes) -> int:
    return (store.places.get(key_of(record)) or 0) if store.places else 0


class _Reader(ChunkReader):
    """Reads items out of a section."""

    def item(self) -> tuple[int, bytes]:
        head = self.take(_ITEM_BYTES)
        # Written out: there may be millions.
        size = head[1] << 24 | head[2] << 16 | head[3] << 8 | head[4]
        return head[0], self.take(size)


def restoring(chunks: Iterable[bytes]) -> Generator[None, None, State]:
    """
    Read the state out of a section, in steps.

    :raises StorageError: it cannot be read.
    """
    source = _Reader(chunks)
    try:
        return (yield from _read(source))
    except (
        struct.error,
        InvariantViolated,
        IndexError,
        KeyError,
        UnicodeDecodeError,
        DecodeError,
    ) as error:
        raise StorageError(f"corrupt v3 snapshot: {error}") from error


def _read(source: _Reader) -> Generator[None, None, State]:
    kind, content = source.item()
    if kind != _HEAD_KIND:
        raise StorageError("corrupt v3 snapshot: the header is missing")
    revision, compacted, first = _HEAD.unpack(content)
    if not 2 <= first <= revision + 1 or compacted > revision:
        raise StorageError(
            "corrupt v3 snapshot: the revisions in the header are inconsistent"
        )
    store = Store(first - 1, compacted)
    store.log = ChangeLog(first)
    state = State(store, {}, {}, Accounts())
    several = 0
    changes = ChangeMap()
    turnover = False
    left = _STEP_BYTES
    while True:
        kind, content = source.item()
        if kind in (_LEASE_KIND, _OWNED_LEASE_KIND):
            _restore_lease(state, kind, content)
        elif kind == _ALARM_KIND:
            member_id, alarm = _ALARM.unpack(content)
            state.alarms[member_id, alarm] = None
        elif kind == _ACCOUNTS_KIND:
            state.accounts.restore_head(content)
        elif kind == _USER_KIND:
            state.accounts.restore_user(content)
        elif kind == _ROLE_KIND:
            state.accounts.restore_role(content)
        elif kind == _RECORD_KIND:
            (place,) = _COUNT.unpack_from(content)
            _restore_record(store, content[_COUNT.size :], place)
        elif kind == _SEVERAL_KIND:
            (several,) = _COUNT.unpack(content)
        elif kind == _EMPTY_REVISION_KIND:
            store.complete(ChangeMap(), turnover=False)
        elif kind == _CHANGE_KIND:
            key = key_of(content)
            turnover = _restore_change(store, key, content) or turnover
            if several <= 1:
                store.complete(content, turnover=turnover)
                turnover = False
            else:
                changes[key] = content
                if len(changes) == several:
                    store.complete(changes, turnover=turnover)
                    several = 0
                    changes = ChangeMap()
                    turnover = False
        elif kind == _END_KIND:
            break
        else:
            raise StorageError("corrupt v3 snapshot: an item has an unknown type")
        left -= len(content) + (_STEP_BYTES // _STEP_ITEMS)
        if left < 0:
            left = _STEP_BYTES
            yield
    if changes or store.revision != revision or source.rest():
        raise StorageError(
            "corrupt v3 snapshot: the data is incomplete or has trailing bytes"
        )
    if state.leases:
        yield from _attach(state)
    return state


def _restore_lease(state: State, kind: int, content: bytes) -> None:
    owner = None
    if kind == _LEASE_KIND:
        lease_id, ttl, remaining = _LEASE.unpack(content)
    else:
        lease_id, ttl, remaining, created = _OWNED_LEASE.unpack_from(content)
        owner = Owner(content[_OWNED_LEASE.size :].decode(), created)
    lease = state.leases[lease_id] = Lease(ttl, remaining, owner)
    state.lease_sum += lease_checksum(lease_id, lease)


def _restore_record(store: Store, record: bytes, place: int) -> None:
    if mod_revision_of(record) >= store.log.first:
        raise StorageError(
            "corrupt v3 snapshot: a key has a revision outside the expected range"
        )
    key = key_of(record)
    store.put(key, record, None)
    if place:
        store.places.put(key, place)


def _restore_change(store: Store, key: bytes, change: bytes) -> bool:
    """Repeat a change; returns true if it created or deleted its key."""
    revision = store.revision + 1
    if is_deletion(change):
        modified, version = mod_revision_of(change), 0
    else:
        _, modified, version = stamps(change)
    if modified != revision:
        raise StorageError("corrupt v3 snapshot: a change has the wrong revision")
    if version:
        store.put(key, change, None if version == 1 else store.live.get(key))
        return version == 1
    before = store.live.get(key)
    if before is not None:
        store.note_deletion(key, before, change)
        store.live.pop(key)
    elif revision == store.log.first <= store.compacted_revision:
        # The deleted record was compacted, and may have been forgotten.
        store.size += len(change) + KEY_BYTES
    else:
        raise StorageError(
            "corrupt v3 snapshot: the history deletes a key that does not exist"
        )
    return True


def _attach(state: State) -> Generator[None, None, None]:
    """Give each lease the keys that are attached to it."""
    for batch in batches(state.store, state.store.revision, EVERYTHING):
        for record in batch:
            lease = state.leases.get(lease_of(record))
            if lease is not None:
                lease.keys.put(key_of(record), None)
        yield
