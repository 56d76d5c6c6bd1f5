"""Passes non-gRPC requests on HTTP/2 streams to the port's HTTP routes."""

from typing import TYPE_CHECKING, Final

from kvd.net.admission.control import SHED
from kvd.net.http.calls import Call, CallRequest, body_bytes_max, split_header_lines
from kvd.net.http.common_responses import RETRY_AFTER, plain_error
from kvd.net.http.exchange import ClientIdentity, Response
from kvd.net.http.headers import HOST
from kvd.net.http2 import frames
from kvd.net.http2.frames import HeaderFrame
from kvd.net.http2.header_encoder import encode_header_block
from kvd.net.http2.request_bodies import END_STREAM_BYTES
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver

if TYPE_CHECKING:
    from kvd.net.http.port import HttpPort

# Header fields that are dropped when an HTTP/2 request is converted to HTTP/1 form. The
# Host field is rebuilt from :authority.
_HTTP1_ONLY_FIELDS: Final = frozenset((b"host", b"content-length", b"expect"))
# Connection-specific header fields, which HTTP/2 forbids (RFC 9113 8.2.2).
_CONNECTION_FIELDS: Final = frozenset((b"connection", b"transfer-encoding"))
_EXPECTED: Final = (b"expect", b"100-continue")
_CONTINUE: Final = HeaderFrame(encode_header_block(100, []), ends_stream=False)
_CREDENTIALS: Final = b"authorization"
# The memory of a request that is being served, in addition to that of its stream.
_CALL_BYTES: Final = 6 << 10


class HttpRequests(StreamReceiver):
    """Handles the plain HTTP (non-gRPC) requests of one HTTP/2 connection."""

    def __init__(self, server: HttpPort, client: ClientIdentity) -> None:
        self.server = server
        self.client = client

    def on_open(self, stream: Http2Stream) -> None:
        """Create a separate request handler (stream receiver) for a new stream."""
        stream.receiver = _HttpRequest(stream, self)
        stream.receiver.on_open(stream)


class _HttpRequest(StreamReceiver):
    """
    Collects one stream's request, submits it to ``HttpPort``, and sends the response.
    """

    def __init__(self, stream: Http2Stream, owner: HttpRequests) -> None:
        self._stream = stream
        self._owner = owner
        self._body = bytearray()
        self._body_max = 0
        self._call: Call | None = None
        self._bodiless = stream.headers.method == b"HEAD"

    @property
    def is_idle(self) -> bool:
        """Whether the response is waiting for an event, like a watch."""
        return self._call is not None and self._call.is_idle

    def on_open(self, stream: Http2Stream) -> None:
        """Look up the route's body limit, and send ``100 Continue`` if expected."""
        if not stream.has_ended:
            self._body_max = body_bytes_max(self._owner.server, self._build_request())
            self._reserve_body_memory(0)
            if self._body_max and _EXPECTED in stream.headers.fields:
                stream.layer.send_headers(stream, _CONTINUE)

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:
        """Buffer body data, and submit the request once it is complete or too large."""
        if self._call is not None:
            return
        self._body += data
        if ended or len(self._body) > self._body_max:
            stream.layer.bodies.on_body_complete(stream, len(self._body))
            self._submit_request()
        else:
            self._reserve_body_memory(len(data))

    def _reserve_body_memory(self, size: int) -> None:
        """
        Reserve memory for the rest of the request body, so the client can send it.

        One byte beyond the route's size limit is enough to detect an oversized body.
        """
        stream, buffered = self._stream, len(self._body)
        missing = self._body_max + 1 - buffered
        if stream.left >= 0:
            missing = min(missing, stream.left + END_STREAM_BYTES)
        stream.layer.bodies.on_data(
            stream, size=size, buffered=buffered, missing=missing
        )

    def cancel_to_free_memory(self, stream: Http2Stream) -> None:
        """
        Reject the request with status 429 to free memory, unless it has already
        started.
        """
        if self._call is not None and self._call.has_started:
            super().cancel_to_free_memory(stream)
            return
        self.on_close(stream)
        self.write_response(plain_error(429, SHED, RETRY_AFTER), b"")

    def time_out(self, stream: Http2Stream) -> None:  # noqa: ARG002 -- one stream per receiver
        """Respond with status 408, because the request body is overdue."""
        self.write_response(plain_error(408, "Request Timeout"), b"")

    def drain(self, stream: Http2Stream) -> None:  # noqa: ARG002 -- one stream per receiver
        """End an open-ended request such as a watch, because the server is stopping."""
        if self._call is not None:
            self._call.drain()

    def on_resume(self, stream: Http2Stream) -> None:  # noqa: ARG002 -- one stream per receiver
        """Resume a streamed response, because the client is reading again."""
        if self._call is not None:
            self._call.resume()

    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002 -- one stream per receiver
        """Cancel the call, because the stream was reset or the connection was lost."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()

    def _submit_request(self) -> None:
        self._stream.layer.count_stream_memory(self._stream, _CALL_BYTES)
        self._call = Call(self._build_request(), self)
        self._owner.server.submit(self._call)

    def _build_request(self) -> CallRequest:
        request_headers = self._stream.headers
        return CallRequest(
            method=request_headers.method,
            target=request_headers.path or request_headers.authority,
            fields=_http1_fields(request_headers),
            body=self._take_body,
            client=self._owner.client,
        )

    def _take_body(self, bytes_max: int) -> bytes | None:
        body = self._body.take_bytes()
        return None if len(body) > bytes_max else body

    # -- ResponseSink methods ----------------------------------------------------------

    def write_response(self, response: Response, cors: bytes) -> None:
        """Send a complete response as HEADERS and DATA frames."""
        # The request has finished, so break the reference cycle with its Call.
        self._call = None
        length = b""
        if response.framed:
            length = b"Content-Length: %d\r\n" % len(response.body)
        body = b"" if self._bodiless else response.body
        self._send_headers(
            response.status,
            cors + response.headers + self._owner.server.framing.date_header() + length,
            response.late,
            last=not body,
            more=bool(body),
        )
        if body:
            self._stream.layer.send(self._stream, body, more=True)
            self._stream.layer.end(self._stream)

    def write_headers(self, status: int, headers: bytes, cors: bytes) -> None:
        """Send the HEADERS frame of a streamed response."""
        self._stream.layer.streaming_ids.add(self._stream.id)
        # Free the request body's memory now, because a streamed response such as a
        # watch may never end.
        self._stream.layer.bodies.release(self._stream)
        self._send_headers(
            status, cors + headers + self._owner.server.framing.date_header()
        )

    def write_chunk(self, chunk: bytes) -> None:
        """Send a body chunk, and pause the producer if the stream is blocked."""
        self._stream.layer.send(self._stream, chunk)
        if self._call is not None:
            self._call.is_blocked = self._stream.is_blocked

    def finish(self) -> None:
        """End the stream after its queued data."""
        self._call = None
        self._stream.layer.end(self._stream)

    def reject(self, reason: str) -> None:
        """Respond with status 503 to a request that the port rejected."""
        self.write_response(plain_error(503, reason), b"")

    def abort(self) -> None:
        """Reset the stream with INTERNAL_ERROR."""
        self._stream.layer.reset(self._stream, frames.INTERNAL_ERROR)

    def _send_headers(
        self,
        status: int,
        headers: bytes,
        late: bytes = b"",
        *,
        last: bool = False,
        more: bool = False,
    ) -> None:
        lines = split_header_lines(headers + late)
        fields = [(name.lower(), value) for name, value in lines]
        fields = [
            (name, value) for name, value in fields if name not in _CONNECTION_FIELDS
        ]
        frame = HeaderFrame(encode_header_block(status, fields), ends_stream=last)
        self._stream.layer.send_headers(self._stream, frame, more=more)


def _http1_fields(request_headers: RequestHeaders) -> list[tuple[bytes, bytes]]:
    """
    Convert HTTP/2 request headers to HTTP/1 fields, without the framing fields.

    HTTP/1 requires a well-formed ``Host``. An HTTP/2 request may have no authority (RFC
    9113 8.3.1), as in HAProxy's health checks, and then gets an empty one.
    """
    fields = [
        (
            b"Host",
            request_headers.authority
            if HOST.fullmatch(request_headers.authority)
            else b"",
        )
    ]
    for name, value in request_headers.fields:
        if name == _CREDENTIALS:
            # Capitalize the field name, because the HTTP/1 header cache recognizes
            # credentials only in that spelling, and must not store them.
            fields.append((b"Authorization", value))
        elif name not in _HTTP1_ONLY_FIELDS:
            fields.append((name, value))
    return fields
