"""
Follows membership changes: connects to new members, and ends this one when it was
removed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from twisted.logger import Logger

from kvd.raft.messages import Role
from kvd.raft.quorum import majority
from kvd.replica.node.context import NodeContext
from kvd.replica.node.raft_traffic import RaftTraffic
from kvd.store.membership.members import MemberRecord

_log: Final = Logger(__name__)
LEADERLESS_TICKS = 100
"""Ticks without a leader before the log says that a majority is missing."""

REPEAT_TICKS = 600
"""Ticks between two such log lines."""

REPORTS_BEFORE_LOG = 5
"""Reports of one member that we were removed before the log says so."""


class MembershipTracker:
    """
    Applies the cluster's list of members to the transport and to this member.

    :param remotes: the other members, for a member that joins: used until its own log names
        it.
    :param departing: returns members whose removal is committed and not applied here yet.
        They are not connected meanwhile: their messages may be of another history, see
        ``force-new-cluster``.
    :param removed: called once, when this member has been removed and its vote is not needed
        any more (``docs/design/raft.rst``, *When a removed member may leave*).
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        remotes: Sequence[MemberRecord],
        departing: Callable[[], frozenset[int]],
        traffic: RaftTraffic,
        removed: Callable[[str], None],
    ) -> None:
        self._member_id = context.settings.member_id
        self._cluster = context.cluster
        self._raft = context.raft
        self._transport = context.transport
        self._remotes = remotes
        self._departing = departing
        self._traffic = traffic
        self._removed = removed
        self._peers: dict[int, tuple[str, ...]] = {}
        self._removed_peers: dict[int, tuple[str, ...]] = {}
        self._was_member = False
        self._reporters: Counter[int] = Counter()
        self._left = False
        self._leaderless_ticks = 0
        self.is_leaving = False

    def sync_members(self) -> None:
        """
        Take over the present list of members.

        A removed member stays a peer until a majority knows of its removal: it may still
        lead and wait for our answers, or has yet to learn of its removal.
        """
        members = self._cluster.members()
        me = self._member_id
        ids = frozenset(record.member_id for record in members)
        self._was_member |= me in ids
        removed = self._cluster.removed
        remotes = [
            remote for remote in self._remotes if remote.member_id not in removed
        ]
        others = members if self._was_member else (*remotes, *members)
        excluded = {me, *self._departing()}
        before, self._peers = (
            self._peers,
            {r.member_id: r.peer_urls for r in others if r.member_id not in excluded},
        )
        self._removed_peers = {
            member_id: urls
            for member_id, urls in (self._removed_peers | before).items()
            if member_id not in self._peers and member_id not in excluded
        }
        self._transport.set_peers(self._removed_peers | self._peers)
        self._traffic.retain_members(ids)
        if me not in ids and (self._was_member or me in removed):
            self._start_leaving()

    def tick(self) -> None:
        """
        Called once a tick: disconnect removed members, and stop if we are removed and
        not needed.
        """
        if self._removed_peers and self._raft.is_established:
            self._removed_peers = {}
            self._transport.set_peers(self._peers)
        if (
            self.is_leaving
            and self._raft.is_established
            and self._raft.role is not Role.LEADER
        ):
            self._leave("the change that removes this member was applied")
        self._leaderless_ticks = 0 if self._raft.leader else self._leaderless_ticks + 1
        if self._leaderless_ticks % REPEAT_TICKS == LEADERLESS_TICKS:
            self._log_missing_majority()

    def _log_missing_majority(self) -> None:
        """
        Log which members are missing for a majority; while one is in touch it will
        elect a leader.
        """
        voters = self._raft.configuration.voters
        missing = voters - self._transport.connected() - {self._member_id}
        needed = majority(len(voters))
        if not voters or self.is_leaving or len(voters) - len(missing) >= needed:
            return
        _log.warn(
            "no quorum: {here} of {voters} voting members are reachable, but {needed} "
            "are needed to elect a leader. Start {missing}. Only if their disks are "
            "permanently lost, restart the most up-to-date member on its own data "
            "directory with --force-new-cluster (docs/recovery.rst, Majority failure)",
            here=len(voters) - len(missing),
            voters=len(voters),
            needed=needed,
            missing=", ".join(
                f"{record.name or f'{record.member_id:x}'} at {record.peer_urls[0]}"
                for record in self._cluster.members()
                if record.member_id in missing
            ),
        )

    def _start_leaving(self) -> None:
        if not self.is_leaving:
            self.is_leaving = True
            _log.warn(
                "this member was removed from the cluster and no longer serves "
                "clients; it will exit once the remaining members ({others}) confirm "
                "that they have a quorum without it",
                others=", ".join(f"{other:x}" for other in sorted(self._peers)),
            )

    def removal_reported(self, member_id: int, reason: str) -> None:
        """
        Handle another member's report that the cluster has removed this one.

        If our own log says so as well, this member stops. Otherwise its log may lag, or
        the other member was started with ``force-new-cluster`` while the cluster goes
        on without it: one report must not stop a member of a majority. So this member
        stops only when the voters that have not reported its removal, itself included,
        are no majority.
        """
        reporters = self._reporters
        reporters[member_id] += 1
        for other in self._transport.connected():
            del reporters[other]
        voters = self._newest_voters()
        others = voters.difference(reporters)
        if self.is_leaving or not voters or len(others) < majority(len(voters)):
            self._leave(reason)
        elif reporters[member_id] == REPORTS_BEFORE_LOG:
            self._log_unconfirmed_removal(member_id, len(others), len(voters))

    def _newest_voters(self) -> frozenset[int]:
        """
        The members that may vote, as far as this one knows; none if it knows no member.

        It counts itself, since it may have been promoted without having heard of it. A log that
        does not name it yet has the voters of an earlier time: what it was told when it joined
        is newer, and the learners of that list may vote by now.
        """
        known = self._raft.configuration.voters
        if self._remotes and not self._was_member:
            known = frozenset(remote.member_id for remote in self._remotes)
        return known and known | {self._member_id}

    def _log_unconfirmed_removal(
        self, member_id: int, others: int, voters: int
    ) -> None:
        if self._raft.leader:
            _log.error(
                "split brain: member {member_id:x} reports that this member was "
                "removed, but this cluster still has a leader. Two clusters share one "
                "ID, which force-new-cluster can cause. Stop {member_id:x}, move its "
                "data directory aside, then remove it from this cluster and add it "
                "again (docs/recovery.rst, Split brain)",
                member_id=member_id,
            )
        else:
            _log.error(
                "member {member_id:x} reports that this member was removed from the "
                "cluster; {others} of {voters} voting members have not confirmed "
                "this, and there is no leader. If the cluster is running without this "
                "member, stop it and move its data directory aside "
                "(docs/recovery.rst, Split brain)",
                member_id=member_id,
                others=others,
                voters=voters,
            )

    def _leave(self, reason: str) -> None:
        if not self._left:
            self._left = True
            _log.critical("removed from the cluster: {reason}", reason=reason)
            self._removed(reason)
