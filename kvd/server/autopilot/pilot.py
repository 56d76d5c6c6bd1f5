"""Autopilot's periodic work in a running member."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import attrs
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.errors import Quarantined, ReconfigurationRejected, Unavailable
from kvd.server.autopilot.policy import ABSENT_ELECTIONS, Policy, describe, voters_min
from kvd.server.autopilot.survey import Report, Survey, Surveyor
from kvd.server.components import Components
from kvd.store.membership.codec import encode_publish_request
from kvd.store.membership.feature_level import AUTOPILOT
from kvd.store.membership.members import MemberRecord

HANDOVER_ELECTIONS: Final = 4
"""How many election timeouts a stopping voter waits to be demoted to a learner."""


@attrs.define(kw_only=True, eq=False)
class Pilot:
    """
    Changes the membership while this member leads, and detects its own removal.

    :param record: this member's attributes, as configured.
    :param wait: logs why autopilot cannot act.
    :ivar is_removed: True once the Raft node believes that this member was removed.
    """

    _log = Logger()

    _parts: Components
    _record: MemberRecord
    _surveyor: Surveyor
    _wait: Callable[[str], None]
    is_removed: bool = attrs.field(default=False, init=False)
    _is_stopping: bool = attrs.field(default=False, init=False)
    _applicants: Sequence[MemberRecord] = attrs.field(default=(), init=False)
    # Maps each unresponsive member's ID to the time at which this leader first found it
    # unresponsive in the current term.
    _silent_since: dict[int, float] = attrs.field(factory=dict, init=False)
    _term: int = attrs.field(default=0, init=False)
    _leaderless_since: float | None = attrs.field(default=None, init=False)

    def report(self, caller_id: int) -> Report:
        """Return this member's status report for the requesting peer ``caller_id``."""
        parts = self._parts
        return Report(
            record=self._record,
            cluster_id=parts.identity.cluster_id,
            has_data=True,
            initial_members=parts.directory.initial_members,
            members=tuple(
                attrs.evolve(record, directory_id=0)
                for record in parts.cluster.members()
            ),
            is_leader=self._is_leader and parts.raft.is_established,
            has_removed_caller=caller_id in parts.cluster.removed,
        )

    @property
    def _is_leader(self) -> bool:
        """True if this member leads, and has applied all entries of earlier terms."""
        node = self._parts.node
        return node.is_leader and node.applied_term == node.term

    # -- Surveys -----------------------------------------------------------------------

    async def survey(self) -> None:
        """
        Query the status of other processes, as far as this member's role requires.

        A leader looks for processes that want to join. A member without a leader looks
        for one, to find out whether it has been removed.

        :raises Quarantined: this member was removed, and must restart to join again.
        """
        parts = self._parts
        survey = (
            await self._surveyor.survey_callers() if self._is_leader else Survey(())
        )
        self._applicants = [
            report.record
            for report in survey.reports
            if report.applies_to == parts.identity.cluster_id
        ]
        now = parts.environment.reactor.seconds()
        if parts.node.leader_id and not self.is_removed:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since > parts.settings.election_timeout_seconds:
            await self._look_for_leader(now - self._leaderless_since)

    async def _look_for_leader(self, leaderless_seconds: float) -> None:
        parts = self._parts
        # After force-new-cluster, a leader may claim to have removed members that still
        # have a quorum among themselves. Give them time to elect their own leader
        # before believing that claim.
        patience = ABSENT_ELECTIONS * parts.settings.election_timeout_seconds
        for report in (await self._surveyor.survey_all()).reports:
            is_leaderless = leaderless_seconds > patience and not parts.node.leader_id
            if not report.is_leader:
                continue
            if report.cluster_id != parts.identity.cluster_id:
                self._wait(
                    f"this member's data belongs to cluster "
                    f"{parts.identity.cluster_id:x}, but {report.record.name} leads "
                    f"cluster {report.cluster_id:x} (docs/recovery.rst, Split brain)"
                )
            elif report.has_removed_caller and (self.is_removed or is_leaderless):
                # Discard this member's data only if a leader confirms that the member
                # was removed from the cluster (safety rule 6).
                why = "this member was removed from the cluster"
                await parts.storage.quarantine(why)
                raise Quarantined(why)

    # -- Membership changes ------------------------------------------------------------

    def _policy(self) -> Policy | None:
        """
        Return the membership policy for the current state, or None if not leading.
        """
        parts = self._parts
        own = parts.cluster.member(self._record.member_id)
        if not self._is_leader or own is None or own.learner or not own.cluster_size:
            return None
        now = parts.environment.reactor.seconds()
        # Forget unresponsive members from earlier terms, because this member expects
        # responses only while it is the leader.
        before = self._silent_since if self._term == parts.node.term else {}
        self._term = parts.node.term
        self._silent_since = {
            peer.member_id: before.get(peer.member_id, now)
            for peer in parts.raft.status().progress
            if not peer.recently_active and peer.member_id != own.member_id
        }
        return Policy(
            members=parts.cluster.members(),
            silent_seconds={id_: now - at for id_, at in self._silent_since.items()},
            election_seconds=parts.settings.election_timeout_seconds,
            dead_seconds=parts.config.dead_member_timeout / 1000,
        )

    def wants_voter(self, learner: MemberRecord) -> bool:
        """Return whether the node should promote a learner that has caught up."""
        if self._parts.cluster.feature_level < AUTOPILOT:
            return True
        policy = self._policy()
        return policy is not None and policy.wants_voter(learner)

    async def manage_membership(self) -> None:
        """Publish this member's attributes, and make at most one membership change."""
        # Ignore a failed membership change. The next call decides again, from the
        # cluster's state at that time.
        with suppress(Unavailable, ReconfigurationRejected):
            await self._publish_attributes()
            await self._change_membership()

    async def _publish_attributes(self) -> None:
        node, cluster, record = self._parts.node, self._parts.cluster, self._record
        own = cluster.member(record.member_id)
        if own is None or not node.leader_id:
            return
        if cluster.feature_level < AUTOPILOT:
            if self._is_leader and cluster.supported_feature_level < AUTOPILOT:
                self._wait(f"some members do not support feature level {AUTOPILOT}")
        elif (
            own.cluster_size != record.cluster_size
            or own.is_stopping != self._is_stopping
        ):
            request = encode_publish_request(
                record.member_id,
                record.name,
                self._parts.settings.client_urls,
                record.directory_id,
                record.feature_level,
                cluster_size=record.cluster_size,
                is_stopping=self._is_stopping,
            )
            await node.propose("cluster", request)

    async def _change_membership(self) -> None:
        cluster, policy = self._parts.cluster, self._policy()
        if policy is None:
            return
        applicants = []
        for record in self._applicants:
            if record.feature_level < cluster.feature_level:
                self._wait(f"{describe(record)} needs a newer kvd to join")
            elif not (
                cluster.member(record.member_id) or record.member_id in cluster.removed
            ):
                applicants.append(record)
        for decision in policy.decisions(applicants):
            if decision.change is not None:
                await self._parts.node.reconfigure(decision.change)
                self._log.info("autopilot: {reason}", reason=decision.reason)
                return
            self._wait(decision.reason)

    async def wait_for_demotion(self) -> None:
        """
        Before a shutdown, wait to be demoted to a learner if enough voters remain.
        """
        parts = self._parts
        clock, settings = parts.environment.reactor, parts.settings
        deadline = (
            clock.seconds() + HANDOVER_ELECTIONS * settings.election_timeout_seconds
        )
        # Even after its demotion, this member's vote may be needed until a majority has
        # stored the fact that the demotion is committed.
        while clock.seconds() < deadline and (
            self._can_be_spared()
            or (self._is_stopping and not parts.raft.is_established)
        ):
            self._is_stopping = True
            await deferLater(clock, settings.tick_seconds)

    def _can_be_spared(self) -> bool:
        members = self._parts.cluster.members()
        voters = {record.member_id for record in members if not record.learner}
        has_standby = any(
            record.learner and not record.stays_learner and not record.is_stopping
            for record in members
        )
        size = max((record.cluster_size for record in members), default=0)
        return (
            size > 0
            and self._record.member_id in voters
            and (has_standby or len(voters) > voters_min(size))
        )
