"""Linearizable reads without a log entry (thesis 6.4)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred

from kvd.errors import Unavailable, UnavailableReason


class _PendingRead(NamedTuple):
    result: Deferred[int]
    started_at: float
    needs_apply: bool


class _ReadIndexRound(NamedTuple):
    """Reads that share one context, requested at ``requested_at``."""

    waiters: list[_PendingRead]
    requested_at: float


class LinearizableReads:
    """
    The linearizable reads that wait for a quorum's confirmation, and then until this member
    has applied the confirmed index.

    Reads that arrive in one turn share a context. A context is used once: a retry, and
    a read whose round was dropped, takes a new one, so that a late confirmation of an
    old round never answers for a newer read.

    :param start_round: the core's ``read_index``; False when it knows no leader.
    :ivar expired: number of reads that timed out.
    """

    def __init__(self, read_index: Callable[[int], bool], *, pending_max: int) -> None:
        self._read_index = read_index
        self._pending_max = pending_max
        self._context = 0
        self._count = 0
        self.expired = 0
        self._queued: list[_PendingRead] = []
        self._rounds: dict[int, _ReadIndexRound] = {}
        # Confirmed waiters with their read index: those that wait for it to be applied,
        # and those that do not.
        self._confirmed: deque[tuple[int, _PendingRead]] = deque()
        self._releasable: deque[tuple[int, _PendingRead]] = deque()

    def __len__(self) -> int:
        return self._count

    @property
    def has_queued(self) -> bool:
        return bool(self._queued)

    @property
    def has_confirmed(self) -> bool:
        return bool(self._confirmed or self._releasable)

    def wait(self, *, now: float, needs_apply: bool = True) -> Deferred[int]:
        """
        Queue a read; fires with the applied index once it may be answered.

        :param needs_apply: if false, fire with the read index as soon as a quorum has
            confirmed it, however far this member is from applying it. The member makes
            only a few such requests, so they are exempt from the limit: reads that wait
            for a slow apply must not block lease renewals.
        :raises Unavailable: too many wait already.
        """
        if needs_apply and self._count >= self._pending_max:
            raise Unavailable(
                UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False
            )
        result: Deferred[int] = Deferred()
        self._queued.append(_PendingRead(result, now, needs_apply))
        self._count += 1
        return result

    def start_round(self, *, now: float) -> None:
        """Start a round for all reads that have arrived, if the core can."""
        if not self._queued:
            return
        self._context += 1
        if self._read_index(self._context):
            waiters, self._queued = self._queued, []
            self._rounds[self._context] = _ReadIndexRound(waiters, now)

    def confirm(self, context: int, index: int) -> None:
        """
        Take a quorum's confirmation: its reads are answered as soon as ``index`` is
        applied.
        """
        found = self._rounds.pop(context, None)
        if found is not None:
            for waiter in found.waiters:
                queue = self._confirmed if waiter.needs_apply else self._releasable
                queue.append((index, waiter))

    def drop(self, context: int) -> None:
        """Move the reads of a round that will never be confirmed to a new one."""
        found = self._rounds.pop(context, None)
        if found is not None:
            self._queued.extend(found.waiters)

    def retry(self, *, requested_before: float) -> None:
        """Repeat the rounds that began before ``requested_before`` and have no answer."""
        for context, lost in list(self._rounds.items()):
            if lost.requested_at <= requested_before:
                self.drop(context)

    def release(self, applied_index: int, *, has_time: Callable[[], bool]) -> bool:
        """
        Answer the confirmed reads whose index has been applied, while there is time.

        :returns: whether some of them are left for the next turn.
        """
        while self._releasable:
            index, waiter = self._releasable.popleft()
            self._count -= 1
            if not waiter.result.called:
                waiter.result.callback(index)
        while self._confirmed and self._confirmed[0][0] <= applied_index:
            if not has_time():
                return True
            _, waiter = self._confirmed.popleft()
            self._count -= 1
            if not waiter.result.called:
                waiter.result.callback(applied_index)
        return False

    def expire(
        self, *, before: float, reason: Callable[[float], UnavailableReason]
    ) -> None:
        """Fail every read that began before ``before``, and forget the cancelled ones."""
        late: list[_PendingRead] = []

        def filter_unexpired(waiters: list[_PendingRead]) -> list[_PendingRead]:
            kept = []
            for waiter in waiters:
                if waiter.result.called or waiter.started_at <= before:
                    late.append(waiter)
                else:
                    kept.append(waiter)
            return kept

        self._queued = filter_unexpired(self._queued)
        self._confirmed = deque(
            pair for pair in self._confirmed if filter_unexpired([pair[1]])
        )
        self._releasable = deque(
            pair for pair in self._releasable if filter_unexpired([pair[1]])
        )
        for context, found in list(self._rounds.items()):
            kept = filter_unexpired(found.waiters)
            if kept:
                self._rounds[context] = found._replace(waiters=kept)
            else:
                del self._rounds[context]
        self._count -= len(late)
        for waiter in late:
            if not waiter.result.called:
                self.expired += 1
                waiter.result.errback(
                    Unavailable(reason(waiter.started_at), may_take_effect=False)
                )

    def stop(self) -> None:
        """Fail all reads, because the member stops."""
        self.expire(before=float("inf"), reason=lambda _: UnavailableReason.STOPPED)
