"""Detects a leader whose disk is persistently much slower than its followers' disks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from kvd.raft.messages import NOBODY, RaftRole
from kvd.replica.node.context import NodeContext
from kvd.replica.node.driver import Driver
from kvd.replica.node.raft_traffic import RaftTraffic

_log: Final = Logger(__name__)

SLOW_ELECTIONS: Final = 0.2
"""
A WAL write counts as slow only if it takes at least this fraction of an election
timeout.
"""

SLOWDOWN_FACTOR: Final = 4
"""
The leader's WAL write counts as slow only if it takes at least this many times as long
as followers take to acknowledge an append.
"""

EVIDENCE_ELECTIONS: Final = 3
"""
The leader transfers leadership once consecutive slow WAL writes add up to this many
election timeouts.
"""

COOLDOWN_ELECTIONS: Final = 60
"""How many election timeouts must pass between leadership transfers for a slow disk."""


class SlowDiskDetector:
    """
    Transfers leadership when the leader's disk is much slower than a quorum's disks.

    The leader applies an entry only once its own copy is durable, so its clients wait
    for its disk even though the followers commit without it.

    A transfer delays writes and extends leases, so it has to be rare. It happens only
    when consecutive slow WAL writes add up to ``EVIDENCE_ELECTIONS`` election timeouts.
    Each counts for at most one timeout, so a single stall is not enough, and one fast
    write resets the total.

    :param transfer: starts a leadership transfer to a member.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        driver: Driver,
        traffic: RaftTraffic,
        transfer: Callable[[int], object],
    ) -> None:
        self._raft = context.raft
        self._clock = context.clock
        self._election_seconds = context.settings.election_timeout_seconds
        self._driver = driver
        self._traffic = traffic
        self._transfer = transfer
        self._saves = 0  # How many WAL writes had completed at the previous tick.
        self._evidence_seconds = 0.0
        self._next_transfer = 0.0

    def tick(self) -> None:
        """
        Check whether the last WAL write was slow; transfer leadership after a series.

        A slow write lasts several ticks, so checking once per tick misses none.
        """
        saves = self._driver.wal_write_count - self._saves
        if not saves:
            return
        self._saves += saves
        seconds = self._driver.last_wal_write_seconds
        is_slow = saves == 1 and seconds >= SLOW_ELECTIONS * self._election_seconds
        target = self._faster_follower(seconds) if is_slow else NOBODY
        if target == NOBODY:
            self._evidence_seconds = 0.0
            return
        self._evidence_seconds += min(seconds, self._election_seconds)
        now = self._clock.seconds()
        if (
            self._evidence_seconds >= EVIDENCE_ELECTIONS * self._election_seconds
            and now >= self._next_transfer
        ):
            self._next_transfer = now + COOLDOWN_ELECTIONS * self._election_seconds
            _log.warn(
                "transferring leadership to member {target:x}: WAL writes take "
                "{milliseconds:.0f} ms here, much longer than on the followers; check "
                "this member's disk",
                target=target,
                milliseconds=seconds * 1000,
            )
            self._transfer(target)

    def _faster_follower(self, save_seconds: float) -> int:
        """
        Return the follower with the lowest append latency, as the leader's successor.

        The result is ``NOBODY`` unless a quorum of followers is much faster than the
        leader's disk. Without such a quorum a transfer would not help, since every
        commit and the election itself would still wait for a slow disk.
        """
        raft = self._raft
        if (
            raft.role is not RaftRole.LEADER
            or raft.is_transferring_leadership
            or raft.is_being_removed
        ):
            return NOBODY
        status = raft.status()
        voters = status.configuration.voters
        fast: list[tuple[float, int]] = []
        for progress in status.progress:
            latency = self._traffic.followers.get(progress.member_id)
            if (
                progress.member_id in voters
                and progress.writable
                and progress.match >= raft.log.stable
                and latency is not None
                and latency.current / 1000 * SLOWDOWN_FACTOR <= save_seconds
            ):
                fast.append((latency.current, progress.member_id))
        if len(fast) <= len(voters) // 2:
            return NOBODY
        _, fastest = min(fast)
        return fastest
