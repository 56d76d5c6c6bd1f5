"""The v2 store's recent events, for watches that start at a past index."""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

from kvd.base.untracked import untracked
from kvd.base.value_class import ValueClass
from kvd.errors import ErrorCode, RequestError
from kvd.store.v2.events import Event, NodeView
from kvd.store.v2.tree import File, decode_file_node

BYTES_MAX: Final = 32 << 20
"""
The size limit of the v2 event history in bytes.

A history that is configured to hold very many events gets a higher limit, of 1 KiB per
event.
"""

# The average size in bytes that the event history allows per event. A history that is
# configured to hold very many events gets a correspondingly higher size limit.
_EVENT_BYTES: Final = 1 << 10
_ENCODED_EVENT_BYTES: Final = 29  # The most that a snapshot adds to an event.
# A history of the default length adds little to a garbage collection, so its events are
# not worth the cost of untracking them.
_TRACKED_EVENTS_MAX: Final = 1_000
_REMOVALS = frozenset({"delete", "compareAndDelete", "expire"})


class HistoryEvent(ValueClass):
    """
    A past v2 event, stored compactly for watches that start at an earlier index.

    :ivar node: the key's indexes, expiration and value after the event, as the same
        bytes object that the key tree holds. Directories and deleted keys have no
        value.
    :ivar prev: the same before the event, or None if the key did not exist.
    :ivar weight: the event's size in bytes, from :func:`event_size`.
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
        """
        True if the event deleted or expired a directory.

        When replayed from the history, it matches every watch below the directory,
        because the history does not record which of those paths existed.
        """
        return self.dir and self.action in _REMOVALS

    @property
    def has_value(self) -> bool:
        """
        True if the event's node has a value: it is neither a directory nor removed.
        """
        return not self.dir and self.action not in _REMOVALS

    def event(self) -> Event:
        """Rebuild the event that watchers received when the change was applied."""
        value, created, index, expiration = decode_file_node(self.node)
        shown = value if self.has_value else None
        node = NodeView(self.key, shown, self.dir, expiration, None, index, created)
        prev = None
        if self.prev is not None:
            value, created, modified, expiration = decode_file_node(self.prev)
            shown = None if self.prev_dir else value
            prev = NodeView(
                self.key, shown, self.prev_dir, expiration, None, modified, created
            )
        return Event(self.action, node, prev, index, self.refresh, self.time_ns)


def event_size(key: str, node: File, prev: File | None) -> int:
    """
    Return an event's size in bytes, which is the same on every member.

    Each character of the key counts as four bytes, its maximum size in memory.
    """
    size = 4 * len(key) + len(node)
    return size if prev is None else size + len(prev)


class EventHistory:
    """
    The most recent ``events_max`` v2 events, with one slot per etcd index.

    Member and auth changes also consume an index, as in etcd. Their slots hold None, so
    watchers do not see them, but they still evict older events.

    The total size is limited to ``BYTES_MAX``, or to 1 KiB times ``events_max`` if that
    is more. The newest event is always kept.
    """

    def __init__(self, events_max: int) -> None:
        self.events_max = events_max
        self.bytes_max = max(BYTES_MAX, events_max * _EVENT_BYTES)
        self._events: deque[HistoryEvent | None] = untracked(deque())
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._events)

    @property
    def encoded_size(self) -> int:
        """The approximate size in bytes of the events in a snapshot."""
        return self._bytes + len(self._events) * _ENCODED_EVENT_BYTES

    def append(self, event: HistoryEvent | None) -> None:
        """Add the event for the newest etcd index, and evict old events as needed."""
        events = self._events
        events.append(event)
        if event is not None:
            self._bytes += event.weight
            if self.events_max > _TRACKED_EVENTS_MAX:
                untracked(event)
        while len(events) > self.events_max or (
            self._bytes > self.bytes_max and len(events) > 1
        ):
            evicted = events.popleft()
            if evicted is not None:
                self._bytes -= evicted.weight

    def all(self) -> tuple[HistoryEvent | None, ...]:
        return tuple(self._events)

    def since(self, index: int, *, last: int) -> Iterable[HistoryEvent | None]:
        """
        Return the events from ``index`` onward, or none for a future index.

        :param last: the current etcd index, which is that of the newest event.
        :raises RequestError: with code 401 if that index has been evicted.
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
        """
        Return the first event at or after ``since`` that matches a watch, or None.

        As for a live watch, names that are hidden below ``path`` do not match.
        """
        below = path if path == "/" else path + "/"
        for event in self.since(since, last=last):
            if event is None:
                continue
            key = event.key
            if (
                key == path
                or (
                    recursive
                    and key.startswith(below)
                    and key.rfind("/_") < len(below) - 1
                )
                or (event.removes_directory and path.startswith(key + "/"))
            ) and not event.refresh:
                return event.event()
        return None
