"""Counts a member's Raft traffic, for ``/v2/stats`` and metrics."""

import math
from collections import deque
from collections.abc import Sequence

from kvd.raft.messages import AppendEntries, AppendResponse, Entry, Message


class AppendRate:
    """
    The message and byte rates of the last 200 AppendEntries, as etcd reports them.
    """

    WINDOW = 200
    STALE_SECONDS = 1.0

    def __init__(self) -> None:
        self.count = 0
        self._window: deque[tuple[float, int]] = deque(maxlen=self.WINDOW)

    def record_message(self, *, now: float, size: int) -> None:
        self.count += 1
        self._window.append((now, size))

    def rates(self, *, now: float) -> tuple[float, float]:
        """
        Return AppendEntries messages and bytes per second, or zeros if idle for 1 s.
        """
        window = self._window
        if not window:
            return 0.0, 0.0
        (oldest_at, _), (newest_at, _) = window[0], window[-1]
        seconds = now - oldest_at
        if seconds <= 0 or now - newest_at > self.STALE_SECONDS:
            return 0.0, 0.0
        return len(window) / seconds, sum(size for _, size in window) / seconds


class LatencyStats:
    """Statistics on the time a follower takes to acknowledge AppendEntries, in ms."""

    def __init__(self) -> None:
        self.success = 0
        self.fail = 0
        self.current = 0.0
        self.minimum = 0.0
        self.maximum = 0.0
        self._sum = 0.0
        self._sum_of_squares = 0.0

    def record_success(self, milliseconds: float) -> None:
        self.success += 1
        self.current = milliseconds
        self.minimum = (
            milliseconds if self.success == 1 else min(self.minimum, milliseconds)
        )
        self.maximum = max(self.maximum, milliseconds)
        self._sum += milliseconds
        self._sum_of_squares += milliseconds * milliseconds

    @property
    def average(self) -> float:
        return self._sum / self.success if self.success else 0.0

    @property
    def standard_deviation(self) -> float:
        if not self.success:
            return 0.0
        average = self.average
        variance = self._sum_of_squares / self.success - average * average
        return math.sqrt(max(0.0, variance))


class RaftTraffic:
    """
    Tracks the rates of AppendEntries messages and the latency of each follower.

    Only one message per follower is timed at a time. The next is timed once that one
    has been acknowledged.
    """

    def __init__(self) -> None:
        self.sent_appends = AppendRate()
        self.received_appends = AppendRate()
        self.followers: dict[int, LatencyStats] = {}
        self._measured: dict[int, tuple[int, float]] = {}

    def record_sent(self, messages: Sequence[Message], *, now: float) -> None:
        """
        Count outgoing AppendEntries messages, and note send times to measure latency.
        """
        for message in messages:
            if type(message) is AppendEntries:
                entries = message.entries
                self.sent_appends.record_message(
                    now=now, size=_total_data_bytes(entries)
                )
                if entries and message.to not in self._measured:
                    self._measured[message.to] = (entries[-1].index, now)

    def record_received(self, message: Message, *, now: float) -> None:
        """
        Count an incoming AppendEntries, or record the latency of a follower's response.
        """
        if type(message) is AppendEntries:
            self.received_appends.record_message(
                now=now, size=_total_data_bytes(message.entries)
            )
        elif type(message) is AppendResponse:
            measured = self._measured.get(message.sender)
            if measured is None:
                return
            last_index, sent_at = measured
            if message.rejected or message.index >= last_index:
                del self._measured[message.sender]
                if not message.rejected:
                    self._follower_latency(message.sender).record_success(
                        (now - sent_at) * 1000
                    )

    def record_unreachable(self, member_id: int) -> None:
        """Record that messages to a follower were lost."""
        self._measured.pop(member_id, None)
        self._follower_latency(member_id).fail += 1

    def discard_former_members(self, member_ids: frozenset[int]) -> None:
        """Discard the statistics of members that have left the cluster."""
        for gone in [m for m in self.followers if m not in member_ids]:
            del self.followers[gone]
            self._measured.pop(gone, None)

    def _follower_latency(self, member_id: int) -> LatencyStats:
        return self.followers.setdefault(member_id, LatencyStats())


def _total_data_bytes(entries: tuple[Entry, ...]) -> int:
    return sum(len(entry.data) for entry in entries)
