"""Explains why a request timed out, as far as this member can tell."""

from collections.abc import Collection
from math import inf

from kvd.errors import UnavailableReason
from kvd.replica.node.context import NodeContext


class TimeoutReasons:
    """
    Tracks leader changes and peer connections to explain request timeouts.

    :ivar leader_since: the reactor time at which the latest leader was first seen.
    :ivar leaders_seen: the number of leader changes, including re-elections.
    """

    def __init__(self, context: NodeContext) -> None:
        self._raft = context.raft
        self._election_seconds = context.settings.election_timeout_seconds
        self._request_seconds = context.settings.request_timeout_seconds
        self._observed_at = inf
        self._stale_until = -inf
        self._connected_since: dict[int, float] = {}
        self.leader_since = 0.0
        self.leaders_seen = 0

    def record_leader_change(self, *, now: float) -> None:
        """Record the time of a leader change."""
        self.leader_since = now
        self.leaders_seen += 1

    def record_connected_peers(self, connected: Collection[int], *, now: float) -> None:
        """Record which peers are connected. Called on every tick."""
        self.was_process_just_paused(now=now)
        self._observed_at = now
        before = self._connected_since
        self._connected_since = {
            member: before.get(member, now) for member in connected
        }

    def was_process_just_paused(self, *, now: float) -> bool:
        """
        Return whether this process has just resumed from a long pause.

        This is true for one election timeout after a pause (SIGSTOP or a suspended
        machine) that was longer than the request timeout. Requests read in that period
        have been waiting in the sockets and are rejected, because applying them could
        overwrite newer writes.
        """
        if now - self._observed_at > self._request_seconds:
            self._stale_until = now + self._election_seconds
        return now < self._stale_until

    def reason_for(self, started_at: float) -> UnavailableReason:
        """
        Return why a request made at ``started_at`` timed out, in etcd's three
        categories.

        They are a leader failure, a lost connection, and a plain timeout.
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
                if voter == me or self._was_peer_connected_at(voter, started_at)
            )
            if reachable <= len(voters) // 2:
                return UnavailableReason.CONNECTION_LOST
        elif leader and not self._was_peer_connected_at(leader, started_at):
            return UnavailableReason.CONNECTION_LOST
        return UnavailableReason.TIMED_OUT

    def _was_peer_connected_at(self, member_id: int, started_at: float) -> bool:
        since = self._connected_since.get(member_id)
        return since is not None and since <= started_at
