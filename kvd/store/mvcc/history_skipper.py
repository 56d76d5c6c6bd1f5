"""Lets watchers that catch up skip the revisions that did not change their keys."""

from heapq import heappop, heappush, heapreplace
from typing import Final

from kvd.store.mvcc.intervals import Interval
from kvd.store.mvcc.store import Store

LOOKUP_KEYS_LIMIT: Final = 256
"""An interval with this many live keys, or deleted ones, is too large to look up."""

# The cost of a lookup apart from its keys. One unit is the cost of scanning a change.
_LOOKUP_COST: Final = 4
# An interval that has changed may well change again soon, so a repeated lookup must be
# justified by this many times its cost.
_REPEAT_FACTOR: Final = 4
_UNKNOWN: Final = 0


class HistorySkipper:
    """
    Tracks the next revision that may change any interval of one watcher group.

    Looking up an interval can cost more than the scan that it saves. Lookups therefore
    proceed only as fast as the group scans changes that none of its watchers needs.

    :ivar credit: the number of such changes, minus the cost of the lookups so far.
    """

    def __init__(self) -> None:
        self.credit = 0
        # A heap of (revision, interval ID). Invariant: the interval has no change from
        # the group's position up to, but excluding, that revision. The heap holds IDs
        # so that the keys of a canceled watcher are freed at once.
        self._next_changes: list[tuple[int, int]] = []
        self._intervals: list[Interval | None] = []
        self._ids: dict[Interval, int] = {}
        self._has_large_interval = False

    def add(self, key_range: Interval) -> None:
        """Track an interval, unless it is tracked already."""
        if key_range not in self._ids:
            self._ids[key_range] = len(self._intervals)
            heappush(self._next_changes, (_UNKNOWN, len(self._intervals)))
            self._intervals.append(key_range)

    def remove(self, key_range: Interval) -> None:
        """Stop tracking an interval that has lost its last watcher."""
        self._intervals[self._ids.pop(key_range)] = None

    @property
    def next_revision(self) -> int:
        """The revision to which a group may skip. It must have at least one watcher."""
        revision, _ = self._next_changes[0]
        return revision

    def look_ahead(self, store: Store, position: int, change_count: int) -> int:
        """
        Look up one interval that keeps the group from skipping, if that is worthwhile.

        :param position: the group's next revision, which must be in the change log.
        :param change_count: the number of changes in that revision.
        :returns: the cost of the lookup, or 0 if there was none.
        """
        if (
            self._has_large_interval
            or self.credit + change_count <= 0
            or position <= store.compacted_revision
        ):
            return 0
        known, interval_id = self._next_changes[0]
        key_range = self._intervals[interval_id]
        if key_range is None:
            heappop(self._next_changes)
            return 1
        if known >= position:
            return 0
        found = store.next_change(key_range, position, LOOKUP_KEYS_LIMIT)
        if found is None:
            self._has_large_interval = True
            return _LOOKUP_COST
        revision, examined = found
        heapreplace(self._next_changes, (revision, interval_id))
        cost = _LOOKUP_COST + examined
        self.credit -= cost if known == _UNKNOWN else _REPEAT_FACTOR * cost
        return cost
