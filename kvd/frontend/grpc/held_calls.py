"""Holds the gRPC calls that arrive before the port is open."""

from collections.abc import Callable
from math import inf
from typing import Final, cast

from twisted.internet.interfaces import IReactorTime

from kvd.frontend.grpc.metadata import trailers_only_error
from kvd.frontend.v3.calls import parse_grpc_timeout
from kvd.net.admission.deadlines import Deadlines
from kvd.net.http2 import frames
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver
from kvd.store.mvcc import rpc_errors

# A ``grpc-timeout`` has at most eight digits.
_TIMEOUT_MAX: Final = 99_999_999


class HeldCall(StreamReceiver):
    """
    Buffers one stream's request. The stream's initial window limits its size.

    The call's deadline runs from its arrival, so that a write is not executed long
    after its client has given up.

    :param route: chooses the real receiver, once the port is open.
    """

    def __init__(
        self,
        route: Callable[[RequestHeaders], StreamReceiver | None],
        clock: IReactorTime,
        deadlines: Deadlines,
    ) -> None:
        self._route = route
        self._clock = clock
        self._deadlines = deadlines
        self._stream: Http2Stream | None = None
        self._deadline = inf
        self._body = bytearray()

    def on_open(self, stream: Http2Stream) -> None:
        """Start the call's deadline, if it has one."""
        seconds = parse_grpc_timeout(stream.timeout)
        if seconds is not None:
            self._stream = stream
            self._deadline = self._clock.seconds() + seconds
            self._deadlines.add(self, seconds)

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:  # noqa: ARG002 -- the stream records it
        """Buffer request data, and charge it to the client."""
        self._body += data
        stream.layer.count_stream_memory(stream, len(data))

    def on_deadline_exceeded(self) -> None:
        """End the call without executing it."""
        stream = self._stream
        self._stop_deadline()
        if stream is not None:
            error = trailers_only_error(rpc_errors.DEADLINE_EXCEEDED)
            stream.layer.send_headers(stream, error)

    def drain(self, stream: Http2Stream) -> None:
        """Reject the call as unprocessed, so that the client may retry it elsewhere."""
        stream.layer.reset(stream, frames.REFUSED_STREAM)

    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Forget the call, because the stream was reset or lost."""
        self._stop_deadline()

    def on_port_open(self, stream: Http2Stream) -> None:
        """Start the call with the rest of its timeout."""
        seconds: float = self._deadline - self._clock.seconds()
        if seconds <= 0:
            self.on_deadline_exceeded()
            return
        self._stop_deadline()
        if seconds * 1000 < _TIMEOUT_MAX:
            stream.timeout = f"{int(seconds * 1000) + 1}m".encode()
        body = bytes(self._body)
        stream.layer.count_stream_memory(stream, -len(body))
        stream.receiver = stream.headers.receiver = cast(
            StreamReceiver, self._route(stream.headers)
        )
        stream.receiver.on_open(stream)
        if stream.id in stream.layer.streams and (body or stream.has_ended):
            stream.receiver.on_data(stream, body, stream.has_ended)

    def _stop_deadline(self) -> None:
        self._stream = None
        self._deadlines.remove(self)
