"""Per-peer traffic counters for metrics."""

import attrs

from kvd.base.histogram import Histogram, exponential_bounds

# Histogram buckets for peer round-trip times, the same as etcd's.
ROUND_TRIP_SECONDS = exponential_bounds(0.0001, 16)


class PeerTrafficCounters:
    """
    Counters for the traffic sent to one peer.

    :ivar sent_bytes: the size of all messages and snapshots, excluding AMP framing.
    :ivar dropped: the number of messages dropped for lack of a connection or queue
        space.
    :ivar disconnections: the number of times that the outbound connection was lost.
    :ivar round_trip_seconds: a histogram of ping round-trip times.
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
    The current connection state and traffic counters of one peer.

    :ivar unsent_bytes: the size of the queued messages.
    :ivar received_bytes: the total number of bytes received from the peer.
    """

    member_id: int
    connected: bool
    unsent_bytes: int
    received_bytes: int
    counts: PeerTrafficCounters
