"""
The v3 watchers, and the groups in which they read the change log.

A watcher has no event queue, only a position: the next revision that it needs. Synced
watchers receive new changes together in the *live* group. Unsynced watchers read the
change log in a catch-up group until they can join the live group. Watchers share a
catch-up group only if they have the same owner and are about equally far behind. A
client that was briefly away therefore does not wait for others that replay a long
history::

    change log   ... 41 42 43 44 ... 95 96 97 98 99
                        ^               ^        ^
                   far behind      catching up   live
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterator
from itertools import islice
from typing import Final, Protocol

from kvd.store.mvcc.history_skipper import HistorySkipper
from kvd.store.mvcc.interval_tree import IntervalTree
from kvd.store.mvcc.intervals import Interval
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.mvcc.store import Store

NEVER: Final = 1 << 62
"""A sentinel revision number that is higher than any real revision."""

MATCHES_MAX: Final = 2_000
"""
The work limit for matching one batch of key changes to their watchers.

Each change that is examined, and each watcher that it matches, counts as one unit.
"""

SHARED_CHANGES: Final = 64
"""
The number of changes per watched key range that count only once in a delivery batch.

Further changes count against the batch's work limit (``MATCHES_MAX``) once per watcher.
The allowance exists because sending several events in one response is much cheaper than
sending a response for each.
"""

SHARED_BYTES: Final = 8 << 10
"""The size limit for the changes that count once per batch (:data:`SHARED_CHANGES`)."""

PREFIX_LENGTHS_MAX: Final = 64
"""
The maximum number of different prefix lengths in the dict index of prefix watchers.

Matching a changed key takes one dict lookup per prefix length. Watchers of prefixes
with further lengths are stored in the slower interval tree.
"""

CALLBACKS_MAX: Final = 500
"""Maximum number of watchers notified per batch, since each may write to a socket."""

DELIVERY_BUDGET: Final = 10_000
"""
The approximate work limit for calling one batch of watcher callbacks.

Each key change and each KiB of data that is delivered counts as one unit. A very large
delivery (over ``MATCHES_MAX`` changes) is exempt, because its response is encoded over
later reactor iterations.
"""


class WatchListener(Protocol):
    """Receives what happens to a watcher."""

    def on_changes(self, changes: list[bytes], revision: int, /) -> bool:
        """
        Receive key changes, which arrive in order, exactly once and in whole revisions.

        :param changes: at least one. The list may be shared with other watchers.
        :param revision: up to which the watcher has now seen everything.
        :returns: False to pause the watcher, which receives the same changes again when
            it resumes.
        """

    def on_compacted(self) -> None:
        """Note that delivery has stopped, because the next revision was compacted."""

    def on_failed(self) -> None:
        """Note that delivery has stopped because of a bug."""


class Watcher:
    """
    A v3 watcher of a key interval.

    :ivar position: the next revision that the watcher needs. While the watcher belongs
        to a :class:`WatcherGroup`, only the group's position advances, and the higher
        of the two applies.
    :ivar listener: None once the watcher is canceled.
    :ivar owner: identifies whose CPU time the watcher catches up with, or is None to
        share that work with all clients. It must not change while the watcher is behind
        and not paused.
    """

    __slots__ = ("key_range", "listener", "owner", "position")

    def __init__(
        self,
        key_range: Interval,
        *,
        position: int,
        listener: WatchListener,
        owner: Hashable,
    ) -> None:
        self.owner = owner
        self.key_range: Final = key_range
        self.position = position
        self.listener: WatchListener | None = listener


class _WatcherIndex:
    """
    An index of watchers by key interval, for matching changes efficiently.

    Single keys and prefixes, the most common cases, use dicts. Other intervals are in
    an interval tree. Watchers of the same interval share one entry.
    """

    def __init__(self) -> None:
        self.size = 0
        self._groups: dict[Interval, dict[Watcher, None]] = {}
        self._keys: dict[bytes, Interval] = {}
        # The watched prefixes, grouped by length.
        self._prefixes: dict[int, dict[bytes, Interval]] = {}
        self._others = IntervalTree()

    def add(self, watcher: Watcher) -> None:
        key_range = watcher.key_range
        group = self._groups.get(key_range)
        if group is None:
            group = self._groups[key_range] = {}
            start, end = key_range
            if end == start + b"\0":
                self._keys[start] = key_range
            elif (
                end is not None
                and end == prefix_range_end(start)
                and (
                    len(start) in self._prefixes
                    or len(self._prefixes) < PREFIX_LENGTHS_MAX
                )
            ):
                self._prefixes.setdefault(len(start), {})[start] = key_range
            else:
                self._others.add(key_range)
        group[watcher] = None
        self.size += 1

    def has(self, watcher: Watcher) -> bool:
        return watcher in self._groups.get(watcher.key_range, {})

    def remove(self, watcher: Watcher) -> bool:
        """Remove a watcher; return False if it is not in the index."""
        key_range = watcher.key_range
        group = self._groups.get(key_range)
        if group is None or watcher not in group:
            return False
        del group[watcher]
        self.size -= 1
        if not group:
            del self._groups[key_range]
            start, _ = key_range
            prefixes = self._prefixes.get(len(start), {})
            if self._keys.get(start) == key_range:
                del self._keys[start]
            elif prefixes.get(start) == key_range:
                del prefixes[start]
                if not prefixes:
                    del self._prefixes[len(start)]
            else:
                self._others.remove(key_range)
        return True

    def intervals_containing(self, key: bytes) -> list[Interval]:
        """Return the watched intervals that contain a key."""
        found = []
        key_range = self._keys.get(key)
        if key_range is not None:
            found.append(key_range)
        size = len(key)
        for length, prefixes in self._prefixes.items():
            if length <= size:
                key_range = prefixes.get(key[:length])
                if key_range is not None:
                    found.append(key_range)
        found += self._others.intervals_containing(key)
        return found

    def watchers_of_interval(self, key_range: Interval) -> dict[Watcher, None]:
        """Return the watchers of exactly this interval."""
        return self._groups.get(key_range, {})

    def all(self) -> list[Watcher]:
        return [watcher for group in self._groups.values() for watcher in group]


class _Delivery:
    """
    The key changes that are queued for all the watchers of one key range.

    :ivar size: the total size of the changes, in bytes.
    :ivar watchers: the watchers that have yet to be notified, in reverse order. It is
        None until the delivery starts.
    """

    __slots__ = ("changes", "size", "watchers")

    def __init__(self) -> None:
        self.changes: list[bytes] = []
        self.size = 0
        self.watchers: list[Watcher] | None = None


class WatcherGroup:
    """
    A group of watchers that advance through the store's revisions together.

    :param matches_max: see :data:`MATCHES_MAX`.
    :param skipper: lets the group skip revisions, or None to read all of them.
    :ivar position: the next revision to match against the watchers.
    :ivar first_undelivered: the oldest revision that a watcher's listener could not
        accept. The state machine reads and resets this after each batch.
    :ivar deliveries: how often a watcher of the group has been passed changes.
    """

    def __init__(
        self, position: int, *, matches_max: int, skipper: HistorySkipper | None = None
    ) -> None:
        self.position = position
        self._skipper: Final = skipper
        self._matches_max: Final = matches_max
        self.first_undelivered = NEVER
        self.deliveries = 0
        self._index = _WatcherIndex()
        self._queued: dict[Interval, _Delivery] = {}
        # The changes still to be matched against the watchers, if the last batch ended
        # in the middle of a revision.
        self._unmatched_changes: Iterator[bytes] | None = None
        self._first_queued = position

    @property
    def has_pending_changes(self) -> bool:
        """True if this watcher group has read changes that it has not delivered yet."""
        return bool(self._queued) or self._unmatched_changes is not None

    @property
    def first_unsent_revision(self) -> int:
        """
        The oldest revision whose events have not been dispatched to the whole group.
        """
        return self._first_queued if self.has_pending_changes else self.position

    @property
    def watcher_count(self) -> int:
        """Number of watchers in this group."""
        return self._index.size

    def has(self, watcher: Watcher) -> bool:
        """True if a watcher belongs to this group."""
        return self._index.has(watcher)

    def can_add_watcher(self, watcher: Watcher) -> bool:
        """True if a watcher can join this group without missing changes."""
        return watcher.position >= self.position + (self._unmatched_changes is not None)

    def add(self, watcher: Watcher) -> None:
        """Add a watcher to this group. Check :meth:`can_add_watcher` first."""
        self._index.add(watcher)
        if self._skipper is not None:
            self._skipper.add(watcher.key_range)

    def remove(self, watcher: Watcher) -> bool:
        """Remove a canceled or paused watcher; return False if it is absent."""
        if not self._index.remove(watcher):
            return False
        skipper, key_range = self._skipper, watcher.key_range
        if skipper is not None and not self._index.watchers_of_interval(key_range):
            skipper.remove(key_range)
        return True

    def all(self) -> list[Watcher]:
        """Return all watchers of the group, in no particular order."""
        return self._index.all()

    def cancel_compacted_watchers(self, first: int) -> None:
        """
        Cancel the watchers that need revisions before ``first``, which are compacted.
        """
        if self.position >= first or self.has_pending_changes:
            return
        for watcher in self.all():
            if watcher.position < first:
                watcher.position = max(watcher.position, self.position)
                self._queued[watcher.key_range] = _Delivery()
        self.position = self._first_queued = first

    def reset_after_failure(self) -> list[Watcher]:
        """
        Empty this watcher group after an exception, and return its former watchers.
        """
        watchers = self.all()
        self._index = _WatcherIndex()
        self._queued.clear()
        # If the failure interrupted a revision, skip the rest of it. No watcher misses
        # those events, because the group is now empty and new watchers start at a later
        # revision.
        self.position += self._unmatched_changes is not None
        self._unmatched_changes = None
        return watchers

    def copy_unprocessed_changes(self) -> None:
        """
        Copy the rest of a partly processed revision out of the store.

        Call this before the store is replaced, so that freeing it cannot affect the
        watchers.
        """
        if self._unmatched_changes is not None:
            self._unmatched_changes = iter(list(self._unmatched_changes))

    def deliver_next_batch(self, store: Store) -> bool:
        """
        Deliver one batch of changes to their watchers; return True if more remain.
        """
        if not self._index.size:
            self._queued.clear()
            self._unmatched_changes = None
            self.position = store.revision + 1
            return False
        if self._unmatched_changes is not None or not self._queued:
            self._first_queued = self.first_unsent_revision
            self._collect_changes(store)
        if self._unmatched_changes is None:
            self._deliver_queued_changes()
        return self.has_pending_changes or self.position <= store.revision

    def _collect_changes(self, store: Store) -> None:
        """
        Queue the next revisions' changes for their watchers, up to ``matches_max``.
        """
        budget, skipper = self._matches_max, self._skipper
        # If the previous call stopped in the middle of a revision, queue only the rest
        # of that revision, and then deliver the batch.
        is_finishing = self._unmatched_changes is not None
        while budget > 0:
            unmatched = self._unmatched_changes
            if unmatched is None:
                if not store.log.first <= self.position <= store.revision:
                    return
                changes = store.log.at(self.position)
                if skipper is not None:
                    count = 1 if isinstance(changes, bytes) else len(changes)
                    cost = skipper.look_ahead(store, self.position, count)
                    if cost:
                        budget -= cost
                        self.position = max(self.position, skipper.next_revision)
                        continue
                if isinstance(changes, bytes):
                    budget -= self._queue_change(changes, is_required=False)
                    self.position += 1
                    continue
                if len(changes) > self._matches_max and self._queued:
                    # Deliver the events that are already queued before starting on this
                    # revision, which has too many changes for one batch.
                    return
                unmatched = self._unmatched_changes = iter(changes.values())
            change = next(unmatched, None)
            if change is not None:
                budget -= self._queue_change(change, is_required=is_finishing)
                continue
            self._unmatched_changes = None
            self.position += 1
            if is_finishing:
                return

    def _queue_change(self, change: bytes, *, is_required: bool) -> int:
        """
        Queue a key change for the watched ranges that contain its key; return its cost.

        The cost counts against the batch's work limit. Each KiB of the change adds one,
        which limits the bytes that a watcher receives at once.

        :param is_required: True if the batch is already full, but needs this change to
            complete its last revision. The cost then does not depend on the number of
            watchers.
        """
        size = len(change)
        cost = 1 + (size >> 10)
        key_ranges = self._index.intervals_containing(key_of(change))
        if not key_ranges and self._skipper is not None:
            self._skipper.credit += 1
        for key_range in key_ranges:
            delivery = self._queued.get(key_range)
            if delivery is None:
                delivery = self._queued[key_range] = _Delivery()
            delivery.changes.append(change)
            delivery.size += size
            if is_required or (
                len(delivery.changes) < SHARED_CHANGES and delivery.size < SHARED_BYTES
            ):
                cost += 1
            else:
                cost += len(self._index.watchers_of_interval(key_range))
        return cost

    def _deliver_queued_changes(self) -> None:
        """Notify watchers of the queued changes, until a work limit is reached."""
        budget, callbacks = DELIVERY_BUDGET, CALLBACKS_MAX
        for key_range, delivery in list(islice(self._queued.items(), CALLBACKS_MAX)):
            if budget <= 0:
                return
            watchers = delivery.watchers
            if watchers is None:
                group = self._index.watchers_of_interval(key_range)
                watchers = [item for item in group if item.position < self.position]
                watchers.reverse()
                delivery.watchers = watchers
                budget -= len(group) - len(watchers)
            count = len(delivery.changes)
            cost = count + (delivery.size >> 10) if count <= self._matches_max else 0
            while watchers:
                if budget <= 0 or not callbacks:
                    return
                budget -= cost
                callbacks -= 1
                self._notify(watchers.pop(), delivery.changes)
            del self._queued[key_range]

    def _notify(self, watcher: Watcher, changes: list[bytes]) -> None:
        """
        Pass changes to a watcher's listener; remove the watcher if it declines them.

        :param changes: empty if :meth:`cancel_compacted_watchers` queued the delivery.
        """
        listener = watcher.listener
        if listener is None:  # The watcher was canceled after this delivery started.
            return
        if not changes:
            self.remove(watcher)
            listener.on_compacted()
            return
        if watcher.position > self._first_queued:
            first = bisect_left(changes, watcher.position, key=mod_revision_of)
            if first == len(changes):
                return
            changes = changes[first:] if first else changes
        self.deliveries += 1
        if not listener.on_changes(changes, self.position - 1):
            watcher.position = mod_revision_of(changes[0])
            self.first_undelivered = min(self.first_undelivered, watcher.position)
            self.remove(watcher)


class UnsyncedWatchers:
    """
    A set of unsynced watchers that are catching up.

    :param matches_max: see :data:`MATCHES_MAX`.
    :ivar waiting: the watchers that will form the next group.
    :ivar group: the group that is reading the change log, if any.
    """

    def __init__(self, *, matches_max: int) -> None:
        self._matches_max: Final = matches_max
        self.waiting: dict[Watcher, None] = {}
        self.group: WatcherGroup | None = None

    @property
    def is_empty(self) -> bool:
        """True if no watcher is waiting or catching up."""
        return self.group is None and not self.waiting

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher from this set of lagging watchers, if it is present."""
        self.waiting.pop(watcher, None)
        if self.group is not None:
            self.group.remove(watcher)

    def catch_up_group(self) -> WatcherGroup:
        """
        Return the group of watchers that is catching up.

        If there is none, the waiting watchers form a new one.
        """
        if self.group is None:
            watchers, self.waiting = self.waiting, {}
            self.group = WatcherGroup(
                min([watcher.position for watcher in watchers]),
                matches_max=self._matches_max,
                skipper=HistorySkipper(),
            )
            for watcher in watchers:
                self.group.add(watcher)
        return self.group


def prefix_range_end(prefix: bytes) -> bytes | None:
    """Return the exclusive end of a prefix's key range, or None if it is unbounded."""
    end = prefix.rstrip(b"\xff")
    return end[:-1] + bytes((end[-1] + 1,)) if end else None
