"""
Per-method gRPC call counters. They are plain integers, since every call updates them.
"""

from functools import partial
from typing import Any, Final

from kvd.base.histogram import Histogram, exponential_bounds
from kvd.net.admission.slow_requests import SlowRequestLog, quote_key
from kvd.net.admission.timing import RequestTiming
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.messages import Method

_DURATION_BUCKETS: Final = exponential_bounds(0.0005, 15)
_NO_KEYS: Final = "no keys"


class CallCounts:
    """
    Counts the calls of one method, whether they use gRPC, JSON or a WebSocket.

    :ivar started: calls started, including those still in flight.
    :ivar received, sent: request and response messages, also counted in protobuf bytes.
    :ivar succeeded: calls that ended with status OK.
    :ivar failed: other finished calls, by status code.
    :ivar durations: the latency in seconds of successful unary calls, from the complete
        request to the response.
    :ivar failed_durations: the same for unary calls that failed or were canceled.
    :ivar may_wait_indefinitely: whether calls may wait indefinitely, and so are never
        slow.
    """

    def __init__(self, method: Method, slow_requests: SlowRequestLog) -> None:
        self.method: Final = method
        self.started = 0
        self.received = self.received_bytes = 0
        self.sent = self.sent_bytes = 0
        self.succeeded = 0
        self.failed: dict[int, int] = {}
        self.durations: Final = Histogram(_DURATION_BUCKETS)
        self.failed_durations: Final = Histogram(_DURATION_BUCKETS)
        self.may_wait_indefinitely: Final = "blocking" in method.traits
        self._slow_requests: Final = slow_requests
        self.slow_seconds: Final = slow_requests.threshold_seconds

    def count_failed(self, status: int) -> None:
        """Count a call that failed or was canceled."""
        self.failed[status] = self.failed.get(status, 0) + 1

    def record_failure_latency(self, timing: RequestTiming, now: float) -> None:
        """Record the latency of a unary call that failed or was canceled."""
        seconds = now - timing.started_at
        self.failed_durations.observe(seconds)
        if seconds >= self.slow_seconds:
            self.log_slow_call(timing, seconds)
        # Drop the reference to the request. A pending Raft proposal may keep the timing
        # object after the call has ended, and would keep the request in memory too.
        timing.request = None

    def log_slow_call(self, timing: RequestTiming, seconds: float) -> None:
        """Log a unary call that took at least ``slow_seconds``."""
        if not self.may_wait_indefinitely:
            keys = partial(_describe_keys, self.method, timing.request)
            self._slow_requests.add(timing, seconds, self.method.path, keys)

    @property
    def in_flight(self) -> int:
        """Number of calls that have started and not ended."""
        return self.started - self.succeeded - sum(self.failed.values())

    @property
    def grpc_type(self) -> str:
        """The kind of RPC (unary or streaming), for the ``grpc_type`` metric label."""
        if self.method.client_streams:
            return "bidi_stream" if self.method.server_streams else "client_stream"
        return "server_stream" if self.method.server_streams else "unary"


def _describe_keys(method: Method, request: object) -> str:
    """
    Describe a KV request's keys for the slow-request log.

    For a transaction, only the first key range is described.
    """
    if request is None or not method.path.startswith("/etcdserverpb.KV/"):
        return _NO_KEYS
    # Typed as Any because the request type depends on the method.
    message: Any = (
        method.request.FromString(request) if isinstance(request, bytes) else request
    )
    if not isinstance(message, pb.TxnRequest):
        return _describe_range(message)
    count = len(message.compare) + len(message.success) + len(message.failure)
    first: object = None
    if message.compare:
        first = message.compare[0]
    elif count:
        operation = (message.success or message.failure)[0]
        first = getattr(operation, operation.WhichOneof("request") or "", None)
    return _describe_range(first) + (f" and {count - 1} more" if count > 1 else "")


def _describe_range(message: object) -> str:
    key, end = getattr(message, "key", b""), getattr(message, "range_end", b"")
    if end:
        return f"[{quote_key(key)}, {quote_key(end)})"
    return quote_key(key) if key else _NO_KEYS
