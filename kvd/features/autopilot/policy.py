"""The leader's choice of the next membership change. This module does no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.raft.quorum import majority
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord

REPLACE_ELECTIONS: Final = 2
"""
After a member has been unresponsive for this many election timeouts, a new process with
the same name or peer URL may replace it.
"""

ABSENT_ELECTIONS: Final = 10
"""A member that is unresponsive for this many election timeouts counts as absent."""

VOTERS_MIN: Final = 3
"""The smallest number of voters that tolerates a failure."""


@attrs.frozen
class MembershipDecision:
    """
    Autopilot's next membership change and the reason for it.

    If ``change`` is None, ``reason`` says why the change is not possible yet.
    """

    reason: str
    change: ConfigChange | None = None


def describe_member(record: MemberRecord) -> str:
    """Format a member's name and ID for the server log."""
    return f"{record.name or record.peer_urls[0]} ({record.member_id:x})"


def minimum_voters(cluster_size: int) -> int:
    """Return how many voters must remain when a voter leaves."""
    return min(cluster_size, VOTERS_MIN)


@attrs.frozen(kw_only=True)
class MembershipPolicy:
    """
    Decides on membership changes, given the leader's view of the cluster.

    Only members that have published a ``cluster_size`` run autopilot. No other member
    is demoted, or removed for being dead, because it might not recover by itself.

    :ivar members: the members, including the leader, which must run autopilot.
    :ivar silent_seconds: how long each unresponsive member has been so, by ID.
    :ivar dead_seconds: the silence after which a learner is removed, or 0 for never.
    :ivar differing: the IDs of the members that are running with another history. They
        count as unresponsive, but only an operator may remove them.
    """

    members: Sequence[MemberRecord]
    silent_seconds: Mapping[int, float]
    election_seconds: float
    dead_seconds: float
    differing: frozenset[int] = frozenset()

    @property
    def cluster_size(self) -> int:
        """
        The intended number of voters: the largest ``cluster-size`` of a live member.
        """
        return max(
            record.cluster_size
            for record in self.members
            if not record.is_permanent_learner
            and not self._is_unresponsive(record, ABSENT_ELECTIONS)
        )

    def should_promote(self, learner: MemberRecord) -> bool:
        """Return whether a learner should be promoted once it has caught up."""
        available = sum(
            not (it.is_permanent_learner or self._is_unresponsive(it))
            for it in self.members
        )
        # Two voters are less available than one, so the second waits for a third.
        if len(self._voters) == 1 and available < minimum_voters(self.cluster_size):
            return False
        present = [
            voter
            for voter in self._voters
            if not self._is_stopping_or_unreachable(voter)
        ]
        return len(present) < self.cluster_size and not learner.is_stopping

    def decisions(
        self, applicants: Sequence[MemberRecord]
    ) -> Iterator[MembershipDecision]:
        """
        Yield the desirable membership changes, most urgent first.

        The caller may carry out only one of them, and must then decide again.

        :param applicants: the processes that want to join, and are not members.
        """
        size, voters = self.cluster_size, self._voters
        # Demote the voters with the highest-numbered names first, because a Kubernetes
        # StatefulSet removes those pods first when it scales down.
        managed = sorted(
            (voter for voter in voters if voter.cluster_size),
            key=lambda voter: (len(voter.name), voter.name),
            reverse=True,
        )
        for voter in filter(self._is_stopping_or_unreachable, managed):
            # An absent voter may return, and be needed for a quorum. It keeps its vote
            # unless it is surplus, or has announced that it is leaving.
            if len(voters) > (minimum_voters(size) if voter.is_stopping else size):
                why = "it is leaving" if voter.is_stopping else "it is unreachable"
                yield self._remove_or_demote(ConfigChangeKind.ADD_LEARNER, voter, why)
        for applicant in applicants:
            yield self._decide_join_request(applicant)
        is_steady = len(managed) == len(voters) and not any(
            map(self._is_unresponsive, voters)
        )
        if is_steady and len(voters) > size:
            why = f"cluster-size is {size}"
            yield self._remove_or_demote(ConfigChangeKind.ADD_LEARNER, managed[0], why)
        for record in self.members:
            silent_seconds = self.silent_seconds.get(record.member_id, 0)
            is_dead = 0 < self.dead_seconds <= silent_seconds
            if is_dead and record.learner and record.cluster_size:
                why = "it has been unreachable for dead-member-timeout"
                yield self._remove_or_demote(ConfigChangeKind.REMOVE, record, why)

    def _decide_join_request(self, applicant: MemberRecord) -> MembershipDecision:
        """
        Decide how to admit a process that is asking to join the cluster.

        It is added as a learner, but a member with the same name or peer URL must be
        removed first. A read replica never displaces a voter.
        """
        for record in self.members:
            if record.name == applicant.name or {*record.peer_urls} & {
                *applicant.peer_urls
            }:
                if applicant.is_read_replica and not record.learner:
                    return MembershipDecision(
                        f"the read replica {describe_member(applicant)} cannot replace "
                        f"the voter {describe_member(record)}; give it its own name "
                        "and peer URL"
                    )
                if not self._may_replace(record):
                    return MembershipDecision(
                        f"{describe_member(applicant)} cannot join until "
                        f"{describe_member(record)}, which has the same name or peer "
                        "URL, stops responding"
                    )
                why = f"{describe_member(applicant)} replaces it"
                return self._remove_or_demote(ConfigChangeKind.REMOVE, record, why)
        role = "read replica" if applicant.is_read_replica else "learner"
        return MembershipDecision(
            f"adding {describe_member(applicant)} as a {role}",
            ConfigChange(
                ConfigChangeKind.ADD_LEARNER,
                applicant.member_id,
                encode_record(applicant),
            ),
        )

    def _may_replace(self, record: MemberRecord) -> bool:
        """
        Return whether a member has been unresponsive long enough to be replaced.

        This is autopilot safety rule 4.
        """
        return self._is_unresponsive(record, REPLACE_ELECTIONS)

    def _remove_or_demote(
        self, kind: ConfigChangeKind, record: MemberRecord, why: str
    ) -> MembershipDecision:
        """
        Decide to remove or demote a member, unless the other voters lack a quorum.

        This is autopilot safety rule 5.
        """
        action = "removing" if kind is ConfigChangeKind.REMOVE else "demoting"
        reason = f"{action} {describe_member(record)} because {why}"
        if kind is ConfigChangeKind.REMOVE and record.member_id in self.differing:
            return MembershipDecision(
                f"not removing {describe_member(record)}, which is running with "
                "another history "
                "(docs/operations/disk-snapshots.rst, Disk snapshots)"
            )
        rest = [voter for voter in self._voters if voter is not record]
        if sum(not self._is_unresponsive(voter) for voter in rest) < majority(
            len(rest)
        ):
            return MembershipDecision(
                f"not {reason}: the other voters would have no quorum"
            )
        return MembershipDecision(reason, ConfigChange(kind, record.member_id))

    @property
    def _voters(self) -> list[MemberRecord]:
        return [record for record in self.members if not record.learner]

    def _is_unresponsive(self, record: MemberRecord, elections: int = 0) -> bool:
        seconds = self.silent_seconds.get(record.member_id)
        return seconds is not None and seconds >= elections * self.election_seconds

    def _is_stopping_or_unreachable(self, record: MemberRecord) -> bool:
        return record.is_stopping or self._is_unresponsive(record, ABSENT_ELECTIONS)
