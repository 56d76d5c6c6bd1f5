"""
Accounts for the memory that a member retains on behalf of clients.

Three rules keep the total within the ``client-memory-bytes`` budget:

**Backpressure.** A request for more memory waits while its principal (the user or
client address) holds more than is left for everyone else. A connection with a large
backlog of unsent responses starts no new requests.

**Progress.** A memory reservation that waits for its client is canceled if the client
sends or reads too little before a deadline.

**Shedding.** When the budget is exceeded, the requests of the client that holds the
most memory are canceled.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final, TypeAlias, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvd.net.admission.principals import Flow, Principal, Task
from kvd.net.admission.scheduler import Scheduler

T = TypeVar("T")

Cancel: TypeAlias = Callable[[bool], None]
"""
A callback that ends the request or connection that owns a memory reservation. The
argument is True if the goal is to free memory, and False if the client has stalled.
"""

SMALL_BYTES: Final = 16 << 10
"""Memory reservations up to this size are always granted without waiting."""

BACKLOG_BYTES_MAX: Final = 8 << 20
"""A connection starts no new requests while its unsent responses exceed this size."""

SCARCE_BACKLOG_BYTES_MAX: Final = 64 << 10
"""
A stricter limit on a connection's unsent response bytes, which applies while more than
half of the client memory budget is in use.
"""

SCARCE_PROGRESS_SECONDS: Final = 5.0
"""
How long a client may stop sending or reading before its request is canceled, if memory
is scarce or the same client is waiting for more memory.
"""


class Stage(Enum):
    """
    The phases in which a request needs memory, in the order in which they occur.

    Each stage has its own queues. A request keeps the memory of one stage while it
    waits for that of the next, so a shared queue could deadlock.
    """

    BODY = auto()
    RESPONSE = auto()
    RENDERING = auto()


# A pending request for memory: its size, and the callback to run once it is granted.
_Request: TypeAlias = tuple[int, Task]
# Identifies a queue of requests for memory.
_Queue: TypeAlias = tuple[Principal, Stage]

_SWEEP_SECONDS: Final = 1.0
# Maximum time per reactor iteration to spend on canceling requests to free memory.
_CANCEL_SECONDS: Final = 0.005
# To count as making progress, a client must transfer 1/128 of the memory that is held
# for it, or _PROGRESS_BYTES_MAX if that is less. Otherwise, sending or reading a byte
# now and then would hold the memory forever.
_PROGRESS_DIVISOR: Final = 128
_PROGRESS_BYTES_MAX: Final = 64 << 10


class MemoryReservation:
    """
    Memory that counts against a client's memory budget, for one stream or connection.

    :param cancel: ends the owning request or connection. None if the owner cannot be
        canceled, as with a write in the Raft log.
    :param is_backlog: whether the memory is released without any further request from
        the client. Only such memory may delay the connection's new requests.
    :param stage: selects the queue in which :meth:`request` waits.
    :ivar size: the reserved bytes.
    :ivar closes_flow: whether canceling this reservation also ends the connection's
        other requests. It is then canceled after theirs, so that they get an error that
        explains why.
    :ivar progress_at: when the client last sent or read enough data, or None unless the
        owner is waiting for its client.
    """

    def __init__(
        self,
        ledger: MemoryLedger,
        flow: Flow,
        cancel: Cancel | None,
        is_backlog: bool,
        stage: Stage,
    ) -> None:
        self._ledger: Final = ledger
        self.flow: Final = flow
        self.cancel = cancel
        self.is_backlog: Final = is_backlog
        self.stage: Final = stage
        self.size = 0
        self.closes_flow = False
        self.progress_at: float | None = None
        self.granted: Task | None = None
        self._progress_bytes = 0

    def resize(self, size: int) -> None:
        """Set the reserved size for memory already in use, even beyond the budget."""
        if size != self.size:
            self._ledger.resize(self, size)

    def request(self, size: int, granted: Task) -> bool:
        """
        Request that this reservation grow to ``size`` bytes, before using the memory.

        :param granted: called when the memory is granted after a wait. The owner must
            not hold anything that other clients need until then.
        :returns: True if the memory was granted at once.
        """
        return self._ledger.request(self, size, granted)

    def acquire(self, size: int) -> Deferred[None]:
        """
        Return a Deferred that fires once ``size`` bytes of memory are granted.

        Canceling the Deferred releases the reservation.
        """
        granted: Deferred[None] = Deferred(lambda _: self.release())
        if self.request(size, partial(granted.callback, None)):
            granted.callback(None)
        return granted

    def notify_granted(self) -> None:
        """
        Tell the requester that its memory was granted, unless it has given up since.
        """
        granted, self.granted = self.granted, None
        if granted is not None:
            granted()

    def start_stall_timer(self) -> None:
        """
        Start the timeout for a client that is not sending or reading, unless it is
        running.
        """
        if self.progress_at is None:
            self._ledger.start_stall_timer(self)

    def record_bytes_transferred(self, size: int, of_bytes: int = 0) -> None:
        """
        Record that the client has sent or received ``size`` bytes.

        :param of_bytes: the total that the client has yet to transfer, if that exceeds
            the reserved size.
        """
        self._progress_bytes += size
        needed = max(self.size, of_bytes) // _PROGRESS_DIVISOR
        if self._progress_bytes > min(needed, _PROGRESS_BYTES_MAX):
            self._progress_bytes = 0
            if self.progress_at is not None:
                self._ledger.start_stall_timer(self)

    def stop_stall_timer(self) -> None:
        """
        Stop the stalled-client timeout, because the client now waits for the server.
        """
        if self.progress_at is not None:
            self._ledger.stop_stall_timer(self)

    def release(self) -> None:
        """
        Free the reserved memory, and withdraw any pending request for more.

        The reservation can be used again afterward.
        """
        self._ledger.release(self)

    def close(self) -> None:
        """
        Release the memory permanently, and drop the reference to the owning request.

        Full garbage collections are rare, so a request in a reference cycle would keep
        its memory long after that memory has stopped counting against the budget.
        """
        self.cancel = None
        self._ledger.release(self)

    def close_and_return(self, outcome: T) -> T:
        """Like :meth:`close`, for use as a Deferred's callback or errback."""
        self.close()
        return outcome


class MemoryLedger:
    """
    Tracks all memory that a member holds for its clients, and enforces the budget.

    :param progress_seconds: how long a client may stall while memory is plentiful.
    :param report: called with a principal and ``throttled``, ``stalled`` or ``shed``.
    """

    def __init__(
        self,
        clock: IReactorTime,
        scheduler: Scheduler,
        *,
        budget_bytes: int,
        progress_seconds: float,
        report: Callable[[Principal, str], None],
    ) -> None:
        self._clock: Final = clock
        self._scheduler: Final = scheduler
        self._root: Final = scheduler.root
        self.budget_bytes: Final = budget_bytes
        self._progress_seconds: Final = progress_seconds
        self._report: Final = report
        self._by_flow: dict[Flow, dict[MemoryReservation, None]] = {}
        # Pending requests for memory, grouped by client and kind, and then by
        # connection. The connections in a group are served round-robin.
        self._waiting: dict[_Queue, dict[Flow, dict[MemoryReservation, _Request]]] = {}
        # Maps each memory reservation to the queue in which it last requested memory.
        self._requesters: dict[MemoryReservation, _Queue] = {}
        self._granted_counts: dict[_Queue, int] = {}
        # Memory reservations whose client has yet to send or read data, longest wait
        # first.
        self._watched: dict[MemoryReservation, None] = {}
        self._sweep_call: IDelayedCall | None = None
        self._is_shedding = False
        self._released_bytes = 0  # bytes released since the last garbage collection

    @property
    def used_bytes(self) -> int:
        """The total bytes of memory that are reserved for clients."""
        return self._root.reserved_bytes

    @property
    def is_memory_scarce(self) -> bool:
        """Whether more than half of the client memory budget is in use."""
        return 2 * self._root.reserved_bytes > self.budget_bytes

    def reserve(
        self,
        flow: Flow,
        cancel: Cancel | None,
        *,
        is_backlog: bool = False,
        stage: Stage = Stage.BODY,
    ) -> MemoryReservation:
        """Create an empty :class:`MemoryReservation` for a connection."""
        return MemoryReservation(self, flow, cancel, is_backlog, stage)

    def resize(self, reservation: MemoryReservation, size: int) -> None:
        """
        Change how much memory is reserved, and cancel requests if the budget is
        exceeded.
        """
        flow, change = reservation.flow, size - reservation.size
        if not reservation.size:
            self._by_flow.setdefault(flow, {})[reservation] = None
        elif not size:
            del self._by_flow[flow][reservation]
            if not self._by_flow[flow]:
                del self._by_flow[flow]
        reservation.size = size
        flow.add_reserved_bytes(change)
        used = self._root.reserved_bytes
        if reservation.is_backlog:
            flow.backlog_bytes += change
            limit = (
                SCARCE_BACKLOG_BYTES_MAX if self.is_memory_scarce else BACKLOG_BYTES_MAX
            )
            was_full, flow.is_full = flow.is_full, flow.backlog_bytes > limit
            if was_full and not flow.is_full:
                self._scheduler.resume_delayed_requests(flow)
        if used > self.budget_bytes and change > 0 and not self._is_shedding:
            self._is_shedding = True
            self._clock.callLater(0, self._cancel_largest_memory_users)
        elif change < 0:
            self._released_bytes -= change
            if 4 * self._released_bytes > self.budget_bytes:
                # Wait until the request that released the memory is gone. If it
                # survived this collection, only a rare full one would free it.
                self._released_bytes = 0
                self._clock.callLater(0, self._collect_garbage)

    def _collect_garbage(self) -> None:
        """
        Run the garbage collector, to free request memory held by reference cycles.

        The traceback of a failed request puts its body into a cycle inside Twisted.
        Python starts a collection after a number of objects, however large they are.
        """
        if gc.isenabled():
            gc.collect(1)

    def release(self, reservation: MemoryReservation) -> None:
        """Free a reservation's memory, and grant waiting requests that now fit."""
        reservation.granted = None
        reservation.stop_stall_timer()
        reservation.resize(0)
        queue = self._requesters.pop(reservation, None)
        if queue is None:
            return
        if not self._dequeue_memory_request(queue, reservation):
            self._granted_counts[queue] -= 1
            if not self._granted_counts[queue]:
                del self._granted_counts[queue]
        self._grant_waiting_requests(queue)

    # -- Backpressure ------------------------------------------------------------------

    def request(self, reservation: MemoryReservation, size: int, granted: Task) -> bool:
        """
        Grant ``size`` bytes and return True, or queue the request and return False.
        """
        flow = reservation.flow
        queue = self._requesters.get(reservation)
        if queue is not None:
            if reservation in self._waiting.get(queue, {}).get(flow, ()):
                return False
        elif size > SMALL_BYTES:
            queue = flow.principal, reservation.stage
            self._requesters[reservation] = queue
            more = size - reservation.size
            if queue in self._waiting or not self._may_reserve(queue, flow, more):
                flows = self._waiting.setdefault(queue, {})
                flows.setdefault(flow, {})[reservation] = size, granted
                self._report(flow.principal, "throttled")
                self._schedule_stall_check(_SWEEP_SECONDS)
                return False
            self._granted_counts[queue] = self._granted_counts.get(queue, 0) + 1
        reservation.resize(size)
        return True

    def _may_reserve(self, queue: _Queue, flow: Flow, size: int) -> bool:
        """
        Return whether a connection's client may reserve ``size`` more bytes of memory.

        A request always fits if no other request from its queue holds memory. A waiting
        request therefore never depends on other clients, and a release in its own queue
        is certain to wake it.
        """
        free_bytes = self.budget_bytes - self._root.reserved_bytes - size
        # Check the memory use of the connection's current client identity. That
        # identity changes if the client authenticates while its request for memory is
        # queued.
        return (
            queue not in self._granted_counts
            or flow.principal.memory_limit_owner.reserved_bytes + size <= free_bytes
        )

    def _dequeue_memory_request(
        self, queue: _Queue, reservation: MemoryReservation
    ) -> bool:
        """Remove a pending request for memory. Return False if there was none."""
        flows = self._waiting.get(queue, {})
        requests = flows.get(reservation.flow, {})
        if requests.pop(reservation, None) is None:
            return False
        if not requests:
            del flows[reservation.flow]
            if not flows:
                del self._waiting[queue]
        return True

    def _grant_waiting_requests(self, queue: _Queue) -> None:
        while flows := self._waiting.get(queue):
            flow = next(iter(flows))
            reservation, (size, granted) = next(iter(flows[flow].items()))
            if not self._may_reserve(queue, flow, size - reservation.size):
                return
            # Move this connection to the back of the wait queue, so that memory is
            # granted round-robin.
            flows[flow] = flows.pop(flow)
            self._dequeue_memory_request(queue, reservation)
            self._granted_counts[queue] = self._granted_counts.get(queue, 0) + 1
            reservation.resize(max(size, reservation.size))
            reservation.granted = granted
            self._scheduler.queue_task(reservation.notify_granted, flow)

    # -- Progress ----------------------------------------------------------------------

    def start_stall_timer(self, reservation: MemoryReservation) -> None:
        """
        Start or restart the timeout for a client that must send or read more data.
        """
        self._watched.pop(reservation, None)
        self._watched[reservation] = None
        reservation.progress_at = self._clock.seconds()
        self._schedule_stall_check(_SWEEP_SECONDS)

    def _schedule_stall_check(self, seconds: float) -> None:
        if (self._watched or self._waiting) and self._sweep_call is None:
            self._sweep_call = self._clock.callLater(
                seconds, self._cancel_stalled_requests
            )

    def stop_stall_timer(self, reservation: MemoryReservation) -> None:
        """Cancel the timeout for a client that had to send or read more data."""
        del self._watched[reservation]
        reservation.progress_at = None

    def _cancel_stalled_requests(self) -> None:
        self._sweep_call = None
        now = self._clock.seconds()
        until = now + _CANCEL_SECONDS
        pause = _SWEEP_SECONDS
        for reservation in self._stalled_reservations(now):
            if not self._has_stalled_too_long(reservation, now):
                continue
            self._cancel_reservation(reservation, is_shed=False)
            if self._clock.seconds() >= until:
                pause = 0.0
                break
        # Retry all queues, because ``release`` retries only that of its own client.
        for queue in list(self._waiting):
            self._grant_waiting_requests(queue)
        self._schedule_stall_check(pause)

    def _stalled_reservations(self, now: float) -> list[MemoryReservation]:
        """
        List the memory reservations of clients that may have stalled, oldest first.
        """
        seconds = self._progress_seconds
        if self._waiting or self.is_memory_scarce:
            seconds = min(seconds, SCARCE_PROGRESS_SECONDS)
        stalled: list[MemoryReservation] = []
        for reservation in self._watched:
            if now - (reservation.progress_at or 0.0) < seconds:
                break
            stalled.append(reservation)
        return stalled

    def _has_stalled_too_long(self, reservation: MemoryReservation, now: float) -> bool:
        """
        Return whether a client has neither sent nor read enough data for too long.

        The timeout is shorter if the same client is waiting for more memory. Other
        clients' waits do not shorten it, or any client could get all slow readers
        canceled.
        """
        since = reservation.progress_at
        if since is None:
            return False
        principal, waiting = reservation.flow.principal, self._waiting
        is_needed = (
            self.is_memory_scarce
            or any((principal, stage) in waiting for stage in Stage)
            # The request for memory may be queued under the client's previous identity,
            # if the client has authenticated since making it.
            or self._requesters.get(reservation) in waiting
        )
        return now - since >= self._progress_seconds or (
            is_needed and now - since >= SCARCE_PROGRESS_SECONDS
        )

    def stop(self) -> None:
        """
        Cancel the timer that checks for stalled clients, once all have disconnected.
        """
        if self._sweep_call is not None:
            self._sweep_call.cancel()
            self._sweep_call = None

    # -- Shedding ----------------------------------------------------------------------

    def _cancel_largest_memory_users(self) -> None:
        """
        Cancel the top memory users' requests until an eighth of the budget is free.
        """
        # Keep ``_is_shedding`` set while canceling. The error responses reserve memory,
        # and each would otherwise schedule another round in the same reactor iteration.
        is_done = True
        try:
            is_done = self._shed_for_one_time_slice()
        finally:
            self._is_shedding = not is_done
        if not is_done:
            self._clock.callLater(0, self._cancel_largest_memory_users)

    def _shed_for_one_time_slice(self) -> bool:
        """Cancel requests, and return False if time ran out before enough were."""
        if self.used_bytes <= self.budget_bytes:
            return True
        target_bytes = self.budget_bytes - self.budget_bytes // 8
        flows = sorted(self._by_flow, key=_memory_usage, reverse=True)
        until = self._clock.seconds() + _CANCEL_SECONDS
        for flow in flows:
            for reservation in sorted(
                self._by_flow.get(flow, ()), key=_cancellation_sort_key
            ):
                if reservation.cancel is not None and reservation.size:
                    self._cancel_reservation(reservation, is_shed=True)
                # Any remaining memory belongs to a request that cannot be canceled, or
                # to a connection that is still closing. It will be released soon. Count
                # it as freed, so that smaller requests are not canceled instead.
                target_bytes += reservation.size
                if self.used_bytes <= target_bytes:
                    return True
                if self._clock.seconds() >= until:
                    return False
        return True

    def _cancel_reservation(
        self, reservation: MemoryReservation, *, is_shed: bool
    ) -> None:
        cancel = reservation.cancel
        self.release(reservation)
        if cancel is not None:
            self._report(reservation.flow.principal, "shed" if is_shed else "stalled")
            cancel(is_shed)


def _memory_usage(flow: Flow) -> tuple[int, int, int]:
    principal = flow.principal
    return (
        principal.memory_limit_owner.reserved_bytes,
        principal.reserved_bytes,
        flow.reserved_bytes,
    )


def _cancellation_sort_key(reservation: MemoryReservation) -> tuple[bool, int]:
    return reservation.closes_flow, -reservation.size
