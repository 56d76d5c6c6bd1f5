"""Resends writes that were lost on their way to a leader that is still in place."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.raft.messages import ENTRIES_MAX, RaftRole
from kvd.replica.apply.request import REQUEST_ID_END
from kvd.replica.node.context import NodeContext
from kvd.replica.node.driver import Driver
from kvd.replica.node.linearizable_reads import LinearizableReads
from kvd.replica.node.proposals import ProposalTracker
from kvd.store.membership.feature_level import RESENT_PROPOSALS

RESEND_BYTES_MAX: Final = 4 << 20
"""The size at which one check stops resending. It fits in an uncongested send queue."""


class LostForwards:
    """
    Finds forwarded writes that are missing from the Raft log, and sends them again.

    A linearizable read travels behind the forwarded writes. A write that is still not
    in the local log after that read was probably lost. A wrong guess is harmless,
    because the leader ignores duplicates (``docs/design/failover.rst``).
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        driver: Driver,
        proposals: ProposalTracker,
        reads: LinearizableReads,
    ) -> None:
        self._context = context
        self._raft = context.raft
        self._wait_seconds = context.settings.election_timeout_seconds / 2
        self._driver = driver
        self._proposals = proposals
        self._reads = reads
        self._is_checking = False
        self._is_suspicious = False
        self._checked_at = 0.0

    def mark_leader_unreachable(self) -> None:
        """Check at the next tick, because messages to the leader were dropped."""
        self._is_suspicious = True

    def tick(self) -> None:
        """Start a check if a forwarded write is overdue or was probably dropped."""
        raft, now = self._raft, self._context.clock.seconds()
        if self._is_checking:
            return
        is_suspicious, self._is_suspicious = self._is_suspicious, False
        oldest = self._proposals.oldest_retained_arrival(raft.term)
        if (
            oldest is None
            or raft.role is RaftRole.LEADER
            or self._context.cluster.feature_level < RESENT_PROPOSALS
        ):
            return
        if is_suspicious or now - max(oldest, self._checked_at) >= self._wait_seconds:
            with suppress(Unavailable):
                read = self._reads.wait_for_read_index(now=now)
                self._is_checking = True
                sent = self._proposals.retained_sequences()
                read.addBoth(partial(self._on_read_completed, sent))

    def _on_read_completed(self, sent: list[int], result: int | Failure) -> None:
        self._is_checking = False
        self._checked_at = self._context.clock.seconds()
        if not isinstance(result, Failure):
            self._driver.run_guarded(partial(self._resend_missing, sent))

    def _resend_missing(self, sent: list[int]) -> None:
        raft, log = self._raft, self._raft.log
        pending = self._proposals.retained_requests(sent, raft.term)
        if not pending or self._context.transport.is_congested(raft.leader):
            return
        unapplied = log.slice(max(raft.applied_index, log.offset) + 1, log.last)
        appended = {entry.data[:REQUEST_ID_END] for entry in unapplied}
        batch: list[bytes] = []
        size = 0
        for data in pending:
            if data[:REQUEST_ID_END] not in appended:
                size += len(data)
                if len(batch) == ENTRIES_MAX or (batch and size > RESEND_BYTES_MAX):
                    break
                batch.append(data)
        if batch:
            raft.resend(batch)
            self._driver.wake()
