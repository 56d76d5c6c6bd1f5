"""
Calls: requests without a connection of our own, from a client in the same process or
through another web server. A port routes and answers them as it does all others.
"""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.net.http import common_responses
from kvd.net.http.chunked_body import TOO_LARGE
from kvd.net.http.common_responses import INTERNAL_ERROR, PLAIN_TEXT
from kvd.net.http.exchange import (
    AnyResponse,
    BodyProducer,
    Client,
    Handler,
    Request,
    Response,
    as_chainable,
)
from kvd.net.http.headers import HeaderBlock, HeaderBlockCache, RequestRejected
from kvd.net.http.request_line import RequestLine, parse_request_line

if TYPE_CHECKING:
    from twisted.web.server import Request as WebRequest

    from kvd.net.http.call_queue import CallQueue
    from kvd.net.http.port import HttpPort

STOPPING = "the member is stopping"
STOPPED = "the member has stopped"


@attrs.frozen(kw_only=True)
class CallRequest:
    """
    The request of a call: a head and a body that need no parsing any more.

    :ivar target: path and query, escaped.
    :ivar fields: header fields, without those that say where a body ends.
    :ivar body: all of it; None if that is more than so many bytes.
    :ivar prefix: part of the path that an outer server has taken off, escaped.
    :ivar is_http10: HTTP/1.0.
    :ivar trusted: true if its ``Host`` is not checked against ``host-whitelist``.
    :ivar web_request: the original request, if a ``twisted.web`` site received it.
    """

    method: bytes
    target: bytes
    fields: Sequence[tuple[bytes, bytes]] = ()
    body: Callable[[int], bytes | None] = lambda _: b""
    client: Client = attrs.field(factory=Client)
    prefix: bytes = b""
    is_http10: bool = False
    trusted: bool = False
    web_request: WebRequest | None = None


class ResponseSink(Protocol):
    """
    Takes the answer to a call: a whole response, or a head, the pieces of its body and
    their end, or a refusal.

    :param cors: CORS headers, which belong to the head.
    """

    def write_response(self, response: Response, cors: bytes) -> None:
        """Take a whole response; nothing follows."""

    def write_headers(self, status: int, headers: bytes, cors: bytes) -> None:
        """Take the head of a response whose body follows at any time."""

    def write_chunk(self, chunk: bytes) -> None:
        """Take the next piece of the body."""

    def finish(self) -> None:
        """Take the end of the body."""

    def refuse(self, reason: str) -> None:
        """Take a refusal: no handler has seen the request, nor will."""

    def abort(self) -> None:
        """Give up a response that stays incomplete, or that never comes."""


class Call:
    """
    One request without a connection, on its way through a port; the outlet of its answer.

    ::

        waiting -> under way -> streaming -> over
           |           |                      ^
           +-----------+----------------------+  answered, refused, aborted or cancelled

    :ivar blocked: the sink takes no more pieces for the moment.
    """

    _log = Logger()

    def __init__(self, request: CallRequest, sink: ResponseSink) -> None:
        self._request = request
        self._sink = sink
        self._owner: CallQueue | HttpPort | None = None
        self._server: HttpPort | None = None
        self._origin = b""
        self._parsed_request: Request | None = None
        self._pending_response: Deferred[AnyResponse] | None = None
        self._stream: BodyProducer | None = None
        self._finished = False
        self.blocked = False

    # -- the client's side ----------------------------------------------------------------

    @property
    def address(self) -> str:
        """The address of the client's host; empty where it has none."""
        return self._request.client.address

    @property
    def has_started(self) -> bool:
        """True if a port has begun to answer the request."""
        return self._server is not None

    def starts_with(self, starts: tuple[bytes, ...]) -> bool:
        """True if the request line would have one of these beginnings."""
        request = self._request
        return (b"%b %b " % (request.method, request.target)).startswith(starts)

    @property
    def is_idle(self) -> bool:
        """True if the answer waits for an event, as that of a watch or a lock."""
        if self._stream is not None:
            return self._stream.is_idle
        return self._parsed_request is not None and self._parsed_request.is_open_ended

    def resume(self) -> None:
        """Go on with the body: the sink takes pieces again."""
        self.blocked = False
        if self._stream is not None:
            self._stream.resume()

    def cancel(self) -> None:
        """End the call because its client has gone; the sink gets nothing more."""
        if not self._finished:
            self._end()

    # -- the side of the port, and of the queue before there is one -----------------------

    def wait(self, owner: CallQueue | HttpPort) -> None:
        """Belong to this queue or port until the call is over."""
        self._owner = owner

    def begin(self, server: HttpPort) -> None:
        """Route the request and answer it; the port is open."""
        if self._finished:
            return
        self._server = server
        try:
            handler, request = self._parse_and_route(server)
            self._parsed_request = request
            self._origin = request.block.origin
            response = as_chainable(handler(request))
        except RequestRejected as rejection:
            response = _rejection_response(rejection)
        except Exception:  # noqa: BLE001 -- our bug: logged, answered, the member lives
            method = self._request.method.decode("latin-1")
            self._log.failure(
                "internal error while handling a {method} request", method=method
            )
            response = INTERNAL_ERROR
        if isinstance(response, Deferred):
            self._pending_response = response
            response.addCallbacks(self._write, self._on_handler_failure)
            response.addErrback(self._on_write_failure)
            return
        try:
            self._write(response)
        except Exception:  # noqa: BLE001 -- others wait to begin after this one
            self._on_write_failure(Failure())

    def refuse(self, reason: str) -> None:
        """End a call that has not begun."""
        if not self._finished:
            self._end()
            self._sink.refuse(reason)

    def drain(self) -> None:
        """Refuse the call if it has not begun; end a stream; let other answers finish."""
        if self._server is None:
            self.refuse(STOPPING)
        elif self._stream is not None:
            self._stream.finish()
        elif self._parsed_request is not None and self._parsed_request.is_open_ended:
            response, self._pending_response = self._pending_response, None
            if response is not None:
                response.cancel()

    # -- the outlet of a stream -----------------------------------------------------------

    def send(self, chunk: bytes) -> None:
        """See ``Outlet.send``."""
        if not self._finished:
            self._sink.write_chunk(chunk)

    def end(self, last: bytes = b"") -> None:
        """See ``Outlet.end``."""
        if self._finished:
            return
        if last:
            self._sink.write_chunk(last)
        self._stream = None
        self._end()
        self._sink.finish()

    def abort(self) -> None:
        """See ``Outlet.abort``; also of a call that takes too long while a port drains."""
        if not self._finished:
            self._end()
            self._sink.abort()

    # -- inside ---------------------------------------------------------------------------

    def _parse_and_route(self, server: HttpPort) -> tuple[Handler, Request]:
        """:raises Refusal: this is no request."""
        call = self._request
        line, block = _parse_head(server, call)
        if call.web_request is None:
            path, handler, limit = server.route(line, block)
        else:
            path, handler, limit = server.route_mounted(line, block, call.web_request)
        request = Request(line.method, path, line.query, block, line.is_http10)
        request.client = call.client
        if block.expects_other:
            return lambda _: common_responses.EXPECTATION_FAILED, request
        if limit:
            body = call.body(limit)
            if body is None:
                request.form_problem = TOO_LARGE
            else:
                request.body = body
        return handler, request

    def _write(self, response: AnyResponse) -> None:
        self._pending_response = None
        server = self._server
        if self._finished or server is None:
            return
        cors = server.framing.cors(self._origin) if response.cors else b""
        if isinstance(response, Response):
            self._end()
            self._sink.write_response(response, cors)
            return
        self._sink.write_headers(response.status, response.headers, cors)
        stream = response.begin(self)
        if self.is_finished():
            stream.stop()
            return
        self._stream = stream
        if server.is_draining:
            stream.finish()

    def is_finished(self) -> bool:
        """True if the sink gets nothing any more; the call may end while it is written to."""
        return self._finished

    def _on_handler_failure(self, failure: Failure) -> None:
        if self._finished and isinstance(failure.value, CancelledError):
            return
        self._log.failure("internal error while handling a request", failure)
        self._write(INTERNAL_ERROR)

    def _on_write_failure(self, failure: Failure) -> None:
        """Abort the call after a bug of ours, or of the sink while it was written to."""
        self._log.failure("internal error after sending a response", failure)
        if not self._finished:
            self._end()
        self._sink.abort()  # also where a response was begun, but not finished

    def _end(self) -> None:
        self._finished = True
        stream, self._stream = self._stream, None
        response, self._pending_response = self._pending_response, None
        if stream is not None:
            stream.stop()
        if response is not None:
            response.cancel()
        if self._owner is not None:
            self._owner.call_ended(self)


def body_bytes_max(server: HttpPort, request: CallRequest) -> int:
    """Bytes of a body that a request's route takes (0: none); its own is not read."""
    try:
        return server.route(*_parse_head(server, request))[2]
    except RequestRejected:
        return 0


def header_lines(headers: bytes) -> list[tuple[bytes, bytes]]:
    """Split the headers of a response into names and values."""
    lines = (line.partition(b": ") for line in headers.split(b"\r\n") if line)
    return [(name, value) for name, _, value in lines]


def _parse_head(
    server: HttpPort, request: CallRequest
) -> tuple[RequestLine, HeaderBlock]:
    """:raises Refusal: this is no request."""
    line = parse_request_line(
        b"%b %b HTTP/1.%d" % (request.method, request.target, not request.is_http10),
        first=False,
    )
    line = line._replace(secure=request.trusted, prefix=request.prefix)
    return line, _parse_header_block(server.blocks, request)


def _parse_header_block(blocks: HeaderBlockCache, request: CallRequest) -> HeaderBlock:
    """:raises Refusal: for header fields that HTTP/1 would not take either."""
    data = b"\r\n".join([b"%b: %b" % field for field in request.fields])
    if not request.is_http10:
        known = blocks.known.get(data) or blocks.lookup_ignoring_credentials(data)
        if known is not None:
            return known
    return blocks.parse(data, request.is_http10)


def _rejection_response(rejection: RequestRejected) -> Response:
    """Make the response that :func:`kvd.net.http.response_framing.encode_rejection` writes."""
    status = int(rejection.status.partition(" ")[0])
    body = rejection.body.encode("ascii")
    return Response(status, PLAIN_TEXT, body, last=True, cors=False)
