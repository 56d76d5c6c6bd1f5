"""Explains why a request timed out, as far as this member can tell."""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from kvd.errors import UnavailableReason
from kvd.replica.node.context import NodeContext


class TimeoutReasons:
    """
    Remembers for how long each member has been connected and the leader has led.

    :ivar leader_since: clock time at which the last leader was first seen.
    :ivar leaders_seen: number of times that a leader was seen; the same one may count again.
    """

    def __init__(self, context: NodeContext) -> None:
        self._raft = context.raft
        self._election_seconds = context.settings.election_seconds
        self._request_seconds = context.settings.request_timeout_seconds
        self._observed_at = inf
        self._stale_until = -inf
        self._connected_since: dict[int, float] = {}
        self.leader_since = 0.0
        self.leaders_seen = 0

    def leader_seen(self, *, now: float) -> None:
        """Note a new leader."""
        self.leader_since = now
        self.leaders_seen += 1

    def observe(self, connected: Collection[int], *, now: float) -> None:
        """Called once a tick with the connected members."""
        self.is_stale(now=now)
        self._observed_at = now
        before = self._connected_since
        self._connected_since = {
            member: before.get(member, now) for member in connected
        }

    def is_stale(self, *, now: float) -> bool:
        """
        True if a request that is read now may be older than any client waits.

        That is so for a moment after the process stood still for that long (SIGSTOP, a
        suspended machine): requests have waited in its sockets, and their clients know by now, or
        assume, that the outcome is unknown.
        """
        if now - self._observed_at > self._request_seconds:
            self._stale_until = now + self._election_seconds
        return now < self._stale_until

    def reason_for(self, started_at: float) -> UnavailableReason:
        """
        Find the reason, one of etcd's three, for a request that began at ``started_at``.
        """
        me, leader = self._raft.member_id, self._raft.leader
        lost = self.leader_since - 2 * self._election_seconds
        if lost < started_at < self.leader_since:
            return UnavailableReason.LEADER_FAILURE
        if leader == me:
            voters = self._raft.status().configuration.voters
            reachable = sum(
                1
                for voter in voters
                if voter == me or self._was_connected_at(voter, started_at)
            )
            if reachable <= len(voters) // 2:
                return UnavailableReason.CONNECTION_LOST
        elif leader and not self._was_connected_at(leader, started_at):
            return UnavailableReason.CONNECTION_LOST
        return UnavailableReason.TIMED_OUT

    def _was_connected_at(self, member_id: int, started_at: float) -> bool:
        since = self._connected_since.get(member_id)
        return since is not None and since <= started_at
