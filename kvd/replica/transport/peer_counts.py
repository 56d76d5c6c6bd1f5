"""Counts of the traffic with each other member, for metrics."""

from __future__ import annotations

import attrs

from kvd.base.histogram import Histogram, exponential_bounds

ROUND_TRIP_SECONDS = exponential_bounds(0.0001, 16)  # etcd's bounds


class PeerCounts:
    """
    Counts of what we send to one member.

    :ivar sent_bytes: size of messages and snapshots, without AMP's own bytes.
    :ivar dropped: number of messages that found no connection or no room.
    :ivar disconnections: number of times that our connection to the member was lost.
    :ivar round_trip_seconds: durations of pings.
    """

    __slots__ = ("disconnections", "dropped", "round_trip_seconds", "sent_bytes")

    def __init__(self) -> None:
        self.sent_bytes = 0
        self.dropped = 0
        self.disconnections = 0
        self.round_trip_seconds = Histogram(ROUND_TRIP_SECONDS)


@attrs.frozen(kw_only=True)
class PeerMetrics:
    """
    The state of one peer at this moment.

    :ivar waiting_bytes: size of the messages that wait to be written.
    :ivar received_bytes: number of all bytes that came from the member.
    """

    member_id: int
    connected: bool
    waiting_bytes: int
    received_bytes: int
    counts: PeerCounts
