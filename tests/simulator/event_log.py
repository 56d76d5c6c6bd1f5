"""The reference history of v2 events, against which watches and reads are checked."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from kvd.errors import RequestError
from kvd.store.v2.events import Event
from kvd.store.v2.machine import V2
from tests.simulator.invariants import Violated
from tests.simulator.linearizability import NOT_FOUND

HOP_SECONDS = 0.0005
"""The network latency from a client to its member."""

BUMPED_MIN = 1_000_000
"""A simulated cluster reaches revisions this high only by the bump after a restore."""

REMOVALS = frozenset(("delete", "compareAndDelete", "expire"))


class LocalRead(NamedTuple):
    """The result of a local read, which may be stale but must match a past state."""

    key: str
    etcd_index: int
    modified: int
    value: str | None


class EventLog:
    """
    All v2 events in order, as recorded from the first member to publish each.

    Every member that is registered with :meth:`follow` must publish the same complete
    sequence, even across restarts and snapshots.

    :ivar expects_copies: whether the index may be bumped at any time, and not just at
        the start of a restored cluster.
    """

    def __init__(self) -> None:
        self.expects_copies = False
        self.events: list[Event] = []
        self.indexes: list[int] = []
        self._keys: defaultdict[str, list[tuple[int, str | None]]] = defaultdict(list)

    def follow(self, v2: V2, name: str) -> None:
        """Watch all events of a member's store, which must still be empty."""
        position = 0
        is_bumped = False

        def watch(since: int) -> None:
            while event := v2.watch(
                "/", recursive=True, stream=True, since=since, callback=on_event
            ).event:
                on_event(event)
                since = event.node.modified_index + 1

        def on_event(event: Event | None) -> None:
            nonlocal position, is_bumped
            if event is None:
                if (is_bumped and not self.expects_copies) or v2.index < BUMPED_MIN:
                    raise Violated(f"{name} dropped a watcher that takes everything")
                oldest = v2.oldest_watchable_index
                is_bumped, position = True, bisect_left(self.indexes, oldest)
                watch(oldest)
                return
            if position == len(self.events):
                self._add(event, name)
            elif self.events[position] != event:
                raise Violated(
                    f"{name} tells {event} where another told {self.events[position]}"
                )
            position += 1

        watch(0)

    def _add(self, event: Event, name: str) -> None:
        index = event.node.modified_index
        if self.indexes and index <= self.indexes[-1]:
            raise Violated(f"{name} tells index {index} after {self.indexes[-1]}")
        self.events.append(event)
        self.indexes.append(index)
        removed = event.action in REMOVALS
        self._keys[event.node.key].append(
            (index, None if removed else event.node.value)
        )

    def check_next_event(self, since: int, index: int, *, who: str) -> None:
        """Check that a watch from ``since`` received the next event, skipping none."""
        position = bisect_left(self.indexes, since)
        if position == len(self.indexes) or self.indexes[position] != index:
            due = self.indexes[position : position + 1]
            raise Violated(f"{who} watched from {since}, got {index}, due was {due}")

    def check_no_event(self, since: int, until: int, *, who: str) -> None:
        """Check that no event was due for a watch that received nothing."""
        position = bisect_left(self.indexes, since)
        if position < len(self.indexes) and self.indexes[position] <= until:
            raise Violated(
                f"{who} watched from {since} and was not told of "
                f"{self.indexes[position]}"
            )

    def check_local_read(self, read_locally: LocalRead) -> None:
        history = self._keys.get(read_locally.key, [])
        position = bisect_right(
            history, read_locally.etcd_index, key=lambda item: item[0]
        )
        true = history[position - 1] if position else (0, None)
        shown = (read_locally.modified, read_locally.value)
        if (true[1] is None and shown[1] is not None) or (
            true[1] is not None and shown != true
        ):
            raise Violated(
                f"a local read that never was true: {read_locally}, but {true}"
            )

    def actions(self, key: str) -> list[str]:
        return [event.action for event in self.events if event.node.key == key]


def read_locally(v2: V2, key: str) -> LocalRead:
    """Read a key from a member's local state."""
    try:
        event = v2.get(key, recursive=False, sorted=False)
    except RequestError as error:
        if error.code != NOT_FOUND:
            raise
        return LocalRead(key, error.index, 0, None)
    return LocalRead(key, event.etcd_index, event.node.modified_index, event.node.value)


class OpenWatch:
    """One watch of a client on one member."""

    def __init__(
        self,
        v2: V2,
        *,
        since: int,
        stream: bool,
        callback: Callable[[OpenWatch, Event | None], None],
    ) -> None:
        self.v2 = v2
        self.since = since
        self.stream = stream
        self._callback = callback
        self.finished = False
        watched = v2.watch(
            "/", recursive=True, stream=stream, since=since, callback=self._event
        )
        self.cancel = watched.cancel
        if watched.event is not None:
            # A streaming watch from a past index receives only this one event.
            self.finished = True
            callback(self, watched.event)

    def _event(self, event: Event | None) -> None:
        if not self.stream or event is None:
            self.finished = True
        self._callback(self, event)
