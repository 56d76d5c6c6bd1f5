"""
Per-method gRPC call counters. They are plain integers, since every call updates them.
"""

from __future__ import annotations

from typing import Final

from kvd.base.histogram import Histogram, exponential_bounds
from kvd.store.mvcc.messages import Method

_DURATION_BUCKETS: Final = exponential_bounds(0.0005, 15)


class CallCounts:
    """
    Counts the calls of one gRPC method, including unary calls through the JSON gateway.

    :ivar started: calls started, including those still in flight.
    :ivar received, sent: request and response messages, also counted in bytes.
    :ivar succeeded: calls that ended with status OK.
    :ivar failed: other finished calls, by status code.
    :ivar durations: the latency in seconds of successful unary calls, from the complete
        request to the response.
    """

    def __init__(self, method: Method) -> None:
        self.method: Final = method
        self.started = 0
        self.received = self.received_bytes = 0
        self.sent = self.sent_bytes = 0
        self.succeeded = 0
        self.failed: dict[int, int] = {}
        self.durations: Final = Histogram(_DURATION_BUCKETS)

    def count_succeeded(self, seconds: float) -> None:
        """Count a unary call that succeeded, and its latency."""
        self.sent += 1
        self.succeeded += 1
        self.durations.observe(seconds)

    def count_failed(self, status: int) -> None:
        """Count a call that failed or was canceled."""
        self.failed[status] = self.failed.get(status, 0) + 1

    @property
    def kind(self) -> str:
        """The method's type, as in the ``grpc_type`` label of etcd's metrics."""
        if self.method.client_streams:
            return "bidi_stream" if self.method.server_streams else "client_stream"
        return "server_stream" if self.method.server_streams else "unary"
