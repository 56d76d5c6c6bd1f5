"""
The keys of the v3 store with their history since the last compaction.

::

    live     key -> record                           the keys as they are now
    log      revision -> changes                     what happened, from the compaction on
    past     key -> record before the log, and the   of keys that were changed or deleted
             revisions in the log that are over      since then

What is at or below a revision does not change any more. So a reader who goes through
millions of keys in slices sees one moment, without a copy: it *holds* its revision, and the
removal of what was compacted waits for it.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias, cast

from kvd.base.sorted_map import SortedMap
from kvd.base.value_class import ValueClass
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.change_log import (
    ChangeLog,
    ChangeMap,
    Changes,
    RevisionSummary,
    iter_keyed_changes,
)
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.mvcc.revision_pins import RevisionPin, RevisionPins
from kvd.store.mvcc.rpc_errors import Rejection
from kvd.store.state_machine import MissedChanges

FIRST_REVISION: Final = 1
"""The revision of a store in which nothing was written yet."""

KEY_BYTES: Final = 200
"""Approximate memory that a record takes beside its own bytes."""

GC_STEP_CHANGES: Final = 256
"""Maximum number of changes that are forgotten in one step, which takes about 1 ms."""

UNDELIVERED_REVISIONS_MAX: Final = 100_000
"""
Maximum number of revisions that a compaction leaves to slow watchers. A limit in bytes alone
would not do: revisions that create keys take hardly any bytes of their own.
"""

_FREED_AT_ONCE: Final = 8  # changes freed in the time of forgetting one
_REVISION: Final = struct.Struct("=q")

KeyHistory: TypeAlias = tuple[bytes | None, bytearray]
"""
The history of a key but for its live record: its last record before the log, and the
revisions in the log that put or deleted it, ascending, eight bytes each.

Neither of them, nor a tuple of both, is a container to Python's garbage collector.
"""


class WatcherBacklog(ValueClass):
    """
    The revisions that watchers have yet to hear of, which a compaction leaves in the log.

    :ivar first_unsent: the first revision that watchers have yet to be told of.
    :ivar first_undelivered: the first revision that their clients have yet to take; it stays only while
        there are fewer than ``undelivered_bytes_max`` bytes of history.
    """

    __slots__ = ("first_unsent", "first_undelivered", "undelivered_bytes_max")

    def __init__(
        self, first_unsent: int, first_undelivered: int, undelivered_bytes_max: int
    ) -> None:
        self.first_unsent: Final = first_unsent
        self.first_undelivered: Final = first_undelivered
        self.undelivered_bytes_max: Final = undelivered_bytes_max


def _last_revision(revisions: bytearray) -> int:
    (revision,) = _REVISION.unpack_from(revisions, len(revisions) - _REVISION.size)
    return int(revision)


class Store:
    """
    Records of keys by revision.

    :ivar revision: the revision of the newest change.
    :ivar compacted_revision: oldest revision that can be read; 0: never compacted.
    :ivar size: bytes of all records that are kept, with what each costs beside them.
    :ivar live_size: the part of ``size`` that a compaction would leave.
    :ivar time_ns: time of the request that is being applied, out of its log entry.
    :ivar observer: called with each new revision; must be very quick.
    """

    def __init__(
        self, revision: int = FIRST_REVISION, compacted_revision: int = 0
    ) -> None:
        self.revision = revision
        self.compacted_revision = compacted_revision
        self.live: SortedMap[bytes, bytes] = SortedMap()
        self.past: SortedMap[bytes, KeyHistory] = SortedMap()
        self.log = ChangeLog(revision + 1)
        # The place of a record among the changes of its revision, once the log has
        # forgotten them; only for others than the first.
        self.sub_revisions: SortedMap[bytes, int] = SortedMap()
        self.size = 0
        self.live_size = 0
        self.time_ns = 0
        self.observer: Callable[[RevisionSummary | MissedChanges], object] | None = None
        self._pins = RevisionPins()
        # The changes that are left of the log's first revision, once some are forgotten.
        self._left: Iterator[tuple[int, tuple[bytes, bytes]]] | None = None
        # The compacted revision, once all older records are forgotten; and the changes of it
        # whose older records are still to be forgotten.
        self._superseded_freed_at = 0
        self._superseded_to_free: Iterator[tuple[bytes, bytes]] | None = None
        # Changes of a revision that is forgotten: to free a million takes its time, too.
        self._freed = ChangeMap()

    # -- reading ------------------------------------------------------------------------

    def record_at(self, key: bytes, revision: int) -> bytes | None:
        """
        Find the record that a key had at a revision that is kept; None: it had none.
        """
        record = self.live.get(key)
        if record is not None and mod_revision_of(record) <= revision:
            return record
        past = self.past.get(key)
        if past is None:
            return None
        base, revisions = past
        if revisions:
            known = memoryview(revisions).cast("q")
            at = bisect_right(known, revision)
            if at:
                change = self.log.change_at(known[at - 1], key)
                return None if is_deletion(change) else change
        return base

    def check_readable(self, revision: int) -> Rejection | None:
        """Find what forbids to read a revision; 0 and less stand for the newest."""
        if revision > self.revision:
            return rpc_errors.FUTURE_REV
        return rpc_errors.COMPACTED if 0 < revision < self.compacted_revision else None

    def history(self, key: bytes, limit: int) -> list[tuple[int, bytes | None]]:
        """
        List the last changes of a key, newest first, back to the record that it had at the
        compaction.

        :returns: of each its revision, and the record; None: the key was deleted.
        """
        base, revisions = self.past.get(key) or (None, bytearray())
        # Take one revision more: the last may belong to a change that is not visible yet.
        last = memoryview(revisions).cast("q")[-limit - 1 :]
        found = {
            rev: self.log.change_at(rev, key) for rev in last if rev <= self.revision
        }
        for record in (self.live.get(key), base):
            if record is not None:
                found[mod_revision_of(record)] = record
        listed: list[tuple[int, bytes | None]] = []
        for revision in sorted(found, reverse=True)[:limit]:
            change = found[revision]
            is_oldest = revision <= self.compacted_revision
            if not is_deletion(change):
                listed.append((revision, change))
            elif not is_oldest:
                listed.append((revision, None))
            if is_oldest:
                break
        return listed

    def pin(self, revision: int) -> RevisionPin:
        """Keep everything that was there at a revision, as long as the result exists."""
        return self._pins.add(revision)

    @property
    def is_pinned(self) -> bool:
        """True while a reader is on its way through the store."""
        return len(self._pins) > 0

    # -- changing -----------------------------------------------------------------------

    def put(self, key: bytes, record: bytes, before: bytes | None) -> None:
        """
        Make a record the live one of its key, in the revision that is being made.

        :param before: the live one so far.
        """
        cost = len(record) + KEY_BYTES
        if before is not None:
            self.supersede(key, before)
            self.live_size -= len(before) + KEY_BYTES
        self.live.put(key, record)
        self.live_size += cost
        self.size += cost

    def supersede(self, key: bytes, record: bytes) -> KeyHistory:
        """Remember a live record that is about to be replaced or deleted."""
        modified = mod_revision_of(record)
        past = self.past.get(key)
        if modified < self.log.first + (self._left is not None):
            revisions = bytearray()
            if past is not None:
                older, revisions = past
                self.size -= 0 if older is None else len(older) + KEY_BYTES
            past = record, revisions
            self.past.put(key, past)
            return past
        if past is None:
            past = None, bytearray()
            self.past.put(key, past)
        past[1].extend(_REVISION.pack(modified))
        return past

    def record_deletion(self, key: bytes, record: bytes, change: bytes) -> None:
        """
        Remember the deletion of a key that is still live.

        Until the revision is complete no reader sees it; then the key leaves ``live``.
        """
        past = self.supersede(key, record)
        past[1].extend(_REVISION.pack(self.revision + 1))
        self.live_size -= len(record) + KEY_BYTES
        self.size += len(change) + KEY_BYTES

    def finish_revision(self, changes: Changes, *, key_set_changed: bool) -> None:
        """
        Complete the revision that is being made.

        :param key_set_changed: true if it has created or deleted keys.
        """
        self.log.append(changes, key_set_changed=key_set_changed)
        self.revision += 1

    # -- forgetting ---------------------------------------------------------------------

    def has_garbage(self, backlog: WatcherBacklog) -> bool:
        """True if :meth:`collect_garbage` has something to do now."""
        return (
            bool(self._freed)
            or self._superseded_to_free is not None
            or (
                (
                    self.log.first < self._first_retained_revision()
                    or self._may_free_superseded()
                )
                and self._is_oldest_delivered(backlog)
            )
        )

    def _first_retained_revision(self) -> int:
        """The first revision that has to stay in the log: a reader needs what was after its own."""
        compacted = self.compacted_revision
        if compacted <= self.log.first:  # as nearly always when a write asks
            return compacted
        pinned = self._pins.oldest()
        return compacted if pinned is None else min(compacted, pinned + 1)

    def _is_oldest_delivered(self, backlog: WatcherBacklog) -> bool:
        """True if watchers do without the log's first revision, and the records before it."""
        first = self.log.first
        return first < backlog.first_unsent and (
            first < backlog.first_undelivered
            or self.revision - first >= UNDELIVERED_REVISIONS_MAX
            or self.size - self.live_size >= backlog.undelivered_bytes_max
        )

    def collect_garbage(self, limit: int, backlog: WatcherBacklog) -> None:
        """Forget about ``limit`` changes that were compacted and that no reader needs."""
        if self._superseded_to_free is not None:
            limit = self._free_superseded(self._superseded_to_free, limit)
        end = self._first_retained_revision()  # there may be thousands of readers
        while limit > 0 and (
            self._freed or (self.log.first < end and self._is_oldest_delivered(backlog))
        ):
            limit -= 1
            if self._freed:
                self._freed.free(_FREED_AT_ONCE)
                continue
            revision = self.log.first
            left = self._left
            if left is None:
                changes = self.log.at(revision)
                if isinstance(changes, bytes):
                    self.log.discard_oldest()
                    self._discard_change(revision, 0, key_of(changes), changes)
                else:
                    self._left = enumerate(changes.items())
                continue
            item = next(left, None)
            if item is None:
                self._left = None
                self._freed = cast(ChangeMap, self.log.at(revision))
                self.log.discard_oldest()
            else:
                sub_revision, (key, change) = item
                self._discard_change(revision, sub_revision, key, change)

        if (
            limit > 0
            and self._may_free_superseded()
            and self._is_oldest_delivered(backlog)
        ):
            changes = self.log.at(self.log.first)
            self._free_superseded(iter_keyed_changes(changes), limit)

    def _may_free_superseded(self) -> bool:
        first = self.log.first
        if first != self.compacted_revision or self._superseded_freed_at == first:
            return False
        pinned = self._pins.oldest()
        return first < self.log.end and (pinned is None or pinned >= first)

    def _free_superseded(
        self, changes: Iterator[tuple[bytes, bytes]], limit: int
    ) -> int:
        """
        Forget what was before the changes of the compacted revision itself.

        The changes stay, for watchers that begin there. But the quota does not count its
        deletions: a client that deletes everything and compacts shall have all room again.

        :returns: what is left of ``limit``.
        """
        self._superseded_to_free = changes
        for key, change in changes:
            past = self.past.get(key)
            if past is not None:
                base, revisions = past
                if base is not None:
                    self.size -= len(base) + KEY_BYTES
                if revisions:
                    self.past.put(key, (None, revisions))
                else:
                    self.past.pop(key)
            if self.sub_revisions:
                self.sub_revisions.pop(key)
            if is_deletion(change):
                self.size -= len(change) + KEY_BYTES
            limit -= 1
            if limit <= 0:
                return 0
        self._superseded_to_free = None
        self._superseded_freed_at = self.log.first
        return limit

    def _discard_change(
        self, revision: int, sub_revision: int, key: bytes, change: bytes
    ) -> None:
        """Keep a change that has left the log as the record before the log, if needed."""
        past = self.past.get(key)
        base: bytes | None = None
        revisions = bytearray()
        if past is not None:
            base, revisions = past
            if revisions.startswith(_REVISION.pack(revision)):
                del revisions[: _REVISION.size]
        if is_deletion(change):
            if revision != self._superseded_freed_at:
                self.size -= len(change) + KEY_BYTES
            kept = None
        else:
            live = self.live.get(key)
            # A deletion that is on its way was noted already, and leaves the record here.
            is_current = (
                live is not None
                and mod_revision_of(live) == revision
                and (not revisions or _last_revision(revisions) <= self.revision)
            )
            kept = None if is_current else change
        if base is not None and base is not kept:
            self.size -= len(base) + KEY_BYTES
        if kept is not None or revisions:
            self.past.put(key, (kept, revisions))
        elif past is not None:
            self.past.pop(key)
        if sub_revision and not is_deletion(change):
            self.sub_revisions.put(key, sub_revision)
        elif self.sub_revisions:
            self.sub_revisions.pop(key)

    def free_some(self) -> bool:
        """
        Free some of the memory of a store that is not used any more.

        :returns: whether there is more.
        """
        return (
            self.log.free_some()
            or self.live.free_run()
            or self.past.free_run()
            or self.sub_revisions.free_run()
        )
