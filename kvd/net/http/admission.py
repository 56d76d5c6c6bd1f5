"""
Memory limit for all large requests that are read at one time.

::

    large request --> is read --> complete --> answered
              |          ^   `--> refused, when it takes long and others wait
              `--> waits, unread
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar, cast

from kvd.base.sorted_map import SortedMap

LARGE_BYTES: Final = 16 << 10
"""Size up to which a request is read at any time, without waiting for admission."""

BYTES_MAX: Final = 32 << 20
"""Memory for all large requests that are read or wait for their answer."""

BUSY_SECONDS: Final = 10.0
"""Time in which a large request must arrive while others wait."""

SILENT_SECONDS: Final = 2.0
"""Longest pause in a large request while others wait."""

C = TypeVar("C")


class LargeRequest(Protocol):
    """The owner of a large request: a connection, or a stream of one."""

    def resume(self) -> None:
        """Go on reading: there is room."""

    def time_out(self) -> None:
        """End the request: it takes too long, and others wait."""


class _Place:
    """
    A large request, waiting or admitted.

    :ivar number: ascends in the order in which they came.
    :ivar since: clock time at which it began to be read; None before, and once
        all of it is there.
    :ivar heard: clock time at which its last bytes came.
    """

    def __init__(self, address: str, size: int, number: int) -> None:
        self.address = address
        self.size = size
        self.number: Final = number
        self.since: float | None = None
        self.heard = 0.0


class Admission(Generic[C]):
    """
    Decides which connections read their large requests.

    Addresses take turns, each with its smallest request: so many large requests do not
    keep out a single one, nor the largest the others. For the same reason no address
    gets more than it leaves to others, but for a request that is alone.

    What is said of memory holds for anything else that clients need for a time
    (:mod:`kvd.frontend.v3.permits`).

    :param go_on: called with a connection that had to wait, when it may read.
    :param size_max: maximum size of all requests together.
    """

    def __init__(
        self,
        seconds: Callable[[], float],
        go_on: Callable[[C], None],
        size_max: int = BYTES_MAX,
    ) -> None:
        self._seconds = seconds
        self._go_on = go_on
        self._left = size_max
        self._admitted: dict[C, _Place] = {}
        self._waiting: dict[C, _Place] = {}
        # The waiting requests by address, the address whose turn is next first. Each
        # queue has size, number and connection of its requests, the smallest request
        # first.
        self._queues: dict[str, SortedMap[tuple[int, int, C], None]] = {}
        self._number = 0
        self._shares: Counter[str] = Counter()  # bytes of those admitted, by address

    def enter(self, connection: C, *, address: str, size: int) -> bool:
        """
        True if a connection may read a request of this size; else ``go_on`` is called
        later.

        Called again whenever some of it has come: it can turn out to be larger than its
        head.
        """
        known = self._admitted.get(connection)
        if known is not None:
            known.heard = self._seconds()
            if size != known.size:
                self._release(known)
                known.size = size
                self._reserve(known)
            return True
        if connection not in self._waiting:
            self._number += 1
            self._waiting[connection] = _Place(address, size, self._number)
            queue = self._queues.setdefault(address, SortedMap())
            queue.put((size, self._number, connection), None)
            self._admit_waiting(asking=connection)
        return connection in self._admitted

    def complete(self, connection: C) -> None:
        """Note that a request has arrived: its client cannot delay it any more."""
        self._wait_no_more(connection)
        request = self._admitted.get(connection)
        if request is not None:
            request.since = None

    def leave(self, connection: C) -> None:
        """Free the memory of a request that is answered or lost."""
        self._wait_no_more(connection)
        request = self._admitted.pop(connection, None)
        if request is None:
            return
        self._release(request)
        self._admit_waiting()

    def overdue(self) -> list[C]:
        """Connections that keep others waiting, with a request that still arrives."""
        if not self._waiting:
            return []
        now = self._seconds()
        return [
            connection
            for connection, request in self._admitted.items()
            if request.since is not None
            and (
                now - request.since >= BUSY_SECONDS
                or now - request.heard >= SILENT_SECONDS
            )
        ]

    def _admit_waiting(self, asking: C | None = None) -> None:
        """:param asking: is admitted without a call of ``go_on``."""
        while (connection := self._next()) is not None:
            request = self._waiting[connection]
            self._wait_no_more(connection)
            queue = self._queues.pop(request.address, None)
            # Move the address to the end: other addresses come before its next request.
            if queue is not None:
                self._queues[request.address] = queue
            request.since = request.heard = self._seconds()
            self._admitted[connection] = request
            self._reserve(request)
            if connection is not asking:
                self._go_on(connection)

    def _next(self) -> C | None:
        """Find a request for which there is room."""
        for address, queue in self._queues.items():
            # An address without requests has no queue.
            size, _, connection = cast(tuple[int, int, C], queue.first())
            if not self._admitted or self._shares[address] + 2 * size <= self._left:
                return connection
        return None

    def _wait_no_more(self, connection: C) -> None:
        request = self._waiting.pop(connection, None)
        if request is not None:
            queue = self._queues[request.address]
            queue.pop((request.size, request.number, connection))
            if not queue:
                del self._queues[request.address]

    def _reserve(self, request: _Place) -> None:
        self._left -= request.size
        self._shares[request.address] += request.size

    def _release(self, request: _Place) -> None:
        self._left += request.size
        self._shares[request.address] -= request.size
        if not self._shares[request.address]:
            del self._shares[request.address]
