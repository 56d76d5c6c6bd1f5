"""The watchers of a store, and the events that they get at the next publish."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, TypeAlias

from kvd.base.sorted_map import SortedMap
from kvd.store.v2.events import Event
from kvd.store.v2.history import HistoryEvent
from kvd.store.v2.stats import StoreStats
from kvd.store.v2.tree import Node, PathLookup

Callback: TypeAlias = Callable[[Event | None], None]

# Maximum number of events that wait for one watcher: more than a turn can apply. A watcher
# for which there are more, as after a snapshot was installed, is dropped (called with None).
# Its client watches again from an index, and gets what the history holds one event at a time.
PENDING_MAX = 10_000
# Maximum number of events that wait for all watchers; beyond it each may have one. If 500
# keys expired together, ten thousand streams would otherwise be sent five million events,
# and nothing would be applied meanwhile.
ALL_PENDING_MAX = 100_000
# Maximum number of callbacks in one turn; each of them writes to a socket.
CALLBACKS_MAX = 500


class WatchResult(NamedTuple):
    """
    The answer to an accepted watch.

    :ivar index: the etcd index when it was accepted.
    :ivar event: the first matching event in the history, or None. With an event nothing is
        registered, not even for a stream: etcd sends that one event and then nothing, and
        so do we.
    :ivar cancel: ends the watch; may be called again, and after the end.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, unused
    event: Event | None
    cancel: Callable[[], None]


class Watcher:
    """One registered watch; ``callback`` is None once it has ended."""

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
    The registered watchers by path, and the deliveries that wait for ``publish``.

    Events are matched when they are applied, told when the batch is complete. An event
    looks at its own path, at the watched ones among its ancestors, and (removals) at
    the watched paths below it: never at all watchers.
    """

    def __init__(self, stats: StoreStats) -> None:
        self._stats = stats
        self._by_path: dict[str, dict[Watcher, None]] = {}
        self._paths: SortedMap[str, None] = SortedMap()
        # Number of watched paths by their length. Ancestors of any other length need not be
        # cut out of a path, which may have thousands of segments.
        self._lengths: dict[int, int] = {}
        self._deliveries: deque[tuple[Watcher, Event | None]] = deque()

    def add(self, watcher: Watcher) -> Callable[[], None]:
        """Register a watcher; returns the function that cancels it."""
        path = watcher.path
        here = self._by_path.get(path)
        if here is None:
            here = self._by_path[path] = {}
            self._paths.put(path, None)
            self._lengths[len(path)] = self._lengths.get(len(path), 0) + 1
        here[watcher] = None
        self._stats.watchers += 1

        def cancel() -> None:
            watcher.callback = None
            self._unregister(watcher)

        return cancel

    def notify(self, event: Event) -> None:
        """Send a change to the watchers of its path and of its ancestors."""
        if not self._by_path:
            return
        key = event.node.key
        hidden_at = key.rfind("/_")
        for at in self._ancestor_lengths(key):
            if hidden_at < at:
                self._queue(key[:at] or "/", event, recursive=True)
        self._queue(key, event)

    def notify_removal(self, event: Event, removed: Node) -> None:
        """
        Send a removal to the watchers of the path and of all that was below it.

        A stream watcher of the very path hears of it twice, here and by
        :meth:`notify`, as from etcd.

        :param removed: the node, with all that was below it.
        """
        if not self._by_path:
            return
        key = event.node.key
        if event.node.dir:
            descent = PathLookup(key, removed)
            for path in list(self._watched_paths_under(key + "/")):
                if descent.exists(path):
                    self._queue(path, event)
        self._queue(key, event)

    def catch_up(self, events: Iterable[HistoryEvent | None]) -> None:
        """
        Send each watcher the events of a restored history that replay would have shown it.
        """
        for past in events:
            if past is None or past.refresh or not self._is_watched(past):
                continue
            event = past.event()
            key = past.key
            for at in self._ancestor_lengths(key):
                self._queue(key[:at] or "/", event, recursive=True)
            if past.removes_directory:
                for path in list(
                    self._watched_paths_under(key)
                ):  # the key itself comes first
                    self._queue(path, event)
            else:
                self._queue(key, event)

    def _is_watched(self, past: HistoryEvent) -> bool:
        """True if there is a watcher to which replay may show the event."""
        key, at = past.key, self._by_path
        return (
            key in at
            or any((key[:end] or "/") in at for end in self._ancestor_lengths(key))
            or (past.removes_directory and any(self._watched_paths_under(key)))
        )

    def drop_before(self, index: int) -> None:
        """
        Drop watchers that wait for an index below this one: they have missed events.
        """
        for here in list(self._by_path.values()):
            for watcher in list(here):
                if watcher.since < index:
                    self._drop(watcher)

    @property
    def is_publishing(self) -> bool:
        """True while a callback is still due."""
        return bool(self._deliveries)

    def publish(self) -> bool:
        """
        Call back, ``CALLBACKS_MAX`` times at most.

        :returns: whether more watchers wait for the next call.
        """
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

    def _ancestor_lengths(self, key: str) -> Iterator[int]:
        """Lengths of the ancestors that may be watched, the root's is 0."""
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

    def _queue(self, path: str, event: Event, *, recursive: bool = False) -> None:
        """:param recursive: true if only the recursive watchers of the path get it."""
        here = self._by_path.get(path)
        if here is not None:
            for watcher in list(here):
                if watcher.recursive or not recursive:
                    self._queue_event(watcher, event)

    def _queue_event(self, watcher: Watcher, event: Event) -> None:
        if event.node.modified_index < watcher.since:
            return
        pending = watcher.pending
        if pending >= PENDING_MAX or (
            pending and len(self._deliveries) >= ALL_PENDING_MAX
        ):
            self._drop(watcher)
            return
        watcher.pending = pending + 1
        self._deliveries.append((watcher, event))
        if not watcher.stream:
            self._unregister(watcher)

    def _drop(self, watcher: Watcher) -> None:
        self._unregister(watcher)
        self._deliveries.append((watcher, None))

    def _unregister(self, watcher: Watcher) -> None:
        path = watcher.path
        here = self._by_path.get(path)
        if here is None or watcher not in here:
            return
        del here[watcher]
        self._stats.watchers -= 1
        if not here:
            del self._by_path[path]
            self._paths.pop(path)
            left = self._lengths[len(path)] - 1
            if left:
                self._lengths[len(path)] = left
            else:
                del self._lengths[len(path)]
