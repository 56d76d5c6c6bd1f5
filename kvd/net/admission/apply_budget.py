"""
Limits how long Raft entries that are slow to apply can delay other clients' writes.
"""

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred

from kvd.net.admission.principals import Flow, Principal
from kvd.net.admission.scheduler import Scheduler

APPLY_BUDGET_SECONDS: Final = 0.01
"""Limit on the total expected apply time of the slow Raft entries in flight."""

# Decay factor for the estimate of how long a client's Raft entries take to apply. It is
# applied after each entry, so that old measurements fade.
_DECAY: Final = 0.9


class ApplyTimeBudget:
    """
    Limits the unapplied Raft entries that may be slow to apply despite a small size.

    Entries are applied in order, so the scheduler cannot run other clients' writes
    ahead of such an entry. Its cost depends on the store's contents and is known only
    after it is applied. It is therefore expected to take as long as the same client's
    recent entries did. Clients take turns, and any entry is admitted if no other
    expensive one is in flight.

    :param report: called with a principal and ``throttled`` when an entry has to wait.
    """

    def __init__(
        self, scheduler: Scheduler, report: Callable[[Principal, str], None]
    ) -> None:
        self.scheduler: Final = scheduler
        self._report: Final = report
        # The expected apply time of each slow Raft entry in flight, keyed by its
        # permit.
        self._admitted: dict[ProposalPermit, float] = {}
        self._waiting: dict[Principal, dict[ProposalPermit, None]] = {}

    def acquire(self, least_seconds: float) -> Deferred[ProposalPermit]:
        """
        Wait until the current connection may propose an expensive Raft entry.

        :param least_seconds: a lower bound for the entry's apply time. It limits the
            entries in flight before any of them has been measured.
        :returns: a Deferred that fires with a permit, which must be released when the
            entry has been applied or has failed. Canceling the Deferred leaves the
            queue.
        """
        permit = ProposalPermit(self, self.scheduler.current_flow, least_seconds)
        if not self._waiting and self._try_grant_permit(permit):
            permit.notify_granted()
        else:
            self._waiting.setdefault(permit.principal, {})[permit] = None
            self._report(permit.principal, "throttled")
        return permit.admitted

    def release(self, permit: ProposalPermit) -> None:
        """
        Stop counting a Raft entry's apply time, and admit waiting entries that fit.
        """
        self._admitted.pop(permit, None)
        self._dequeue_permit(permit)
        while self._waiting:
            principal = next(iter(self._waiting))
            permit = next(iter(self._waiting[principal]))
            if not self._try_grant_permit(permit):
                return
            self._waiting[principal] = self._waiting.pop(principal)
            self._dequeue_permit(permit)
            # Notify the waiting request from a background task. Its own connection may
            # have a long task queue, and the unused permit would block other clients
            # meanwhile.
            self.scheduler.queue_task(permit.notify_granted, self.scheduler.background)

    def _try_grant_permit(self, permit: ProposalPermit) -> bool:
        seconds = max(permit.least_seconds, permit.principal.entry_seconds)
        if (
            self._admitted
            and sum(self._admitted.values()) + seconds > APPLY_BUDGET_SECONDS
        ):
            return False
        self._admitted[permit] = seconds
        return True

    def _dequeue_permit(self, permit: ProposalPermit) -> None:
        permits = self._waiting.get(permit.principal)
        if permits is not None:
            permits.pop(permit, None)
            if not permits:
                del self._waiting[permit.principal]


class ProposalPermit:
    """A permit to propose one Raft entry that may be slow to apply."""

    def __init__(
        self, budget: ApplyTimeBudget, flow: Flow, least_seconds: float
    ) -> None:
        self._budget: Final = budget
        self.flow: Final = flow
        self.principal: Final = flow.principal
        self.least_seconds: Final = least_seconds
        self.admitted: Final[Deferred[ProposalPermit]] = Deferred(self._on_cancel)

    def _on_cancel(self, _: Deferred[ProposalPermit]) -> None:
        self._budget.release(self)

    def notify_granted(self) -> None:
        """Notify the waiting request that it may now submit its proposal to Raft."""
        if not self.admitted.called:
            scheduler = self._budget.scheduler
            previous = scheduler.switch_flow(self.flow)
            self.admitted.callback(self)
            scheduler.switch_flow(previous)

    def release(self) -> None:
        """Record how long the Raft entry took to apply, and admit waiting entries."""
        principal = self.principal
        principal.entry_seconds = max(
            self.flow.apply_seconds, principal.entry_seconds * _DECAY
        )
        self._budget.release(self)
