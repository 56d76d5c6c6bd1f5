"""Counters of client requests: plain numbers, because every request passes them."""

from __future__ import annotations

from kvd.base.histogram import Histogram, exponential_bounds

METHODS = ("GET", "QGET", "HEAD", "PUT", "POST", "DELETE")
"""Methods as etcd's metrics name them; QGET is a GET with ``quorum=true``."""

DURATION_BUCKETS = exponential_bounds(0.0005, 13)  # etcd's bounds


class RequestCounts:
    """
    Counts keys requests that were understood and allowed, and health checks.

    :ivar received: number of requests by method, without watches.
    :ivar failed: number of failed requests by method and status.
    :ivar taken_seconds: durations of successful requests by method, without watches.
    """

    __slots__ = (
        "failed",
        "healthy",
        "received",
        "taken_seconds",
        "unhealthy",
    )

    def __init__(self) -> None:
        self.received = dict.fromkeys(METHODS, 0)
        self.failed: dict[tuple[str, int], int] = {}
        self.taken_seconds = {method: Histogram(DURATION_BUCKETS) for method in METHODS}
        self.healthy = 0
        self.unhealthy = 0

    def count_failed(self, method: str, status: int) -> None:
        """Count a received request that was refused, or got no answer."""
        self.failed[method, status] = self.failed.get((method, status), 0) + 1
