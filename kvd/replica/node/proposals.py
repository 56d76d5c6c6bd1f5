"""
Requests on their way through the log, and the callers that wait for their answers.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from twisted.internet.defer import Deferred

from kvd.base.value_class import ValueClass
from kvd.errors import KvdError, Unavailable, UnavailableReason
from kvd.raft.messages import ENTRIES_MAX, EntryKind, Propose
from kvd.replica.apply.request import RequestId
from kvd.replica.node.interfaces import AppliedResult, ApplyObserver, ProposalListener

BATCH_BYTES_MAX: Final = 1 << 20

OBSERVERS_MAX: Final = 50_000
"""Limit above which the oldest observer is dropped: its proposal was probably lost."""


class Waiter(ValueClass):
    """A caller that waits for an answer since the clock time ``started_at``."""

    __slots__ = ("listener", "started_at")

    def __init__(self, listener: ProposalListener, started_at: float) -> None:
        self.listener: Final = listener
        self.started_at: Final = started_at


class _DeferredListener:
    """Listens on behalf of a Deferred."""

    __slots__ = ("result",)

    def __init__(self, result: Deferred[AppliedResult]) -> None:
        self.result: Final = result

    def applied(self, applied: AppliedResult) -> None:
        """See ``ProposalListener``."""
        self.result.callback(applied)

    def failed(self, error: KvdError) -> None:
        """See ``ProposalListener``."""
        self.result.errback(error)


class ProposalTracker:
    """
    The outbox of encoded requests, and the waiters of all unanswered ones.

    A request leaves the outbox once, when the core has taken it; from then on it may
    take effect, and nothing here ever proposes it again. It also leaves it after the
    time-out of all requests, with or without a waiter here.

    :param pending_max: maximum number of waiters; further requests are refused at once.
    :param bytes_max: maximum size of the outbox, where requests gather while there is no
        leader; an empty one takes a request of any size.
    :param sequence_start: differs between two starts of a member, so that an entry of
        an earlier life never answers a request of this one.
    :ivar expired: number of requests that timed out.
    """

    def __init__(
        self, *, member_id: int, sequence_start: int, pending_max: int, bytes_max: int
    ) -> None:
        self._member_id = member_id
        self._sequence = sequence_start
        self._pending_max = pending_max
        self._waiters: dict[int, Waiter] = {}
        self._observers: dict[int, ApplyObserver] = {}
        self._bytes_max = bytes_max
        # Sequence number -> time at which the request came, and its data; oldest first.
        self._outbox: dict[int, tuple[float, bytes]] = {}
        self._outbox_bytes = 0
        self.expired = 0

    def __len__(self) -> int:
        return len(self._waiters)

    @property
    def outbox(self) -> tuple[int, int]:
        """Requests that the core has not taken, and their bytes."""
        return len(self._outbox), self._outbox_bytes

    @property
    def has_outgoing(self) -> bool:
        return bool(self._outbox)

    def next_id(self) -> RequestId:
        """Make an id that no other request of this cluster has."""
        self._sequence += 1
        return RequestId(self._member_id, self._sequence)

    def put(self, request_id: RequestId, data: bytes, *, now: float) -> None:
        """Put a request into the outbox."""
        self._outbox[request_id.sequence] = now, data
        self._outbox_bytes += len(data)

    def has_capacity(self, size: int) -> bool:
        """True if the outbox takes ``size`` more bytes."""
        return not self._outbox or self._outbox_bytes + size <= self._bytes_max

    def _remove_from_outbox(self, sequence: int) -> bool:
        """Remove a request; false if it was not there."""
        found = self._outbox.pop(sequence, None)
        if found is None:
            return False
        self._outbox_bytes -= len(found[1])
        return True

    def hold(self, message: Propose, *, now: float) -> None:
        """
        Put forwarded requests into our own outbox, while this leader hands over.

        The core has not taken them, so that the next leader gets them once. Membership
        changes are not kept, since their clients may try again; nor are requests for which
        there is no room.
        """
        for kind, data in message.proposals:
            if kind is EntryKind.NORMAL and self.has_capacity(len(data)):
                self.put(self.next_id(), data, now=now)

    def wait(self, request_id: RequestId, *, now: float) -> Deferred[AppliedResult]:
        """
        Register a waiter; fires when the request has been applied here.

        :raises Unavailable: too many wait already.
        """
        sequence = request_id.sequence
        result: Deferred[AppliedResult] = Deferred(lambda _: self.forget(sequence))
        self.listen(request_id, _DeferredListener(result), now=now)
        return result

    def listen(
        self, request_id: RequestId, listener: ProposalListener, *, now: float
    ) -> None:
        """
        Register a waiter; it is told when the request has been applied here.

        :raises Unavailable: too many wait already.
        """
        if len(self._waiters) >= self._pending_max:
            raise Unavailable(
                UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False
            )
        self._waiters[request_id.sequence] = Waiter(listener, now)

    def observe(self, request_id: RequestId, observer: ApplyObserver) -> None:
        """Register an observer, which outlives the waiter of its request."""
        observers = self._observers
        if len(observers) >= OBSERVERS_MAX:
            del observers[next(iter(observers))]
        observers[request_id.sequence] = observer

    def forget(self, sequence: int) -> None:
        """Forget a waiter, if it is still there."""
        self._waiters.pop(sequence, None)

    def peek_batch(self) -> list[bytes]:
        """The oldest requests of the outbox that one message takes, up to 1 MiB but at least one."""
        batch: list[bytes] = []
        size = 0
        for _, data in self._outbox.values():
            size += len(data)
            if len(batch) == ENTRIES_MAX or (batch and size > BATCH_BYTES_MAX):
                break
            batch.append(data)
        return batch

    def drop_batch(self, count: int) -> None:
        """Remove the oldest ``count`` requests, which the core has taken."""
        outbox = self._outbox
        if count == len(outbox):
            outbox.clear()
            self._outbox_bytes = 0
            return
        for sequence in list(outbox)[:count]:
            self._remove_from_outbox(sequence)

    def resolve(self, request_id: RequestId, applied: AppliedResult) -> None:
        """Answer the waiter, if the request was ours and was not cancelled."""
        if request_id.member_id == self._member_id:
            if self._observers:
                observer = self._observers.pop(request_id.sequence, None)
                if observer is not None:
                    observer(applied.value)
            waiter = self._waiters.pop(request_id.sequence, None)
            if waiter is not None:
                waiter.listener.applied(applied)

    def reject(self, request_id: RequestId, error: KvdError) -> None:
        """
        Fail the waiter of a request that was not taken and never was in the outbox.
        """
        if request_id.member_id == self._member_id:
            self._observers.pop(request_id.sequence, None)
            waiter = self._waiters.pop(request_id.sequence, None)
            if waiter is not None:
                waiter.listener.failed(error)

    def expire(
        self, *, before: float, reason: Callable[[float], UnavailableReason]
    ) -> None:
        """
        Fail every request that began before ``before``; it may still take effect unless it
        never left the outbox.

        Forwarded and cancelled requests have no waiter here.
        They leave the outbox all the same: a leader may come after hours, and carry them
        out over what was written since.

        :param reason: returns why a request that began at the given time has timed out.
        """
        late = []
        for sequence, waiter in self._waiters.items():
            if waiter.started_at > before:
                break
            late.append(sequence)
        for sequence in late:
            found = self._waiters.pop(sequence, None)
            kept = self._withdraw(sequence)
            if found is not None:
                self.expired += 1
                found.listener.failed(
                    Unavailable(reason(found.started_at), may_take_effect=not kept)
                )
        while self._outbox:
            sequence, (arrived_at, _) = next(iter(self._outbox.items()))
            if arrived_at > before:
                break
            self._withdraw(sequence)

    def _withdraw(self, sequence: int) -> bool:
        """Remove a request before it is sent; false if it has left the outbox."""
        if not self._remove_from_outbox(sequence):
            return False
        self._observers.pop(sequence, None)
        return True

    def stop(self) -> None:
        """Fail all waiting requests, because the member stops."""
        self.expire(before=inf, reason=lambda _: UnavailableReason.STOPPED)
