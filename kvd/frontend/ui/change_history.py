"""
Records key changes for the web UI, reaching further back than the stores' own history.

Each top-level directory has its own queue of changes. The queues share one byte limit,
and the longest queues drop their oldest changes first. A busy ``/queue`` may therefore
have minutes of history while a quiet ``/config`` has days::

    stores --append--> feed --drain at 10 Hz--> /config  [....]
                                                /queue   [.......................]
                                                          ^ evicted first

The contents depend only on the order of the changes, so a member that replays its Raft
log rebuilds the same history.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Final, TypeAlias

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.timers import Timers
from kvd.frontend.ui.change_rates import DIRECTORIES_MAX, NAME_MAX, ChangeRates
from kvd.frontend.ui.changes import (
    CHANGE_FLAGS,
    CHANGE_INDEX,
    CHANGE_PATH,
    CHANGE_SIZE,
    CHANGE_TIME_MS,
    IS_DIRECTORY,
    LONG_BYTES,
    REFRESHED,
    Change,
    Root,
    change_from_v2_event,
    change_json,
    changes_from_v3_revision,
    removes_directory,
)
from kvd.frontend.ui.index_times import STEP_MS, IndexTimes
from kvd.frontend.ui.values import count_names_fitting_in_response
from kvd.store.mvcc.change_log import RevisionSummary
from kvd.store.state_machine import MissedChanges
from kvd.store.v2.history import HistoryEvent

_log: Final = Logger(__name__)
DRAIN_INTERVAL_SECONDS: Final = 0.1
DRAIN_CHANGES_MAX: Final = 2000
"""
Maximum number of key changes added to the history per reactor iteration (about 3 ms).
"""

TOP: Final = "/"
# memory used by a directory's queue of changes when it is empty
_DIRECTORY_BYTES: Final = 1200
# When the history exceeds its size limit, up to this many extra bytes are evicted, so
# that eviction does not run again for every change.
_EVICTION_BYTES_MAX: Final = 1 << 20
_STEP_CHANGES: Final = 512  # changes that a query scans before it yields to the reactor
_SHORT_QUEUE_LENGTH: Final = 64

FeedItem: TypeAlias = HistoryEvent | RevisionSummary | MissedChanges
Listener: TypeAlias = Callable[[Root, Sequence[Change], int], None]
"""
A callback for new key changes. It receives the store (``v2`` or ``v3``), the changes,
and the number of changes that could not be recorded.
"""

_index: Final = itemgetter(CHANGE_INDEX)


class _DirectoryQueue:
    """
    The recorded changes of one top-level directory, oldest first.

    :ivar since: the time in ms up to which changes were evicted, or 0 if none were.
    :ivar lost: the index of the newest evicted change.
    """

    __slots__ = ("bytes", "changes", "lost", "name", "since")

    def __init__(self, name: str, *, since: int, lost: int) -> None:
        self.name: Final = name
        self.since = since
        self.lost = lost
        self.bytes = _DIRECTORY_BYTES
        self.changes: Final[list[Change]] = []

    def evict_oldest(self, wanted_bytes: int) -> None:
        """Drop the oldest changes until at least ``wanted_bytes`` have been freed."""
        count = freed = 0
        while count < len(self.changes) and freed < wanted_bytes:
            freed += self.changes[count][CHANGE_SIZE]
            count += 1
        newest_evicted = self.changes[count - 1]
        self.since = max(self.since, newest_evicted[CHANGE_TIME_MS])
        self.lost = newest_evicted[CHANGE_INDEX]
        self.bytes -= freed
        del self.changes[:count]


class StoreHistory:
    """
    The recorded changes of one store (v2 or v3).

    :ivar index: the index of the newest change.
    :ivar bytes: the total size of all directory queues.
    :ivar undelivered: changes that the listener has not received yet.
    :ivar missed: the number of unrecorded changes to report to the listener next.
    :ivar evicted_until_ms: the time of the newest change that was evicted together with
        its whole queue, or of the first change after a gap. 0 if there was neither.
    :ivar lost: the index of the newest change that was lost in either way.
    """

    def __init__(self) -> None:
        self.times = IndexTimes()
        self.rates = ChangeRates()
        self.index = 0
        self.bytes = 0
        self.undelivered: list[Change] = []
        self.missed = 0
        self.queues: dict[str, _DirectoryQueue] = {}
        self.evicted_until_ms = 0
        self.lost = 0
        # The time at which to record the next (store index, time) pair. It starts at 1
        # so that a change with an unknown time (0) is never recorded.
        self._due_ms = 1
        self._is_after_gap = False

    def record_gap(self, missed: MissedChanges) -> None:
        """Record that a range of changes is missing from the history."""
        self.missed += missed.last + 1 - missed.first
        self.index = self.lost = missed.last
        for queue in self.queues.values():
            queue.lost = missed.last
        self._is_after_gap = True
        self._due_ms = 1

    def add(self, changes: list[Change]) -> None:
        """
        Record all key changes made at one store index. This runs for every write.

        :param changes: at least one change. A TTL refresh is always the only one.
        """
        first = changes[0]
        self.index, time_ms = first[CHANGE_INDEX], first[CHANGE_TIME_MS]
        if time_ms >= self._due_ms:
            self._record_timestamp(self.index, time_ms)
        if first[CHANGE_FLAGS] & REFRESHED:
            return
        queues, total = self.queues, 0
        counts = self.rates.add(time_ms, len(changes))
        for change in changes:
            path, size = change[CHANGE_PATH], change[CHANGE_SIZE]
            end = path.find("/", 1, NAME_MAX)
            if end > 0:
                name = path[:end]
                end = path.find("/", end + 1, NAME_MAX)
                directory = path[:end] if end > 0 else name
            else:
                name = path[:NAME_MAX] if change[CHANGE_FLAGS] & IS_DIRECTORY else TOP
                directory = name
            if directory in counts:
                counts[directory] += 1
            elif len(counts) < DIRECTORIES_MAX:
                counts[directory] = 1
            queue = queues.get(name)
            if queue is None:
                queue = queues[name] = _DirectoryQueue(
                    name, since=self.evicted_until_ms, lost=self.lost
                )
                total += _DIRECTORY_BYTES
            queue.changes.append(change)
            queue.bytes += size
            total += size
        self.bytes += total

    def _record_timestamp(self, index: int, time_ms: int) -> None:
        """Record when a store index was written. This is done about once a minute."""
        if self._is_after_gap:
            self._is_after_gap = False
            self.evicted_until_ms = time_ms
            for queue in self.queues.values():
                queue.since = time_ms
        self.times.add(index, time_ms)
        self._due_ms = time_ms + STEP_MS

    def evict_oldest(self, queue: _DirectoryQueue, wanted_bytes: int) -> int:
        """
        Drop the oldest changes of one directory, and remove its queue if none remain.

        :returns: the number of bytes freed.
        """
        before = queue.bytes
        queue.evict_oldest(wanted_bytes)
        freed = before - queue.bytes
        if not queue.changes:
            freed = before
            del self.queues[queue.name]
            self.evicted_until_ms = max(self.evicted_until_ms, queue.since)
            self.lost = max(self.lost, queue.lost)
        self.bytes -= freed
        return freed

    def queues_for_path(self, path: str) -> list[_DirectoryQueue]:
        """
        Return the per-directory queues that may hold changes at or below ``path``.
        """
        end = path.find("/", 1, NAME_MAX)
        if end > 0:
            names = [path[:end]]
        elif path in {TOP, ""}:
            return list(self.queues.values())
        else:
            # The path may name either a top-level key or a top-level directory.
            names = [TOP, path[:NAME_MAX]]
        return [queue for name in names if (queue := self.queues.get(name))]


class ChangeHistory:
    """
    Records the changes of the v2 and v3 stores, within a shared byte limit.

    :ivar feed: the list to which the stores append their events and revisions.
    """

    def __init__(self, *, clock: IReactorTime, bytes_max: int) -> None:
        self.feed: list[FeedItem] = []
        self._clock = clock
        self._bytes_max = bytes_max
        self._timers = Timers(clock, self._on_error)
        # The delayed call that records the next batch of key changes, if the last batch
        # left some pending.
        self._call: IDelayedCall | None = None
        self._listener: Listener | None = None
        self._stores: dict[Root, StoreHistory] = {
            "v2": StoreHistory(),
            "v3": StoreHistory(),
        }

    @property
    def used_bytes(self) -> int:
        """The memory that the recorded changes currently use, in bytes."""
        return sum([store_history.bytes for store_history in self._stores.values()])

    def start(self) -> None:
        """Start the timer that moves the stores' new changes into the history."""
        self._timers.every(DRAIN_INTERVAL_SECONDS, self._on_timer)

    def _on_error(self, failure: Failure) -> None:
        """Log an unexpected error and restart the timer, so changes do not pile up."""
        _log.failure("error while recording key changes for the web UI", failure)
        self.start()

    def stop(self) -> None:
        """Stop the timer that moves the stores' new changes into the history."""
        self._timers.stop()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def set_listener(self, listener: Listener | None) -> None:
        """
        Set or clear the callback that receives new changes, up to ten times a second.
        """
        self._listener = listener

    # -- Queries -----------------------------------------------------------------------

    def store_history(self, root: Root) -> StoreHistory:
        """
        Return the change history of the v2 or v3 store, after bringing it up to date.
        """
        while self.feed:
            self._record_next_batch()
        return self._stores[root]

    def complete_since_ms(self, root: Root, path: str) -> int | None:
        """
        Return the time in ms from which all changes below a path are still recorded.

        Return None if no change below the path has been evicted or missed.
        """
        store_history = self.store_history(root)
        queues = store_history.queues_for_path(path)
        return (
            max(
                [queue.since for queue in queues],
                default=store_history.evicted_until_ms,
            )
            or None
        )

    def last_missing_index(self, root: Root, path: str) -> int:
        """
        Return the newest store index at which a change below this path may be missing
        from the history, or 0 if none is missing.
        """
        store_history = self.store_history(root)
        return max(
            [queue.lost for queue in store_history.queues_for_path(path)],
            default=store_history.lost,
        )

    def retention_by_directory(self, root: Root) -> list[tuple[str, int]]:
        """
        List the top-level directories, each with the time since which its history is
        complete. The directories with the largest history come first.
        """
        store_history = self.store_history(root)
        first_known_ms = store_history.times.oldest_time_ms or 0
        queues = sorted(
            store_history.queues.values(), key=lambda queue: queue.bytes, reverse=True
        )
        return [(queue.name, queue.since or first_known_ms) for queue in queues]

    def describe_key_history(
        self, root: Root, path: str, modified: int
    ) -> dict[str, object]:
        """
        Return a key's or directory's last change and recent changes as JSON fields.

        The fields are ``changed``, ``changes`` and ``changes_since``.

        :param modified: the index or revision of the last change, or 0 if it is
            unknown.
        """
        changes = self.recent_changes(root, path)
        changed: dict[str, object] = {}
        if changes and changes[0]["index"] == modified:
            changed = {name: changes[0][name] for name in ("time", "action")}
        elif modified:
            times = self.store_history(root).times
            time_ms = times.time_of_index(modified)
            changed = (
                {"before": times.oldest_time_ms}
                if time_ms is None
                else {"time": time_ms}
            )
        return {
            "changed": changed,
            "changes": changes,
            "changes_since": self.complete_since_ms(root, path),
        }

    def recent_changes(
        self, root: Root, path: str, *, limit: int = 50
    ) -> list[dict[str, object]]:
        """
        Return the most recent changes of a key or directory as JSON, newest first.

        Deletions of its parent directories are included.
        """
        found = [
            change
            for queue in self.store_history(root).queues_for_path(path)
            for change in queue.changes
            if path.startswith(change[CHANGE_PATH])
            and (
                change[CHANGE_PATH] == path
                or (removes_directory(change) and path[len(change[CHANGE_PATH])] == "/")
            )
        ]
        found.sort(key=_index, reverse=True)
        del found[
            count_names_fitting_in_response(
                (len(change[CHANGE_PATH]) for change in found), limit
            ) :
        ]
        return [change_json(root, change, text_max=LONG_BYTES) for change in found]

    def iter_newest_first(
        self, root: Root, *, below: str, before: int | None = None, after: int = 0
    ) -> Iterator[list[Change]]:
        """
        Iterate over the recorded changes at or below a path, newest first.

        :param before: include only changes with a lower index.
        :param after: include only changes with a higher index.
        :returns: batches that are each quick to compute, and may be empty.
        """
        store_history = self.store_history(root)
        before = store_history.index + 1 if before is None else before
        queues = [queue.changes for queue in store_history.queues_for_path(below)]
        # There may be thousands of short per-directory queues. Sorting their changes
        # together is faster than merging the queues.
        short = [
            change
            for queue in queues
            if len(queue) < _SHORT_QUEUE_LENGTH
            for change in queue
        ]
        short.sort(key=_index)
        found: list[Iterator[Change]] = []
        for queue in (
            short,
            *[queue for queue in queues if len(queue) >= _SHORT_QUEUE_LENGTH],
        ):
            begin = bisect_right(queue, after, key=_index)
            end = bisect_left(queue, before, key=_index)
            found.append(reversed(queue[begin:end]))
        return _filter_in_batches(
            merge(*found, key=_index, reverse=True), PathFilter(root, below)
        )

    # -- Draining the feed -------------------------------------------------------------

    def flush(self) -> None:
        """
        Record all pending key changes now, and deliver them to the listener.

        Call this before adding a subscriber, so that it does not receive them twice.
        """
        while self.feed:
            self._record_next_batch()
        self._notify_listener()

    def _on_timer(self) -> None:
        if self._call is None:
            self._record_pending_changes()

    def _record_pending_changes(self) -> None:
        self._call = None
        self._record_next_batch()
        if self.feed:
            self._call = self._clock.callLater(0, self._record_pending_changes)
        else:
            self._notify_listener()

    def _notify_listener(self) -> None:
        for root, store_history in self._stores.items():
            undelivered, store_history.undelivered = store_history.undelivered, []
            missed, store_history.missed = store_history.missed, 0
            if (undelivered or missed) and self._listener is not None:
                self._listener(root, undelivered, missed)

    def _record_next_batch(self) -> None:
        """Record as many pending store changes as fit into one reactor iteration."""
        v2, v3 = self._stores["v2"], self._stores["v3"]
        number = taken = 0
        for number, item in enumerate(self.feed, start=1):  # noqa: B007 -- read below
            if isinstance(item, MissedChanges):
                (v2 if item.machine == "v2" else v3).record_gap(item)
                continue
            if isinstance(item, HistoryEvent):
                store_history, changes = v2, [change_from_v2_event(item)]
            else:
                store_history, changes = v3, changes_from_v3_revision(item)
                store_history.missed += item.count - len(changes)
            store_history.add(changes)
            if self._listener is not None:
                store_history.undelivered += changes
            if v2.bytes + v3.bytes > self._bytes_max:
                self._evict_until_within_limit()
            taken += len(changes)
            if taken >= DRAIN_CHANGES_MAX:
                break
        del self.feed[:number]

    def _evict_until_within_limit(self) -> None:
        """
        Evict old changes from the largest directory queues until the history fits its
        limit.

        At most half of a queue is evicted at a time. Queues within a factor of two of
        the
        longest are trimmed in the order in which they were created.
        """
        headroom = min(self._bytes_max // 16, _EVICTION_BYTES_MAX)
        wanted = self.used_bytes + headroom - self._bytes_max
        stores = sorted(
            self._stores.values(), key=lambda store_history: -store_history.bytes
        )
        while wanted > 0:
            longest = max(
                [
                    queue.bytes
                    for store_history in stores
                    for queue in store_history.queues.values()
                ]
            )
            for store_history in stores:
                long = [
                    queue
                    for queue in store_history.queues.values()
                    if 2 * queue.bytes > longest
                ]
                for queue in long:
                    if wanted > 0:
                        wanted -= store_history.evict_oldest(
                            queue, min(wanted, queue.bytes // 2)
                        )


class PathFilter:
    """A filter that matches the changes at or below a path."""

    def __init__(self, root: Root, below: str) -> None:
        self._path = below
        self._prefix = below
        if root == "v2":
            self._prefix = f"{below.rstrip('/')}/"
        elif below and not below.endswith("/"):
            self._prefix = ""  # the path names a single v3 key
        self._matches_all = below == (TOP if root == "v2" else "")

    def select(self, changes: Sequence[Change]) -> list[Change]:
        """Return the changes that match the path, in their original order."""
        if self._matches_all:
            return list(changes)
        path, prefix = self._path, self._prefix
        return [
            change
            for change in changes
            if change[CHANGE_PATH] == path
            or (prefix and change[CHANGE_PATH].startswith(prefix))
        ]


def _filter_in_batches(
    changes: Iterator[Change], selection: PathFilter
) -> Iterator[list[Change]]:
    while step := list(islice(changes, _STEP_CHANGES)):
        yield selection.select(step)
