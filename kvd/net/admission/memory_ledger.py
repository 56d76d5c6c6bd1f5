"""
Accounts for the memory that a member retains on behalf of clients.

Two rules keep the total within the ``client-memory-bytes`` budget:

**Queuing.** Work that needs much memory waits for a *grant*, and principals (users or
client addresses) take turns.

**Shedding.** Requests are canceled only while the budget is exceeded, or while the
measured memory of the process shows that idle transfers retain more than is known.

See ``docs/design/admission.rst``.
"""

import gc
import sys
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from enum import Enum, auto
from functools import partial
from math import inf
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvd.net.admission.principals import FairShareNode, Flow, Principal, Task
from kvd.net.admission.scheduler import Scheduler

type Cancel = Callable[[bool], None]
"""
A callback that ends the request or connection that owns a memory reservation. The
argument is True if the goal is to free memory, and False if the client has stalled.
"""

SMALL_BYTES: Final = 16 << 10
"""Memory reservations up to this size are always granted without waiting."""

BODIES_BYTES_MAX: Final = 64 << 20
"""
The most that the pools for request bodies hold together, whatever the budget. A slow
cluster must be able to commit the admitted writes within the request timeout.
"""

STALL_SECONDS: Final = 5.0
STALL_BYTES: Final = 32 << 10
"""A connection is stalled if it transfers less than this in ``STALL_SECONDS``."""


class Stage(Enum):
    """
    The phases in which a request needs memory, in the order in which they occur.

    Each stage has its own pools. A request keeps the memory of one stage while it
    waits for that of the next, so a shared pool could deadlock.
    """

    BODY = auto()
    EXECUTION = auto()
    RESPONSE = auto()


# Memory use above this multiple of the budget means that shedding is not keeping up.
_OVERRUN_BUDGETS: Final = 2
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
    :param stage: selects the pools in which :meth:`request` waits.
    :ivar size: the reserved bytes.
    :ivar closes_flow: whether canceling this reservation also ends the connection's
        other requests. It is then canceled after theirs, so that they get an error that
        explains why.
    :ivar shares: the number of pieces of shared memory that it holds.
    :ivar progress_at: when the client last sent or read enough data, or None unless the
        owner is waiting for its client.
    :ivar grant: the pending or granted :meth:`request`, if there is one.
    """

    def __init__(
        self,
        ledger: MemoryLedger,
        flow: Flow,
        cancel: Cancel | None,
        stage: Stage,
    ) -> None:
        self._ledger: Final = ledger
        self.flow: Final = flow
        self.cancel = cancel
        self.stage: Final = stage
        self.size = 0
        self.closes_flow = False
        self.shares = 0
        self.progress_at: float | None = None
        self.grant: _Grant | None = None
        self._progress_bytes = 0

    def resize(self, size: int) -> None:
        """Set the reserved size for memory already in use, even beyond the budget."""
        if size != self.size:
            self._ledger.resize(self, size)

    def share(self, key: Hashable, size: int) -> None:
        """
        Add memory that other reservations may hold too. The budget counts it once.

        :param key: identifies the memory. Call :meth:`unshare` with it afterward.
        """
        self.shares += 1
        self._ledger.share(self, key, size)

    def unshare(self, key: Hashable) -> None:
        """Undo one call of :meth:`share`."""
        self.shares -= 1
        self._ledger.unshare(self, key)

    @property
    def is_waiting(self) -> bool:
        """Whether the owner is waiting for the memory that it has requested."""
        return self.grant is not None and self.grant.notify is not None

    def request(self, size: int, granted: Task) -> bool:
        """
        Request that this reservation grow to ``size`` bytes, before using the memory.

        The owner must still :meth:`resize` it as data arrives, because a huge request
        is charged only in part in advance.

        :param granted: called when the memory is granted after a wait. The owner must
            not hold anything that other clients need until then.
        :returns: True if the memory may be used now.
        """
        if self.grant is not None and self.is_waiting:
            self.grant.notify = granted
            return False
        if self.grant is not None and self.grant.is_huge and size <= self.grant.size:
            return True
        if size <= self.size or size <= SMALL_BYTES:
            self.resize(max(size, self.size))
            return True
        return self._ledger.request(self, size, granted)

    def take(self, size: int) -> None:
        """Get a grant for memory already in use, so that later requests wait for it."""
        self._ledger.take(self, size)

    def complete(self, size: int) -> None:
        """Record that a request has arrived, and reduce any grant to its real size."""
        self.stop_stall_timer()
        if self.grant is not None and self.grant.is_transferring:
            self.take(size)
        self.resize(size)

    def acquire(self, size: int) -> Deferred[None]:
        """
        Return a Deferred that fires once ``size`` bytes of memory are granted.

        Canceling the Deferred releases the reservation.
        """
        granted: Deferred[None] = Deferred(lambda _: self.release())
        if self.request(size, partial(granted.callback, None)):
            granted.callback(None)
        return granted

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
        self.flow.transferred_bytes += size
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
        self.stop_stall_timer()
        if self.grant is not None:
            self.grant.pool.withdraw(self.grant)
        self.resize(0)

    def close(self) -> None:
        """
        Release the memory permanently, and drop the reference to the owning request.

        A request in a reference cycle would keep its memory until a garbage collection,
        although that memory has stopped counting against the budget.
        """
        self.cancel = None
        self.release()

    def close_and_return[T](self, outcome: T) -> T:
        """Like :meth:`close`, for use as a Deferred's callback or errback."""
        self.close()
        return outcome


class _Grant:
    """
    A reservation's claim on a pool. ::

        waiting --> held --> lapsed     still charged, but no longer part of the pool

    :param is_huge: whether two grants of this size could exceed the whole budget.
    :ivar notify: the requester's callback, until it is called or no longer wanted.
    :ivar owners: the nodes of the fair-share tree whose shares it uses while held.
    :ivar is_transferring: False for a request that has arrived in full. It may block
        forever, so other traffic on its connection must not count as its progress.
    :ivar held_seconds: the time since it was granted, rounded up to a whole check.
    :ivar stalled_seconds: the time since the connection had transferred ``mark_bytes``.
    """

    def __init__(
        self, reservation: MemoryReservation, pool: _Pool, size: int, *, is_huge: bool
    ) -> None:
        self.is_huge: Final = is_huge
        self.reservation: Final = reservation
        self.pool: Final = pool
        self.size: Final = size
        self.flow: Final = reservation.flow
        # The connection's principal changes if the client authenticates meanwhile.
        self.queued_as: Final = reservation.flow.principal
        self.notify: Task | None = None
        self.owners: list[FairShareNode] = []
        self.mark_bytes = reservation.flow.transferred_bytes
        self.is_transferring = True
        self.held_seconds = 0.0
        self.stalled_seconds = 0.0

    @property
    def has_progressed(self) -> bool:
        """Whether the connection has transferred enough, or waits for the CPU."""
        moved_bytes = self.flow.transferred_bytes - self.mark_bytes
        is_active = moved_bytes >= STALL_BYTES or bool(self.flow.tasks)
        return self.is_transferring and is_active

    @property
    def is_slow(self) -> bool:
        """Whether the transfer has outlasted a check, and not for lack of CPU time."""
        is_overdue = self.held_seconds > _SWEEP_SECONDS
        return self.is_transferring and is_overdue and not self.flow.tasks

    def notify_requester(self) -> None:
        notify, self.notify = self.notify, None
        if notify is not None:
            notify()


class _Pool:
    """
    The memory for one :class:`Stage` and size class, and the queue for it.

    :param size: the pool's part of the budget, in bytes.
    :param request_bytes_max: the upper limit of the size class.
    :ivar waiting: the queue. Principals take turns, and so do their connections.
    :ivar owned_bytes: the held grants of each principal and group of principals.
    :ivar lapsed: the grants that the queue no longer waits for, oldest first.
    """

    def __init__(self, scheduler: Scheduler, size: int, request_bytes_max: int) -> None:
        self._scheduler: Final = scheduler
        self.request_bytes_max: Final = request_bytes_max
        self.size: Final = size
        self._free_bytes = size
        # A larger grant counts as this much, so that it does not block all others.
        self._grant_bytes_max: Final = size // 2
        self.owned_bytes: Final[dict[FairShareNode, int]] = {}
        self.waiting: Final[dict[Principal, dict[Flow, dict[_Grant, None]]]] = {}
        self.held: Final[dict[_Grant, None]] = {}
        self.lapsed: Final[dict[_Grant, None]] = {}
        # Whether the free memory is being saved up for the principal whose turn it is.
        self._is_exhausted = False
        self._is_scheduled = False

    def grant_or_queue(self, grant: _Grant, notify: Task) -> bool:
        """Grant a request and return True, unless it would overtake or not fit."""
        if (
            not (self._is_exhausted or self._is_scheduled)
            and grant.queued_as not in self.waiting
            and self._is_within_share(grant)
        ):
            if self._counted_bytes(grant) <= self._free_bytes:
                self.grant(grant)
                return True
            self._is_exhausted = True
        grant.reservation.grant, grant.notify = grant, notify
        flows = self.waiting.setdefault(grant.queued_as, {})
        flows.setdefault(grant.flow, {})[grant] = None
        return False

    def _counted_bytes(self, grant: _Grant) -> int:
        return min(grant.size, self._grant_bytes_max)

    def _is_within_share(self, grant: _Grant) -> bool:
        """Return False if a further grant would give a client more than it leaves."""
        if grant.is_huge and any(held.is_huge for held in self.held):
            return False  # All clients share one huge grant.
        size = self._counted_bytes(grant)
        for owner in _owners(grant.flow):
            owned = self.owned_bytes.get(owner, 0)
            if owned and owned + size > self._free_bytes - size:
                return False
        return True

    def grant(self, grant: _Grant) -> None:
        """Take a grant's memory from the pool, and charge it to its reservation."""
        reservation = grant.reservation
        reservation.grant, grant.owners = grant, _owners(grant.flow)
        self.held[grant] = None
        self._count(grant, self._counted_bytes(grant))
        # A huge size is usually just the limit for a body of unknown length.
        is_estimate = grant.is_huge and grant.is_transferring
        size = self.size if is_estimate else grant.size
        reservation.resize(max(size, reservation.size))

    def _count(self, grant: _Grant, size: int) -> None:
        self._free_bytes -= size
        for owner in grant.owners:
            if owned := self.owned_bytes.pop(owner, 0) + size:
                self.owned_bytes[owner] = owned

    def withdraw(self, grant: _Grant) -> None:
        """End a grant in any state."""
        grant.reservation.grant = grant.notify = None
        if grant in self.lapsed:
            del self.lapsed[grant]
        elif grant in self.held:
            self._take_back(grant)
        else:
            self._schedule_grants()
            self._dequeue(grant)

    def _take_back(self, grant: _Grant) -> None:
        del self.held[grant]
        self._count(grant, -self._counted_bytes(grant))
        self._schedule_grants()

    def _dequeue(self, grant: _Grant) -> None:
        """Remove a waiting grant, which ends its principal's and connection's turn."""
        flows = self.waiting.pop(grant.queued_as)
        grants = flows.pop(grant.flow)
        del grants[grant]
        if grants:
            flows[grant.flow] = grants
        if flows:
            self.waiting[grant.queued_as] = flows

    def _schedule_grants(self) -> None:
        if self.waiting and not self._is_scheduled:
            self._is_scheduled = True
            scheduler = self._scheduler
            scheduler.queue_cleanup(self._grant_waiting, scheduler.background)

    def _grant_waiting(self) -> None:
        self._is_scheduled = self._is_exhausted = False
        turns = deque(self.waiting)
        while turns:
            principal = turns.popleft()
            grant = next(iter(next(iter(self.waiting[principal].values()))))
            if not self._is_within_share(grant):
                continue
            if self._counted_bytes(grant) > self._free_bytes:
                self._is_exhausted = True
                return
            self._dequeue(grant)
            self.grant(grant)
            self._scheduler.queue_task(grant.notify_requester, grant.flow)
            if principal in self.waiting:
                turns.append(principal)

    def lapse_grants(self, elapsed_seconds: float, spare_bytes: int) -> int:
        """
        Stop waiting for stalled grants, and for up to ``spare_bytes`` of slow ones.

        :returns: what is left of ``spare_bytes``.
        """
        for grant in [*self.lapsed, *self.held]:
            grant.held_seconds += elapsed_seconds
            grant.stalled_seconds += elapsed_seconds
            if grant.has_progressed:
                grant.mark_bytes = grant.flow.transferred_bytes
                grant.stalled_seconds = 0.0
        # The part of a huge grant that is not charged yet is not spare.
        huge = (grant for grant in self.held if grant.is_huge)
        promised = sum(max(grant.size - grant.reservation.size, 0) for grant in huge)
        for grant in list(self.held):
            is_stalled = grant.stalled_seconds >= STALL_SECONDS
            can_spare = grant.is_slow and grant.size <= spare_bytes - promised
            if (is_stalled or can_spare) and self._is_awaited(grant):
                self._take_back(grant)
                self.lapsed[grant] = None
                spare_bytes -= grant.size
        return spare_bytes

    def _is_awaited(self, grant: _Grant) -> bool:
        if self._is_exhausted or grant.is_huge or len(grant.owners) > 1:
            return bool(self.waiting)
        return grant.owners[0] in self.waiting or grant.queued_as in self.waiting


def _size_classes(scheduler: Scheduler, total_bytes: int) -> list[_Pool]:
    """Divide a stage's memory, so that no request waits behind much larger ones."""
    return [
        _Pool(scheduler, total_bytes // 8, total_bytes // 256),
        _Pool(scheduler, total_bytes * 3 // 8, total_bytes // 16),
        _Pool(scheduler, total_bytes // 2, sys.maxsize),
    ]


def _owners(flow: Flow) -> list[FairShareNode]:
    principal = flow.principal
    group = principal.memory_limit_owner
    return [principal] if group is principal else [principal, group]


class MemoryLedger:
    """
    Tracks all memory that a member holds for its clients, and enforces the budget.

    :param progress_seconds: how long a client may stall before it times out.
    :param report: called with a principal and ``throttled``, ``stalled`` or ``shed``.
    :ivar idle_seconds_max: returns how long a transfer may be idle, given the measured
        memory of the process. By default, memory is not measured.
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
        self._root: Final = scheduler.root
        self.budget_bytes: Final = budget_bytes
        self._progress_seconds: Final = progress_seconds
        self._report: Final = report
        self.idle_seconds_max: Callable[[], float] = lambda: inf
        self._by_flow: dict[Flow, dict[MemoryReservation, None]] = {}
        # The rest of the budget is for memory that cannot wait.
        self._by_stage: Final = {
            Stage.BODY: _size_classes(
                scheduler, min(budget_bytes // 4, BODIES_BYTES_MAX)
            ),
            Stage.EXECUTION: _size_classes(scheduler, budget_bytes // 8),
            Stage.RESPONSE: _size_classes(scheduler, budget_bytes // 4),
        }
        self._pools: Final = [it for pools in self._by_stage.values() for it in pools]
        # The size of each piece of shared memory, and the number of its holders.
        self._shared: Final[dict[Hashable, tuple[int, int]]] = {}
        # What the principals' totals count more than once.
        self._duplicate_bytes = 0
        # The shared memory that each connection is charged for.
        self._shared_by_flow: Final[dict[Flow, int]] = {}
        # Memory reservations whose client has yet to send or read data, longest wait
        # first.
        self._watched: dict[MemoryReservation, None] = {}
        self._sweep_call: IDelayedCall | None = None
        self._is_shedding = False
        # Whether the last time slice for shedding ran out before enough was shed.
        self._has_shedding_backlog = False
        self._released_bytes = 0  # bytes released since the last garbage collection

    @property
    def used_bytes(self) -> int:
        """The total bytes of memory that are reserved for clients."""
        return self._root.reserved_bytes - self._duplicate_bytes

    @property
    def is_crowded(self) -> bool:
        """Whether so much memory is in use that busy connections must slow down."""
        return 2 * self.used_bytes > self.budget_bytes

    @property
    def is_shedding_behind(self) -> bool:
        """
        Whether requests arrive faster than they are shed, so that new ones must wait.

        It is true only while the ledger has requests left to shed, so the wait always
        ends. If memory that cannot be shed counted too, such as writes in the Raft log,
        a client that holds such memory could keep the others waiting.
        """
        is_overrun = self.used_bytes > _OVERRUN_BUDGETS * self.budget_bytes
        return self._has_shedding_backlog and is_overrun

    def is_overrun_for(self, flow: Flow, *, is_probe: bool) -> bool:
        """
        Return whether a client's new request must be shed before it is charged.

        A site cannot be paused, and may read requests faster than the ledger sheds
        them. Probes have some headroom, since they may share a flood's address.
        """
        budgets_max = _OVERRUN_BUDGETS + 1 if is_probe else _OVERRUN_BUDGETS
        is_overrun = self.used_bytes > budgets_max * self.budget_bytes
        return is_overrun and flow.principal.reserved_bytes > 0

    def reserve(
        self,
        flow: Flow,
        cancel: Cancel | None,
        *,
        stage: Stage = Stage.BODY,
    ) -> MemoryReservation:
        """Create an empty :class:`MemoryReservation` for a connection."""
        return MemoryReservation(self, flow, cancel, stage)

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
        if change > 0 and self.used_bytes > self.budget_bytes and not self._is_shedding:
            self._is_shedding = True
            self._clock.callLater(0, self._shed)
        elif change < 0:
            self._released_bytes -= change
            if 4 * self._released_bytes > self.budget_bytes:
                # Wait until the request that released the memory is gone. If it
                # survived this collection, only a full one would free it.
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

    def share(self, reservation: MemoryReservation, key: Hashable, size: int) -> None:
        """Charge memory in full to each holder's principal, but once to the budget."""
        size, holders = self._shared.get(key, (size, 0))
        self._shared[key] = size, holders + 1
        self._count_shared(reservation.flow, size)
        if holders:
            self._duplicate_bytes += size
        reservation.resize(reservation.size + size)

    def unshare(self, reservation: MemoryReservation, key: Hashable) -> None:
        """Remove one holder of shared memory."""
        size, holders = self._shared.pop(key)
        self._count_shared(reservation.flow, -size)
        if holders > 1:
            self._shared[key] = size, holders - 1
            self._duplicate_bytes -= size
            self._released_bytes -= min(size, reservation.size)
        # A reservation that has been shed is already empty.
        reservation.resize(max(reservation.size - size, 0))

    def _count_shared(self, flow: Flow, size: int) -> None:
        if total := self._shared_by_flow.pop(flow, 0) + size:
            self._shared_by_flow[flow] = total

    def request(self, reservation: MemoryReservation, size: int, granted: Task) -> bool:
        """
        Grant ``size`` bytes and return True, or queue the request and return False.
        """
        grant = self._replace_grant(reservation, size)
        if grant.pool.grant_or_queue(grant, granted):
            return True
        reservation.stop_stall_timer()
        self._report(reservation.flow.principal, "throttled")
        self._schedule_stall_check(_SWEEP_SECONDS)
        return False

    def take(self, reservation: MemoryReservation, size: int) -> None:
        """Grant ``size`` bytes that are already in use, even if the pool is full."""
        grant = self._replace_grant(reservation, size)
        grant.is_transferring = False
        grant.pool.grant(grant)

    def _replace_grant(self, reservation: MemoryReservation, size: int) -> _Grant:
        # A request that waited while it held a grant could deadlock.
        if reservation.grant is not None:
            reservation.grant.pool.withdraw(reservation.grant)
        pools = self._by_stage[reservation.stage]
        fitting = [pool for pool in pools if size <= pool.request_bytes_max]
        is_huge = size > self.budget_bytes // 3
        return _Grant(reservation, fitting[0], size, is_huge=is_huge)

    # -- Stalled clients ---------------------------------------------------------------

    def start_stall_timer(self, reservation: MemoryReservation) -> None:
        """
        Start or restart the timeout for a client that must send or read more data.
        """
        reservation.flow.transfers += reservation.progress_at is None
        self._watched.pop(reservation, None)
        self._watched[reservation] = None
        reservation.progress_at = self._clock.seconds()
        self._schedule_stall_check(_SWEEP_SECONDS)

    def _schedule_stall_check(self, seconds: float) -> None:
        if self._sweep_call is None:
            self._sweep_call = self._clock.callLater(
                seconds, self._check_stalled_clients, seconds
            )

    def stop_stall_timer(self, reservation: MemoryReservation) -> None:
        """Cancel the timeout for a client that had to send or read more data."""
        reservation.flow.transfers -= 1
        del self._watched[reservation]
        reservation.progress_at = None

    def _check_stalled_clients(self, elapsed_seconds: float) -> None:
        self._sweep_call = None
        spare_bytes = self.budget_bytes // 2 - self.used_bytes
        for pool in self._pools:
            spare_bytes = pool.lapse_grants(elapsed_seconds, spare_bytes)
        if not self.cancel_idle_transfers():
            self._schedule_stall_check(0.0)
        elif self._watched or any(pool.waiting for pool in self._pools):
            self._schedule_stall_check(_SWEEP_SECONDS)

    def cancel_idle_transfers(self) -> bool:
        """
        Cancel the transfers that have timed out or exceed :attr:`idle_seconds_max`.

        The ledger does this once a second by itself, longest wait first.

        :returns: False if the time slice ran out, so that some may be left.
        """
        now = self._clock.seconds()
        while self._watched:
            oldest = next(iter(self._watched))
            idle_seconds = now - (oldest.progress_at or 0.0)
            is_stalled = idle_seconds >= self._progress_seconds
            if not is_stalled and idle_seconds < self.idle_seconds_max():
                break
            self._cancel_reservation(oldest, is_shed=not is_stalled)
            if self._clock.seconds() >= now + _CANCEL_SECONDS:
                return False
        return True

    def stop(self) -> None:
        """
        Cancel the timer that checks for stalled clients, once all have disconnected.
        """
        if self._sweep_call is not None:
            self._sweep_call.cancel()
            self._sweep_call = None

    # -- Shedding ----------------------------------------------------------------------

    def _shed(self) -> None:
        """Cancel requests until an eighth of the budget is free."""
        # Keep ``_is_shedding`` set while canceling. The error responses reserve memory,
        # and each would otherwise schedule another round in the same reactor iteration.
        is_done = True
        try:
            is_done = self._shed_for_one_time_slice()
        finally:
            self._is_shedding = self._has_shedding_backlog = not is_done
        if not is_done:
            self._clock.callLater(0, self._shed)

    def _shed_for_one_time_slice(self) -> bool:
        """Cancel requests, and return False if time ran out before enough were."""
        if self.used_bytes <= self.budget_bytes:
            return True
        target_bytes = self.budget_bytes - self.budget_bytes // 8
        until = 0.0
        seen: set[MemoryReservation] = set()
        for reservation in self._shedding_order():
            if reservation in seen:
                continue
            seen.add(reservation)
            # Sorting must not use up the time slice.
            until = until or self._clock.seconds() + _CANCEL_SECONDS
            is_cancelable = reservation.cancel is not None
            if is_cancelable and reservation.size:
                self._cancel_reservation(reservation, is_shed=True)
            # Any remaining memory belongs to a request that cannot be canceled, or to a
            # connection that is still closing. It will be released soon. Count it as
            # freed, so that smaller requests are not canceled instead.
            target_bytes += reservation.size
            if self.used_bytes <= target_bytes:
                return True
            if is_cancelable and self._clock.seconds() >= until:
                return False
        return True

    def _shedding_order(self) -> Iterator[MemoryReservation]:
        """Yield the reservations of stalled connections, then of the largest users."""
        stalled: dict[Flow, list[MemoryReservation]] = {}
        grants = [grant for pool in self._pools for grant in pool.lapsed]
        for grant in sorted(grants, key=lambda grant: -grant.stalled_seconds):
            if grant.stalled_seconds >= STALL_SECONDS and not grant.has_progressed:
                stalled.setdefault(grant.flow, []).append(grant.reservation)
        for flow, lapsed in stalled.items():
            # A response's grant is freed by canceling the stream that is sending it.
            yield from [it for it in self._by_flow.get(flow, ()) if it in self._watched]
            yield from lapsed
        # Shared memory is freed only with its last holder, which may be another
        # client's. It therefore ranks a client's holders, but not its other requests.
        exempt = self._exempt_bytes()
        ranks = {
            (flow, True): self._memory_usage(exempt, flow)
            for flow in self._shared_by_flow
        }
        exempt = self._exempt_bytes(all_shared=True)
        for flow in self._by_flow:
            ranks[flow, False] = self._memory_usage(exempt, flow)
        for flow, is_shared in sorted(ranks, key=lambda it: ranks[it], reverse=True):
            held = [
                it for it in self._by_flow.get(flow, ()) if it.shares or not is_shared
            ]
            yield from sorted(held, key=_cancellation_sort_key)

    def _exempt_bytes(self, *, all_shared: bool = False) -> dict[FairShareNode, int]:
        """
        Return the memory that is no reason to shed a client: its grants, and what it is
        charged beyond all the shared memory that exists.

        :param all_shared: also exempt the rest of each principal's shared memory.
        """
        existing = sum(self._shared_by_flow.values()) - self._duplicate_bytes
        charged: dict[FairShareNode, int] = {}
        for flow, size in self._shared_by_flow.items():
            for owner in _owners(flow):
                charged[owner] = charged.get(owner, 0) + size
        exempt = {owner: max(size - existing, 0) for owner, size in charged.items()}
        if all_shared:
            for flow in self._shared_by_flow:
                exempt[flow.principal] = charged[flow.principal]
        for pool in self._pools:
            for grant in pool.held:
                # Grants that are larger than their pool can exceed a small budget.
                size = min(grant.size, pool.size)
                for owner in grant.owners:
                    exempt[owner] = exempt.get(owner, 0) + size
        return exempt

    def _memory_usage(
        self, exempt: dict[FairShareNode, int], flow: Flow
    ) -> tuple[bool, int, int, int]:
        principal = flow.principal
        group = principal.memory_limit_owner
        group_bytes = group.reserved_bytes - exempt.get(group, 0)
        # Unauthenticated clients go first, unless they hold too little to be the cause.
        return (
            group is not principal and 8 * group_bytes > self.budget_bytes,
            group_bytes,
            principal.reserved_bytes - exempt.get(principal, 0),
            flow.reserved_bytes,
        )

    def _cancel_reservation(
        self, reservation: MemoryReservation, *, is_shed: bool
    ) -> None:
        cancel = reservation.cancel
        reservation.release()
        if cancel is not None:
            self._report(reservation.flow.principal, "shed" if is_shed else "stalled")
            cancel(is_shed)


def _cancellation_sort_key(reservation: MemoryReservation) -> tuple[bool, bool, int]:
    # A complete response's grant cannot be canceled, and counts as freed. The streams
    # that keep it in use must therefore go first.
    is_sent = reservation.cancel is None and reservation.grant is not None
    return reservation.closes_flow, is_sent, -reservation.size
