"""Client request counters, kept as plain integers because they are on the hot path."""

from kvd.base.histogram import Histogram, exponential_bounds

METHODS = ("GET", "QGET", "HEAD", "PUT", "POST", "DELETE")
"""Methods as etcd's metrics name them; QGET is a GET with ``quorum=true``."""

# Request latencies use the same histogram buckets as in etcd.
DURATION_BUCKETS = exponential_bounds(0.0005, 13)


class RequestCounts:
    """
    Counts health checks and valid, authorized v2 key requests.

    :ivar received: the number of requests by method, excluding watches.
    :ivar failed: the number of failed requests by method and status.
    :ivar durations: the latency of successful requests by method, excluding
        watches.
    """

    __slots__ = ("durations", "failed", "healthy", "received", "unhealthy")

    def __init__(self) -> None:
        self.received = dict.fromkeys(METHODS, 0)
        self.failed: dict[tuple[str, int], int] = {}
        self.durations = {method: Histogram(DURATION_BUCKETS) for method in METHODS}
        self.healthy = 0
        self.unhealthy = 0

    def count_failed(self, method: str, status: int) -> None:
        """Count a request that was rejected or timed out."""
        self.failed[method, status] = self.failed.get((method, status), 0) + 1
