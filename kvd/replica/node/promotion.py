"""Promotes learners to voters once they have caught up; done by the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.errors import ReconfigurationRejected, Unavailable
from kvd.raft.messages import NOBODY, ChangeKind, ConfigChange
from kvd.replica.node.context import NodeContext
from kvd.replica.node.interfaces import AppliedResult

_log: Final = Logger(__name__)


class LearnerPromoter:
    """
    Promotes one learner at a time; a refused promotion is tried again after a while.

    A majority may have to wait for a voter that lacks half of the log. So a new member is a
    learner first, and no majority needs it until it has caught up. Members that are to stay
    learners, or may not vote yet (``ClusterMachine.can_vote``), are left alone.

    After a refused attempt there is a pause of an election timeout: as a rule another membership
    change was under way.
    """

    def __init__(
        self,
        context: NodeContext,
        reconfigure: Callable[[ConfigChange], Deferred[AppliedResult]],
    ) -> None:
        self._raft = context.raft
        self._cluster = context.cluster
        self._reconfigure = reconfigure
        self._clock = context.clock
        self._pause_seconds = context.settings.election_seconds
        self._in_flight = False
        self._not_before = 0.0
        # Learners that may vote, each with the commit index at which that was first seen.
        self._published: dict[int, int] = {}

    def tick(self) -> None:
        """
        Called once a tick, on every member; only a leader finds a learner to promote.
        """
        if self._in_flight or self._clock.seconds() < self._not_before:
            return
        # A learner may have lost its disk before it published itself: only an acknowledgement
        # of an entry from then on says what it has since.
        before, commit = self._published, self._raft.commit
        self._published = {
            record.member_id: before.get(record.member_id, commit)
            for record in self._cluster.members()
            if record.learner
            and not record.stays_learner
            and self._cluster.can_vote(record)
        }
        learner = self._raft.promotable(self._published)
        if learner == NOBODY:
            return
        _log.info(
            "learner {learner:x} has caught up; promoting it to a voting member",
            learner=learner,
        )
        self._in_flight = True
        change = ConfigChange(ChangeKind.ADD_VOTER, learner)
        self._reconfigure(change).addCallbacks(
            self._on_promoted, self._on_promotion_failed
        )

    def _on_promoted(self, _: AppliedResult) -> None:
        self._in_flight = False

    def _on_promotion_failed(self, failure: Failure) -> None:
        failure.trap(ReconfigurationRejected, Unavailable)  # type: ignore[no-untyped-call]  # Twisted's
        self._in_flight = False
        self._not_before = self._clock.seconds() + self._pause_seconds
