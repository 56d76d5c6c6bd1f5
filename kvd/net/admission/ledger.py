"""
Accounts for the memory that a member retains on behalf of clients.

Three rules keep the total within the budget:

* **Backpressure.** A request for more memory waits while its principal has more than
  is left for everyone else. A connection with a large backlog starts no new requests.
* **Progress.** A reservation that waits for its client is canceled if the client makes
  no progress before a deadline.
* **Shedding.** Over budget, the largest consumer loses its reservations.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvd.net.admission.principals import Flow, Principal, Task
from kvd.net.admission.scheduler import Scheduler

Cancel: TypeAlias = Callable[[bool], None]
"""
Ends the request or connection that owns a reservation. The argument is True if it is
shed to free memory, and False if it made no progress.
"""

SMALL_BYTES: Final = 16 << 10
"""Size up to which memory is granted without waiting."""

BACKLOG_BYTES_MAX: Final = 8 << 20
"""Backlog above which a connection starts no new requests."""

SCARCE_BACKLOG_BYTES_MAX: Final = 64 << 10
"""The same limit while more than half of the budget is in use."""

SCARCE_PROGRESS_SECONDS: Final = 5.0
"""The progress deadline while memory is scarce, or the principal waits for some."""

_Request: TypeAlias = tuple[int, Task]  # a size, and what to run when it is granted
_Queue: TypeAlias = tuple[Principal, bool]  # the flag is ``Reservation.is_response``

_SWEEP_SECONDS: Final = 1.0
_CANCEL_SECONDS: Final = 0.005  # spent on cancellations in one reactor iteration
# A client must transfer this part of what is retained for it, up to
# _PROGRESS_BYTES_MAX, to count as making progress. Otherwise, a byte now and then would
# retain all of it.
_PROGRESS_DIVISOR: Final = 128
_PROGRESS_BYTES_MAX: Final = 64 << 10


class Reservation:
    """
    Memory that is retained for one stream or connection.

    :param cancel: None if the owner cannot be canceled, as with a write in the Raft
        log.
    :param is_backlog: whether the memory is released without any further request from
        the client. Only such memory may hold back the flow's requests.
    :param is_response: whether it is for a response. Responses wait in a queue of their
        own, because a request keeps the memory of its body until it has a response.
    :ivar size: the bytes that are charged.
    :ivar closes_flow: whether canceling it also ends the flow's other requests. It is
        then shed after their reservations, so that they get an error that explains why.
    :ivar progress_at: the time of the last progress, or None unless the owner is
        waiting for its client.
    """

    def __init__(
        self,
        ledger: Ledger,
        flow: Flow,
        cancel: Cancel | None,
        is_backlog: bool,
        is_response: bool,
    ) -> None:
        self._ledger: Final = ledger
        self.flow: Final = flow
        self.cancel = cancel
        self.is_backlog: Final = is_backlog
        self.is_response: Final = is_response
        self.size = 0
        self.closes_flow = False
        self.progress_at: float | None = None
        self.granted: Task | None = None
        self._progress_bytes = 0

    def resize(self, size: int) -> None:
        """Charge memory that is already in use, even if that exceeds the budget."""
        if size != self.size:
            self._ledger.resize(self, size)

    def request(self, size: int, granted: Task) -> bool:
        """
        Ask to grow to ``size`` bytes before the memory is used.

        :param granted: runs in the flow when the memory is granted after a wait. The
            owner must not hold anything that other clients need until then.
        :returns: True if the memory was granted at once.
        """
        return self._ledger.request(self, size, granted)

    def acquire(self, size: int) -> Deferred[None]:
        """
        Like :meth:`request`, with a Deferred. Canceling it releases the reservation.
        """
        granted: Deferred[None] = Deferred(lambda _: self.release())
        if self.request(size, partial(granted.callback, None)):
            granted.callback(None)
        return granted

    def notify(self) -> None:
        """Report that a waiting request was granted, unless it was released since."""
        granted, self.granted = self.granted, None
        if granted is not None:
            granted()

    def await_client(self) -> None:
        """Start the progress deadline, unless it is running."""
        if self.progress_at is None:
            self._ledger.watch(self)

    def note_progress(self, size: int, of_bytes: int = 0) -> None:
        """
        Record that the client has sent or received ``size`` bytes.

        :param of_bytes: all that it has yet to transfer, if that exceeds the
            reservation.
        """
        self._progress_bytes += size
        needed = max(self.size, of_bytes) // _PROGRESS_DIVISOR
        if self._progress_bytes > min(needed, _PROGRESS_BYTES_MAX):
            self._progress_bytes = 0
            if self.progress_at is not None:
                self._ledger.watch(self)

    def stop_awaiting(self) -> None:
        """Stop the progress deadline, because the member has the next move."""
        if self.progress_at is not None:
            self._ledger.unwatch(self)

    def release(self) -> None:
        """Free the memory and withdraw a request. The reservation can be used again."""
        self._ledger.release(self)

    def close(self) -> None:
        """
        Release the reservation for good, and drop its reference to its owner.

        Full garbage collections are rare, so an owner in a reference cycle would keep
        its memory long after the ledger has stopped counting it.
        """
        self.cancel = None
        self._ledger.release(self)


class Ledger:
    """
    All reservations of a member.

    :param progress_seconds: the progress deadline while memory is plentiful.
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
        self._by_flow: dict[Flow, dict[Reservation, None]] = {}
        # Requests that wait, by queue and flow. The flows of a queue take turns.
        self._waiting: dict[_Queue, dict[Flow, dict[Reservation, _Request]]] = {}
        # Requests that wait or were granted, with the queue that they belong to.
        self._requesters: dict[Reservation, _Queue] = {}
        self._granted_counts: dict[_Queue, int] = {}
        # Reservations that wait for their client, the longest stalled first.
        self._watched: dict[Reservation, None] = {}
        self._sweep_call: IDelayedCall | None = None
        self._is_shedding = False
        self._released_bytes = 0  # since the ledger last ran the garbage collector

    @property
    def used_bytes(self) -> int:
        """The size of all reservations."""
        return self._root.reserved_bytes

    @property
    def is_scarce(self) -> bool:
        """Whether more than half of the budget is in use."""
        return 2 * self._root.reserved_bytes > self.budget_bytes

    def reserve(
        self,
        flow: Flow,
        cancel: Cancel | None,
        *,
        is_backlog: bool = False,
        is_response: bool = False,
    ) -> Reservation:
        """Create an empty reservation; see :class:`Reservation`."""
        return Reservation(self, flow, cancel, is_backlog, is_response)

    def resize(self, reservation: Reservation, size: int) -> None:
        """Implement :meth:`Reservation.resize`."""
        flow, change = reservation.flow, size - reservation.size
        if not reservation.size:
            self._by_flow.setdefault(flow, {})[reservation] = None
        elif not size:
            del self._by_flow[flow][reservation]
            if not self._by_flow[flow]:
                del self._by_flow[flow]
        reservation.size = size
        flow.add_bytes(change)
        used = self._root.reserved_bytes
        if reservation.is_backlog:
            flow.backlog_bytes += change
            limit = SCARCE_BACKLOG_BYTES_MAX if self.is_scarce else BACKLOG_BYTES_MAX
            was_full, flow.is_full = flow.is_full, flow.backlog_bytes > limit
            if was_full and not flow.is_full:
                self._scheduler.resume(flow)
        if used > self.budget_bytes and change > 0 and not self._is_shedding:
            self._is_shedding = True
            self._clock.callLater(0, self._shed)
        elif change < 0:
            self._released_bytes -= change
            if 4 * self._released_bytes > self.budget_bytes:
                self._collect_garbage()

    def _collect_garbage(self) -> None:
        """
        Free released memory that recent reference cycles still hold.

        The traceback of a failed request puts its body into a cycle inside Twisted.
        Python starts a collection after a number of objects, however large they are.
        """
        self._released_bytes = 0
        if gc.isenabled():
            gc.collect(1)

    def release(self, reservation: Reservation) -> None:
        """Implement :meth:`Reservation.release`."""
        reservation.granted = None
        reservation.stop_awaiting()
        reservation.resize(0)
        queue = self._requesters.pop(reservation, None)
        if queue is None:
            return
        if not self._withdraw(queue, reservation):
            self._granted_counts[queue] -= 1
            if not self._granted_counts[queue]:
                del self._granted_counts[queue]
        self._grant_waiting(queue)

    # -- Backpressure ------------------------------------------------------------------

    def request(self, reservation: Reservation, size: int, granted: Task) -> bool:
        """Implement :meth:`Reservation.request`."""
        flow = reservation.flow
        queue = self._requesters.get(reservation)
        if queue is not None:
            if reservation in self._waiting.get(queue, {}).get(flow, ()):
                return False
        elif size > SMALL_BYTES:
            queue = flow.principal, reservation.is_response
            self._requesters[reservation] = queue
            if queue in self._waiting or not self._fits(queue, flow, size):
                flows = self._waiting.setdefault(queue, {})
                flows.setdefault(flow, {})[reservation] = size, granted
                self._report(flow.principal, "throttled")
                return False
            self._granted_counts[queue] = self._granted_counts.get(queue, 0) + 1
        reservation.resize(size)
        return True

    def _fits(self, queue: _Queue, flow: Flow, size: int) -> bool:
        """
        Return whether a flow's principal may have ``size`` more bytes.

        The only request of a queue always fits. A waiting request therefore never
        depends on other principals, and a release in its queue is certain to wake it.
        """
        free_bytes = self.budget_bytes - self._root.reserved_bytes - size
        # Not the principal of the queue, since the flow may have authenticated since.
        return (
            queue not in self._granted_counts
            or flow.principal.account.reserved_bytes + size <= free_bytes
        )

    def _withdraw(self, queue: _Queue, reservation: Reservation) -> bool:
        """Remove a request from the queue; return False if it was not waiting."""
        flows = self._waiting.get(queue, {})
        requests = flows.get(reservation.flow, {})
        if requests.pop(reservation, None) is None:
            return False
        if not requests:
            del flows[reservation.flow]
            if not flows:
                del self._waiting[queue]
        return True

    def _grant_waiting(self, queue: _Queue) -> None:
        while flows := self._waiting.get(queue):
            flow = next(iter(flows))
            reservation, (size, granted) = next(iter(flows[flow].items()))
            if not self._fits(queue, flow, size):
                return
            flows[flow] = flows.pop(flow)  # The other flows come before its next one.
            self._withdraw(queue, reservation)
            self._granted_counts[queue] = self._granted_counts.get(queue, 0) + 1
            reservation.resize(max(size, reservation.size))
            reservation.granted = granted
            self._scheduler.later(reservation.notify, flow)

    # -- Progress ----------------------------------------------------------------------

    def watch(self, reservation: Reservation) -> None:
        """Start or restart the progress deadline of a reservation."""
        self._watched.pop(reservation, None)
        self._watched[reservation] = None
        reservation.progress_at = self._clock.seconds()
        self._schedule_sweep(_SWEEP_SECONDS)

    def _schedule_sweep(self, seconds: float) -> None:
        if self._watched and self._sweep_call is None:
            self._sweep_call = self._clock.callLater(seconds, self._sweep)

    def unwatch(self, reservation: Reservation) -> None:
        """Stop the progress deadline of a reservation."""
        del self._watched[reservation]
        reservation.progress_at = None

    def _sweep(self) -> None:
        self._sweep_call = None
        now = self._clock.seconds()
        until = now + _CANCEL_SECONDS
        pause = _SWEEP_SECONDS
        for reservation in self._stalled(now):
            if not self._is_overdue(reservation, now):
                continue
            self._cancel(reservation, is_shed=False)
            if self._clock.seconds() >= until:
                pause = 0.0
                break
        self._schedule_sweep(pause)

    def _stalled(self, now: float) -> list[Reservation]:
        """List the reservations that may be overdue, the longest stalled first."""
        seconds = self._progress_seconds
        if self._waiting or self.is_scarce:
            seconds = min(seconds, SCARCE_PROGRESS_SECONDS)
        stalled: list[Reservation] = []
        for reservation in self._watched:
            if now - (reservation.progress_at or 0.0) < seconds:
                break
            stalled.append(reservation)
        return stalled

    def _is_overdue(self, reservation: Reservation, now: float) -> bool:
        """
        Return whether a stalled reservation has missed its progress deadline.

        A request waits only for its own principal. It therefore shortens no other
        principal's deadline, or any client could have all slow readers canceled.
        """
        since = reservation.progress_at
        if since is None:
            return False
        principal, waiting = reservation.flow.principal, self._waiting
        is_needed = (
            self.is_scarce
            or (principal, False) in waiting
            or (principal, True) in waiting
            # The flow may have authenticated since it made the request.
            or self._requesters.get(reservation) in waiting
        )
        return now - since >= self._progress_seconds or (
            is_needed and now - since >= SCARCE_PROGRESS_SECONDS
        )

    def stop(self) -> None:
        """Cancel the timer, after all connections have closed."""
        if self._sweep_call is not None:
            self._sweep_call.cancel()
            self._sweep_call = None

    # -- Shedding ----------------------------------------------------------------------

    def _shed(self) -> None:
        """Cancel the largest consumers until an eighth of the budget is free."""
        self._is_shedding = False
        if self.used_bytes <= self.budget_bytes:
            return
        target_bytes = self.budget_bytes - self.budget_bytes // 8
        flows = sorted(self._by_flow, key=_consumption, reverse=True)
        until = self._clock.seconds() + _CANCEL_SECONDS
        for flow in flows:
            for reservation in sorted(self._by_flow.get(flow, ()), key=_shed_order):
                if reservation.cancel is None:
                    # It will be released soon; smaller consumers must not pay for it.
                    target_bytes += reservation.size
                elif reservation.size:
                    self._cancel(reservation, is_shed=True)
                if self.used_bytes <= target_bytes:
                    return
                if self._clock.seconds() >= until:
                    self._is_shedding = True
                    self._clock.callLater(0, self._shed)
                    return

    def _cancel(self, reservation: Reservation, *, is_shed: bool) -> None:
        cancel = reservation.cancel
        self.release(reservation)
        if cancel is not None:
            self._report(reservation.flow.principal, "shed" if is_shed else "stalled")
            cancel(is_shed)


def _consumption(flow: Flow) -> tuple[int, int, int]:
    principal = flow.principal
    return (
        principal.account.reserved_bytes,
        principal.reserved_bytes,
        flow.reserved_bytes,
    )


def _shed_order(reservation: Reservation) -> tuple[bool, int]:
    return reservation.closes_flow, -reservation.size
