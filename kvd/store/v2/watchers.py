"""The v2 watchers, and the queue of events that are waiting to be delivered."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvd.base.sorted_map import SortedMap
from kvd.base.value_class import ValueClass
from kvd.store.v2.events import Event
from kvd.store.v2.history import HistoryEvent
from kvd.store.v2.stats import StoreStats
from kvd.store.v2.tree import Node, PathLookup

type Callback = Callable[[Event | None], None]

# The maximum number of undelivered events per watcher. Normal writes cannot produce
# this many in one reactor iteration, but installing a snapshot can. A watcher that
# exceeds the limit is dropped, and its client must watch again from its last index.
PENDING_MAX = 10_000
# The maximum number of undelivered events across all watchers. Above it, a watcher is
# dropped if it would get a second undelivered event. Without this limit, 500 expiring
# keys with 10,000 streaming watchers would queue five million events, and delivering
# them would stall the member.
ALL_PENDING_MAX = 100_000
# Maximum number of callbacks per reactor iteration, since each writes to a socket.
CALLBACKS_MAX = 500


class WatchResult(ValueClass):
    """
    The result of starting a v2 watch.

    :ivar index: the etcd index when the watch started.
    :ivar event: the first matching event in the history, or None. If there is one, no
        watcher is registered. A stream then watches again from the next index.
    :ivar cancel: cancels the watch. It is idempotent.
    """

    __slots__ = ("index", "event", "cancel")

    def __init__(
        self, index: int, event: Event | None, cancel: Callable[[], None]
    ) -> None:
        self.index: Final = index
        self.event: Final = event
        self.cancel: Final = cancel


class Watcher:
    """A registered v2 watch. ``callback`` is None once it is finished or canceled."""

    __slots__ = ("callback", "path", "pending", "recursive", "since", "stream")

    def __init__(
        self,
        path: str,
        *,
        recursive: bool,
        stream: bool,
        since: int,
        callback: Callback,
    ) -> None:
        self.path = path
        self.recursive = recursive
        self.stream = stream
        self.since = since
        self.callback: Callback | None = callback
        self.pending = 0


class WatcherHub:
    """
    The v2 watchers by path, and the events queued for ``publish``.

    Events are matched when they are applied, and delivered after the batch. Matching
    examines only the event's path, its watched ancestors and, for a removal, its
    watched descendants.
    """

    def __init__(self, stats: StoreStats) -> None:
        self._stats = stats
        self._by_path: dict[str, dict[Watcher, None]] = {}
        self._paths: SortedMap[str, None] = SortedMap()
        # The number of watched paths of each string length. An ancestor of a changed
        # key can have watchers only if its length is listed here. Skipping the others
        # saves much time for keys with thousands of path segments.
        self._lengths: dict[int, int] = {}
        self._deliveries: deque[tuple[Watcher, Event | None]] = deque()

    def add(self, watcher: Watcher) -> Callable[[], None]:
        """Register a watcher, and return a function that cancels it."""
        path = watcher.path
        watchers = self._by_path.get(path)
        if watchers is None:
            watchers = self._by_path[path] = {}
            self._paths.put(path, None)
            self._lengths[len(path)] = self._lengths.get(len(path), 0) + 1
        watchers[watcher] = None
        self._stats.watchers += 1

        def cancel() -> None:
            watcher.callback = None
            self._unregister(watcher)

        return cancel

    def notify(self, event: Event) -> None:
        """Queue an event for the watchers of its path and of its ancestors."""
        if not self._by_path:
            return
        key = event.node.key
        hidden_at = key.rfind("/_")
        for at in self._ancestor_path_lengths(key):
            if hidden_at < at:
                self._queue_for_path_watchers(key[:at] or "/", event, recursive=True)
        self._queue_for_path_watchers(key, event)

    def notify_removal(self, event: Event, removed: Node) -> None:
        """
        Queue a deletion or expiry for the watchers of the node's descendants.

        The watchers of the removed path itself receive it from :meth:`notify`.

        :param removed: the removed node with its subtree.
        """
        if not self._by_path:
            return
        key = event.node.key
        if event.node.dir:
            lookup = PathLookup(key, removed)
            for path in list(self._watched_paths_under(key + "/")):
                if lookup.exists(path):
                    self._queue_for_path_watchers(path, event)

    def catch_up(self, events: Iterable[HistoryEvent | None]) -> None:
        """
        After a snapshot restore, queue its history events for the matching watchers.
        """
        for recorded in events:
            if recorded is None or recorded.refresh or not self._is_watched(recorded):
                continue
            event = recorded.event()
            if recorded.removes_directory:
                for path in list(self._watched_paths_under(recorded.key + "/")):
                    self._queue_for_path_watchers(path, event)
            self.notify(event)

    def _is_watched(self, recorded: HistoryEvent) -> bool:
        """True if any watcher might match a history event."""
        key, at = recorded.key, self._by_path
        return (
            key in at
            or any((key[:end] or "/") in at for end in self._ancestor_path_lengths(key))
            or (recorded.removes_directory and any(self._watched_paths_under(key)))
        )

    def drop_watchers_before(self, index: int) -> None:
        """Drop the watchers that started before ``index``, since they missed events."""
        for watchers in list(self._by_path.values()):
            for watcher in list(watchers):
                if watcher.since < index:
                    self._drop_watcher(watcher)

    @property
    def is_publishing(self) -> bool:
        """True while events are waiting to be delivered."""
        return bool(self._deliveries)

    def publish(self) -> bool:
        """Deliver up to ``CALLBACKS_MAX`` queued events; return True if more remain."""
        deliveries = self._deliveries
        for _ in range(min(len(deliveries), CALLBACKS_MAX)):
            watcher, event = deliveries.popleft()
            watcher.pending -= 1
            callback = watcher.callback
            if callback is not None:
                if event is None or not watcher.stream:
                    watcher.callback = None
                callback(event)
        return self.is_publishing

    def _ancestor_path_lengths(self, key: str) -> Iterator[int]:
        """
        Yield the path length of each ancestor of a key that may have a watcher.

        The root is always included, as length 0.
        """
        yield 0
        at = key.find("/", 1)
        while at > 0:
            if at in self._lengths:
                yield at
            at = key.find("/", at + 1)

    def _watched_paths_under(self, prefix: str) -> Iterator[str]:
        for path in self._paths.iter_from(prefix):
            if not path.startswith(prefix):
                return
            yield path

    def _queue_for_path_watchers(
        self, path: str, event: Event, *, recursive: bool = False
    ) -> None:
        """Queue an event for a path's watchers, or only for its recursive ones."""
        watchers = self._by_path.get(path)
        if watchers is not None:
            for watcher in list(watchers):
                if watcher.recursive or not recursive:
                    self._queue_event(watcher, event)

    def _queue_event(self, watcher: Watcher, event: Event) -> None:
        if event.node.modified_index < watcher.since:
            return
        pending = watcher.pending
        if pending >= PENDING_MAX or (
            pending and len(self._deliveries) >= ALL_PENDING_MAX
        ):
            self._drop_watcher(watcher)
            return
        watcher.pending = pending + 1
        self._deliveries.append((watcher, event))
        if not watcher.stream:
            self._unregister(watcher)

    def _drop_watcher(self, watcher: Watcher) -> None:
        self._unregister(watcher)
        self._deliveries.append((watcher, None))

    def _unregister(self, watcher: Watcher) -> None:
        path = watcher.path
        watchers = self._by_path.get(path)
        if watchers is None or watcher not in watchers:
            return
        del watchers[watcher]
        self._stats.watchers -= 1
        if not watchers:
            del self._by_path[path]
            self._paths.pop(path)
            left = self._lengths[len(path)] - 1
            if left:
                self._lengths[len(path)] = left
            else:
                del self._lengths[len(path)]
