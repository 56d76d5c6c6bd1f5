"""The gRPC wire format of a call, for both unary and streaming methods."""

from typing import Final

from twisted.logger import Logger

from kvd.frontend.grpc.messages import encode_length_prefix
from kvd.frontend.grpc.metadata import (
    OK_TRAILERS,
    RESPONSE_HEADERS,
    error_trailers,
    trailers_only_error,
)
from kvd.frontend.grpc.requests import MessageParser
from kvd.frontend.v3.calls import Caller, ChunkedMessage, Encoded
from kvd.frontend.v3.life_cycle import ServedMethod, V3Call
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.net.http2 import frames
from kvd.net.http2.stream import Http2Stream, StreamReceiver
from kvd.store.mvcc.rpc_errors import Rejection

_log: Final = Logger(__name__)

COROUTINE_BYTES: Final = 6 << 10
"""The memory of a paused handler, and of the traceback that canceling it leaves."""


class GrpcMethod(StreamReceiver):
    """
    Receives the new HTTP/2 streams that call one method.

    :ivar bytes_max: maximum size of a request.
    """

    def __init__(self, served: ServedMethod, bytes_max: int) -> None:
        self.served: Final = served
        self.parser: Final = MessageParser(served.rpc.method)
        self.bytes_max: Final = bytes_max


class GrpcCall(V3Call):
    """A call on an HTTP/2 stream."""

    __slots__ = ("_headers_sent", "_parser", "_stream")

    def __init__(self, method: GrpcMethod, stream: Http2Stream) -> None:
        # This runs for every request, so it avoids calling cast() and super().
        caller: Caller = stream.headers.context
        V3Call.__init__(self, method.served, caller)
        self._parser: Final = method.parser
        self._stream: Final = stream
        self._headers_sent = False

    def read(self, body: bytes) -> None:
        """Parse a unary request, and call the handler."""
        request, size = self._parser.parse(body), len(body)
        # A small request takes less memory raw. A large one is kept parsed, because its
        # handler may keep that form anyway.
        self.invoke(request, size, body if size <= SMALL_BYTES else request)

    def respond(self, response: Encoded) -> None:
        """Send a unary response, followed by OK trailers."""
        stream = self._stream
        try:
            if isinstance(response, bytes):
                size = len(response)
                if self.succeed(size):
                    data = encode_length_prefix(size) + response
                    stream.layer.send_response(
                        stream, RESPONSE_HEADERS, data, OK_TRAILERS
                    )
            elif self.succeed(response.size):
                self._send_headers()
                self._send_chunks(response, more=True)
                self.write_end(None)
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            self._reset_stream()

    def write_end(self, rejection: Rejection | None) -> None:
        """Send the trailers, or a Trailers-Only response for an early error."""
        stream = self._stream
        try:
            if not self._headers_sent:
                if rejection is not None:
                    stream.layer.send_headers(stream, trailers_only_error(rejection))
                    return
                self._send_headers()
            trailers = OK_TRAILERS if rejection is None else error_trailers(rejection)
            stream.layer.end(stream, trailers.encode_for_stream(stream.id))
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            self._reset_stream()

    def _send_headers(self) -> None:
        self._headers_sent = True
        self._stream.layer.send_headers(self._stream, RESPONSE_HEADERS, more=True)

    def _send_chunks(self, response: ChunkedMessage, *, more: bool) -> None:
        stream, size = self._stream, response.size
        stream.layer.send(stream, encode_length_prefix(size), more=True)
        stream.layer.send_chunks(
            stream, iter(response.chunks), size, response.held_bytes, more=more
        )

    def _reset_stream(self) -> None:
        _log.failure("internal error after sending a gRPC response")
        if self._stream.id in self._stream.layer.streams:
            try:
                self._stream.layer.reset(self._stream, frames.INTERNAL_ERROR)
            except Exception:  # noqa: BLE001 -- a bug must not stop the member
                _log.failure("internal error while resetting a gRPC stream")
