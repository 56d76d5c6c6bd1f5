"""
A leader's knowledge of one member, and the pace at which it may send (thesis 10.2.1).

::

                       accepted
        +--> PROBE ---------------> REPLICATE   many messages in flight
        |      |  one message until   |    |
        |      |  it is answered      |    |
        |      |                      |    |
        |      +----------+-----------+    |
        |                 | needs entries  | refused, or
        |                 v that are gone  | unreachable
        |             SNAPSHOT             |
        |                 | sent or failed |
        +-----------------+----------------+
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from kvd.raft import invariants


class ProgressState(Enum):
    """The ways of sending entries to a member."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """
    The progress of one member, the leader itself included.

    :ivar match: highest index that is known to be durable at the member.
    :ivar next: the next index to send.
    :ivar paused: true if PROBE has sent its one message, and waits for the answer.
    :ivar inflight: last index and bytes of each unanswered message, oldest first.
    :ivar sent_commit: the commit index that it was last told.
    :ivar stalled: true if the member has stored nothing new between the last two heartbeat
        ticks; its next heartbeat answer makes us send again.
    :ivar active: true if it was heard from in this election timeout; ``was_active``: in the
        one before.
    :ivar round: the latest heartbeat round that it has answered.
    :ivar settled: the member's disk knows which membership changes up to this index are
        committed.
    :ivar writable: the member has reported that its disk has room, and works.
    """

    __slots__ = (
        "active",
        "inflight",
        "inflight_bytes",
        "match",
        "member_id",
        "next",
        "paused",
        "round",
        "sent_commit",
        "settled",
        "snapshot_index",
        "snapshot_ticks",
        "stalled",
        "state",
        "tick_match",
        "was_active",
        "writable",
    )

    def __init__(self, member_id: int, *, match: int, next_index: int) -> None:
        self.member_id = member_id
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.paused = False
        self.inflight: deque[tuple[int, int]] = deque()
        self.inflight_bytes = 0
        self.sent_commit = 0
        self.snapshot_index = 0
        self.snapshot_ticks = 0
        self.stalled = False
        self.tick_match = -1
        self.active = False
        self.was_active = False
        self.round = 0
        self.settled = 0
        self.writable = False

    @property
    def recently_active(self) -> bool:
        """
        True if the member was heard from within the last one to two election timeouts.
        """
        return self.active or self.was_active

    def _reset_state(self, state: ProgressState) -> None:
        self.state = state
        self.paused = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.snapshot_ticks = 0

    def become_probe(self, *, paused: bool = False) -> None:
        """Find out where the member stands; ``paused``: not before it is heard from."""
        if self.state is ProgressState.SNAPSHOT:
            self.next = max(self.match, self.snapshot_index) + 1
        else:
            self.next = self.match + 1
        self.snapshot_index = 0
        self._reset_state(ProgressState.PROBE)
        self.paused = paused

    def become_replicate(self) -> None:
        """
        Send ahead of the answers, since the member is known to agree up to ``match``.
        """
        self._reset_state(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Send nothing more until the member has the snapshot that it needs."""
        self._reset_state(ProgressState.SNAPSHOT)
        self.snapshot_index = index

    def on_heartbeat_tick(self) -> None:
        """
        Find out if the member has stalled; called at heartbeat ticks, not for the rounds
        that reads start.
        """
        self.stalled = (
            self.match == self.tick_match or self.state is ProgressState.PROBE
        )
        self.tick_match = self.match

    def record_sent(self, index: int, size: int) -> None:
        """
        Count a message with entries up to ``index`` that has gone out in REPLICATE.
        """
        self.next = index + 1
        self.inflight.append((index, size))
        self.inflight_bytes += size

    def record_ack(self, index: int, last: int) -> bool:
        """
        Note that the member has everything up to ``index``; false if that was known.
        """
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]
        if index <= self.match:
            return False
        invariants.check_match_advance(self, index, last)
        self.match = index
        self.next = max(self.next, index + 1)
        return True

    def record_rejection(self, index: int, hint: int) -> bool:
        """
        Note that the member lacks the entry at ``index``; false if that is outdated.

        :param hint: the highest index at which it may agree.
        """
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or self.next - 1 != index:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.paused = False
        return True
