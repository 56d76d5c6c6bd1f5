"""The latest events of a store, for watches that begin in the past."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

from kvd.base.value_class import ValueClass
from kvd.errors import ErrorCode, RequestError
from kvd.store.v2.events import Event, NodeView
from kvd.store.v2.tree import File, decode_file

BYTES_MAX: Final = 32 << 20
"""Maximum size of a history's events, unless ``events_max`` is very large."""

_EVENT_BYTES: Final = 1 << 10  # for each event of a very long history
_REMOVALS = frozenset({"delete", "compareAndDelete", "expire"})


class HistoryEvent(ValueClass):
    """
    A change as the history keeps it; its files are those of the tree, not copies.

    :ivar node: the encoded node: its indexes, expiration and value; without a value for a
        directory and for the node of a removal.
    :ivar prev: the encoded node that was there before, None if there was none.
    :ivar weight: see :func:`event_size`.
    """

    __slots__ = (
        "action",
        "key",
        "node",
        "prev",
        "dir",
        "prev_dir",
        "refresh",
        "time_ns",
        "weight",
    )

    def __init__(
        self,
        action: str,
        key: str,
        node: File,
        prev: File | None,
        dir: bool,
        prev_dir: bool,
        refresh: bool,
        time_ns: int,
        weight: int,
    ) -> None:
        self.action: Final = action
        self.key: Final = key
        self.node: Final = node
        self.prev: Final = prev
        self.dir: Final = dir
        self.prev_dir: Final = prev_dir
        self.refresh: Final = refresh
        self.time_ns: Final = time_ns
        self.weight: Final = weight

    @property
    def removes_directory(self) -> bool:
        """True if replay shows it to watchers of all paths that begin with its key."""
        return self.dir and self.action in _REMOVALS

    @property
    def has_value(self) -> bool:
        """True if its node is shown with a value."""
        return not self.dir and self.action not in _REMOVALS

    def event(self) -> Event:
        """The event as watchers received it when it happened."""
        value, created, index, expiration = decode_file(self.node)
        shown = value if self.has_value else None
        node = NodeView(self.key, shown, self.dir, expiration, None, index, created)
        prev = None
        if self.prev is not None:
            value, created, modified, expiration = decode_file(self.prev)
            shown = None if self.prev_dir else value
            prev = NodeView(
                self.key, shown, self.prev_dir, expiration, None, modified, created
            )
        return Event(self.action, node, prev, index, self.refresh, self.time_ns)


def event_size(key: str, node: File, prev: File | None) -> int:
    """
    Compute the size of an event in bytes, the same on every member.

    A character of the key counts four, which is what it may take in memory.
    """
    size = 4 * len(key) + len(node)
    return size if prev is None else size + len(prev)


class EventHistory:
    """
    The history: one place for each step of the etcd index, the newest ``events_max`` of
    them.

    A place is None where the step was the cluster's own bookkeeping: clients do not see it,
    but it pushes an older event out, as in etcd. So do large events: all together have at
    most ``BYTES_MAX`` bytes, or 1 KiB for each of
    ``events_max`` if that is more. The newest is kept whatever it weighs.
    """

    def __init__(self, events_max: int) -> None:
        self.events_max = events_max
        self.bytes_max = max(BYTES_MAX, events_max * _EVENT_BYTES)
        self._events: deque[HistoryEvent | None] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._events)

    def append(self, event: HistoryEvent | None) -> None:
        """Add an event for the etcd index that the caller has just raised."""
        events = self._events
        events.append(event)
        if event is not None:
            self._bytes += event.weight
        while len(events) > self.events_max or (
            self._bytes > self.bytes_max and len(events) > 1
        ):
            gone = events.popleft()
            if gone is not None:
                self._bytes -= gone.weight

    def all(self) -> tuple[HistoryEvent | None, ...]:
        return tuple(self._events)

    def since(self, index: int, *, last: int) -> Iterable[HistoryEvent | None]:
        """
        The events from ``index`` on, ascending; none if it lies in the future.

        :param last: the present etcd index, which is the newest event's.
        :raises RequestError: 401, the event of that index is gone.
        """
        if index > last:
            return ()
        first = last + 1 - len(self._events)
        if index < first or not self._events:
            raise RequestError(
                ErrorCode.EVENT_INDEX_CLEARED,
                f"the requested history has been cleared [{first}/{index}]",
                last,
            )
        return islice(self._events, index - first, None)

    def search(
        self, path: str, *, recursive: bool, since: int, last: int
    ) -> Event | None:
        """Find the first event from ``since`` on that a watcher replays, or None."""
        below = path if path == "/" else path + "/"
        for event in self.since(since, last=last):
            if event is None:
                continue
            key = event.key
            if (
                key == path
                or (recursive and key.startswith(below))
                or (event.dir and path.startswith(key) and event.removes_directory)
            ) and not event.refresh:
                return event.event()
        return None
