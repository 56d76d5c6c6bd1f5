"""Limits how long expensive Raft entries can delay other clients' writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred

from kvd.net.admission.principals import Flow, Principal
from kvd.net.admission.scheduler import Scheduler

LOG_SECONDS: Final = 0.01
"""Maximum total expected apply time of the unapplied expensive Raft entries."""

_ENTRIES_MAX: Final = 16
# A client's estimated apply time is multiplied by this factor after each of its Raft
# entries, so that old measurements fade.
_DECAY: Final = 0.9


class LogBudget:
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
        # Maps the permit (ticket) of each expensive Raft entry in flight to the entry's
        # expected apply time.
        self._admitted: dict[LogTicket, float] = {}
        self._waiting: dict[Principal, dict[LogTicket, None]] = {}

    def acquire(self, least_seconds: float) -> Deferred[LogTicket]:
        """
        Wait until the current connection may propose an expensive Raft entry.

        :param least_seconds: a lower bound for the entry's apply time, if one is known.
        :returns: a Deferred that fires with a ticket, which must be released when the
            entry has been applied or has failed. Canceling the Deferred leaves the
            queue.
        """
        flow = self.scheduler.flow
        ticket = LogTicket(self, flow, max(least_seconds, LOG_SECONDS / _ENTRIES_MAX))
        if not self._waiting and self._try_admit_ticket(ticket):
            ticket.notify()
        else:
            self._waiting.setdefault(ticket.principal, {})[ticket] = None
            self._report(ticket.principal, "throttled")
        return ticket.admitted

    def release(self, ticket: LogTicket) -> None:
        """
        Stop counting a Raft entry's apply time, and admit waiting entries that fit.
        """
        self._admitted.pop(ticket, None)
        self._dequeue_ticket(ticket)
        while self._waiting:
            principal = next(iter(self._waiting))
            ticket = next(iter(self._waiting[principal]))
            if not self._try_admit_ticket(ticket):
                return
            self._waiting[principal] = self._waiting.pop(principal)
            self._dequeue_ticket(ticket)
            # Wake the admitted request from the background task queue. Its own
            # connection's queue may be long, and other clients' expensive entries would
            # have to wait meanwhile.
            self.scheduler.later(ticket.notify, self.scheduler.background)

    def _try_admit_ticket(self, ticket: LogTicket) -> bool:
        seconds = max(ticket.least_seconds, ticket.principal.entry_seconds)
        if self._admitted and sum(self._admitted.values()) + seconds > LOG_SECONDS:
            return False
        self._admitted[ticket] = seconds
        return True

    def _dequeue_ticket(self, ticket: LogTicket) -> None:
        tickets = self._waiting.get(ticket.principal)
        if tickets is not None:
            tickets.pop(ticket, None)
            if not tickets:
                del self._waiting[ticket.principal]


class LogTicket:
    """A permit to propose one Raft entry that may be slow to apply."""

    def __init__(self, budget: LogBudget, flow: Flow, least_seconds: float) -> None:
        self._budget: Final = budget
        self.flow: Final = flow
        self.principal: Final = flow.principal
        self.least_seconds: Final = least_seconds
        self.admitted: Final[Deferred[LogTicket]] = Deferred(self._on_cancel)

    def _on_cancel(self, _: Deferred[LogTicket]) -> None:
        self._budget.release(self)

    def notify(self) -> None:
        """
        Tell the waiting request that it may propose its Raft entry, unless canceled.
        """
        if not self.admitted.called:
            scheduler = self._budget.scheduler
            previous = scheduler.switch(self.flow)
            self.admitted.callback(self)
            scheduler.switch(previous)

    def release(self) -> None:
        """Record how long the Raft entry took to apply, and admit waiting entries."""
        principal = self.principal
        principal.entry_seconds = max(
            self.flow.apply_seconds, principal.entry_seconds * _DECAY
        )
        self._budget.release(self)
