"""
Copies the times of elections and membership changes from the leader.

Histories are held in memory, so a rolling restart would otherwise erase these times.
A member that starts also cannot tell for how long the leader that it finds has led.
"""

from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.base.class_logger import ClassLogger
from kvd.base.timers import Timers
from kvd.features.ui.cluster_survey import ClusterSurvey
from kvd.features.ui.member_history import MILESTONES, MemberHistory
from kvd.frontend.admin.member_context import MemberContext

ATTEMPTS_MAX: Final = 10
"""The requests in one term. A leader whose web UI is off declines them all."""


@attrs.define(eq=False, slots=False)
class MilestoneCopier:
    """Adds the leader's milestones to this member's history, once in each term."""

    _log = ClassLogger()

    _member: MemberContext
    _survey: ClusterSurvey
    _history: MemberHistory

    def __attrs_post_init__(self) -> None:
        message = "error while copying the leader's cluster events for the web UI"
        self._on_failure = partial(self._log.failure, message)
        self._timers = Timers(self._member.clock, self._on_failure)
        self._term = 0
        self._attempts_left = 0

    def start(self) -> None:
        """Start looking for a new term once a second."""
        self._timers.every(1.0, self._copy_if_due)

    def stop(self) -> None:
        """Send no more requests."""
        self._timers.stop()

    def _copy_if_due(self) -> None:
        status = self._member.node.status()
        if status.is_leader or not status.leader or self._survey.lock.locked:
            return
        if status.raft.term != self._term:
            self._term, self._attempts_left = status.raft.term, ATTEMPTS_MAX
        if self._attempts_left:
            self._attempts_left -= 1
            copied = Deferred.fromCoroutine(self._copy_from(status.leader))
            copied.addErrback(self._on_failure)

    async def _copy_from(self, leader: int) -> None:
        report = await self._survey.fetch_report(leader)
        if report is None:
            return
        self._attempts_left = 0
        for note in report.notes:
            if note.incident in MILESTONES:
                self._history.record_incident(note)
