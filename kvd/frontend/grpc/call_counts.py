"""Counters of gRPC calls: plain numbers, because every call passes them."""

from __future__ import annotations

from typing import Final

from kvd.store.mvcc.messages import Method


class CallCounts:
    """
    Counts the calls of one method.

    :ivar started: calls that have begun, those under way among them.
    :ivar received: requests; ``sent``: responses; both also in bytes.
    :ivar succeeded: ended with status 0; ``failed``: with others, by status.
    """

    def __init__(self, method: Method) -> None:
        self.method: Final = method
        self.started = 0
        self.received = self.received_bytes = 0
        self.sent = self.sent_bytes = 0
        self.succeeded = 0
        self.failed: dict[int, int] = {}

    def count_failed(self, status: int) -> None:
        """Count a call that has ended with a refusal, or was cancelled."""
        self.failed[status] = self.failed.get(status, 0) + 1

    @property
    def kind(self) -> str:
        """The method's kind, in the words of etcd's metrics."""
        if self.method.client_streams:
            return "bidi_stream" if self.method.server_streams else "client_stream"
        return "server_stream" if self.method.server_streams else "unary"
