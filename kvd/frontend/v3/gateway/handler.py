"""
The JSON gateway, which exposes the v3 RPC methods as HTTP endpoints.

It parses a JSON request into the method's protobuf message, calls the same service as
gRPC does, and renders the response as JSON.
"""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from binascii import Error as BadBase64Error
from binascii import a2b_base64
from collections.abc import Generator, Mapping
from functools import partial
from typing import Final, cast

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvd.frontend.heartbeats import Heartbeats, wants_heartbeats
from kvd.frontend.v3.call_counts import CallCounts
from kvd.frontend.v3.calls import (
    READ_ONLY_TRAITS,
    BadBodyError,
    Caller,
    Encoded,
    Rpc,
    Rpcs,
    StreamHandler,
    encoded_size,
    parse_grpc_timeout,
)
from kvd.frontend.v3.gateway.errors import error_response, translate_gateway_failure
from kvd.frontend.v3.gateway.json_body import LONG_BYTES, JsonBody, extract_long_strings
from kvd.frontend.v3.gateway.message_json import (
    rendering_bytes,
    response_json,
    response_json_chunks,
)
from kvd.frontend.v3.gateway.streams import SHORT_BYTES, GatewayStream, MoreInput
from kvd.net.admission.principals import Flow
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.net.admission.timing import RequestTiming
from kvd.net.http import common_responses
from kvd.net.http.chunked_body import TOO_LARGE
from kvd.net.http.exchange import (
    AnyResponse,
    ClientIdentity,
    Request,
    Response,
    StreamedResponse,
)
from kvd.net.http.long_responses import (
    BodyWriter,
    whole_or_incremental_response,
)
from kvd.net.http.port import HttpPort
from kvd.net.http.websocket import WebSocket
from kvd.store.mvcc.rpc_errors import (
    STOPPED,
    Rejection,
    RequestRejected,
    Status,
)
from kvd.store.protobuf.messages import METHODS, Message, Method

PREFIXES: Final = ("/v3/", "/v3beta/", "/v3alpha/")
"""The gateway's path prefixes. Older clients use ``/v3beta/`` and ``/v3alpha/``."""

_HEADERS: Final = common_responses.JSON + (
    b"Grpc-Metadata-Content-Type: application/grpc\r\n"
)
_METADATA: Final = b"grpc-metadata-"
_AUTHORIZATION: Final = b"authorization"
_BEARER: Final = b"Bearer"
_CROSS_ORIGIN: Final = common_responses.plain_error(
    403,
    "Cross-origin WebSockets are not allowed. To allow a site, add its origin to the "
    "cors option.",
)

_WEB_UI_READS: Final = ("kv/range", "watch", "lease/leases", "lease/timetolive")
_METHODS: Final = {
    route: method for method in METHODS.values() for route in method.routes
}


@attrs.define(eq=False)
class Gateway:
    """Handles HTTP requests for the paths that start with one of :data:`PREFIXES`."""

    _rpcs: Rpcs
    _port: HttpPort
    _counts: Mapping[str, CallCounts]
    _heartbeats: Heartbeats

    def body_bytes_max(self, method: str, path: str) -> int:
        """
        Return the maximum request body size for a path, or 0 if it accepts no body.
        """
        rpc_method = _METHODS.get(_strip_prefix(path))
        if method != "POST" or rpc_method is None:
            return 0
        # Streaming requests are small and are parsed one at a time, so use a fixed
        # limit.
        if rpc_method.client_streams:
            return LONG_BYTES
        # Double the limit, because base64 makes keys and values larger in JSON.
        return 2 * self._port.settings.max_request_bytes

    def may_write(self, path: str) -> bool:
        """Return whether the RPC method behind a path may change state."""
        rpc_method = _METHODS.get(_strip_prefix(path))
        return rpc_method is not None and not rpc_method.traits & READ_ONLY_TRAITS

    def handle(self, request: Request) -> AnyResponse | Deferred[AnyResponse]:
        """Handle an HTTP request by calling the corresponding RPC method."""
        method = _METHODS.get(_strip_prefix(request.path))
        if method is None:
            return common_responses.plain_error(404, "Not Found")
        if request.method == "POST":
            return self._dispatch_call(method, request)
        is_upgrade = request.headers.get(b"upgrade").lower() == b"websocket"
        if request.method == "GET" and is_upgrade:
            return self._upgrade_to_websocket(method, request)
        return common_responses.plain_error(405, "Method Not Allowed")

    def _dispatch_call(
        self, method: Method, request: Request, more: MoreInput | None = None
    ) -> AnyResponse | Deferred[AnyResponse]:
        try:
            rpc = self._find_rpc(method)
            caller = Caller(self._client_identity(request), _read_metadata(request))
            seconds = _timeout_seconds(request)
            _check_body_is_intact(request)
            if self._port.is_draining and (
                rpc.open is not None or self._counts[method.path].may_wait_indefinitely
            ):
                # The shutdown would cancel it at once, and clients do not retry that.
                return error_response(STOPPED)
            if rpc.open is None:
                return self._call_unary(rpc, caller, request, seconds)
            return self._open_stream(rpc, caller, request, seconds, more)
        except RequestRejected as error:
            return error_response(error.rejection)

    def _client_identity(self, request: Request) -> ClientIdentity:
        """
        Return the client's identity, by default without its TLS certificate's names.

        As in etcd, a client certificate alone does not authenticate a gateway request.
        A client can request that with an option in its ``Connection`` header. A page
        cannot set that header, so the web UI's reads are recognized by their origin.
        """
        client, headers = request.client, request.headers
        uses_certificate = client.names and (
            headers.requests_certificate_auth()
            or (
                headers.get(b"sec-fetch-site") == b"same-origin"
                and _strip_prefix(request.path) in _WEB_UI_READS
                and self._port.settings.ui != "off"
            )
        )
        names = client.names if uses_certificate else ()
        return ClientIdentity(client.address, names, client.flow)

    def _find_rpc(self, method: Method) -> Rpc:
        rpc = self._rpcs.get(method.path)
        if rpc is None:
            service, _, name = method.path[1:].partition("/")
            text = f"unknown method {name} for service {service}"
            raise RequestRejected(Rejection(Status.UNIMPLEMENTED, text))
        return rpc

    def _upgrade_to_websocket(self, method: Method, request: Request) -> AnyResponse:
        """
        Open a WebSocket, and treat its first message as the request body of the call.
        """
        # Check the origin even for read-only methods, because browsers do not apply
        # CORS to WebSockets.
        block = request.headers
        is_public = "*" in self._port.settings.cors and not self.may_write(request.path)
        if not is_public and self._port.origins.is_cross_origin(
            block.origin, block.host or b"", block.fields
        ):
            return _CROSS_ORIGIN

        def start_call(
            socket: WebSocket, body: bytes
        ) -> AnyResponse | Deferred[AnyResponse]:
            request.body = body
            try:
                return self._dispatch_call(method, request, socket.receive)
            finally:
                request.body = b""

        admission = self._port.admission
        token = _subprotocol_token(request) or block.authorization
        admission.attribute_to_token(admission.scheduler.current_flow, token)
        socket = WebSocket(
            request,
            admission,
            start_call,
            bytes_max=self.body_bytes_max("POST", request.path),
            is_duplex=method.client_streams,
        )
        return socket.handshake(_BEARER if _subprotocol_token(request) else b"")

    # -- Unary calls -------------------------------------------------------------------

    def _call_unary(
        self, rpc: Rpc, caller: Caller, request: Request, seconds: float | None
    ) -> AnyResponse | Deferred[AnyResponse]:
        """Parse a JSON request and invoke its unary RPC."""
        method = rpc.method
        body, request.body = request.body, b""
        scheduler, kind = self._port.scheduler, method.request
        counts, clock = self._counts[method.path], self._port.clock
        counts.started += 1
        timing = RequestTiming(
            scheduler.current_flow, clock.seconds() - scheduler.waited_seconds
        )
        invoke = partial(self._invoke_unary, rpc, caller, timing)
        try:
            checked = rpc.check_credentials(caller, len(body))
            if checked is None and scheduler.has_time_left(len(body)):
                result = invoke(JsonBody(body).next_message(kind) or kind())
            else:
                reading = (checked or succeed(b"")).addCallback(
                    lambda _: scheduler.queue_generator(
                        _parse_json_incrementally(kind, body)
                    )
                )
                result = reading.addCallback(invoke)
        except RequestRejected as error:
            return self._reject_call(counts, timing, Failure(error))
        request.is_open_ended = counts.may_wait_indefinitely
        if seconds is not None:
            self._port.admission.deadlines.add_timeout(result, seconds)
        written: Deferred[AnyResponse] = result.addCallback(
            self._respond, counts, timing
        )
        return written.addErrback(partial(self._reject_call, counts, timing))

    def _invoke_unary(
        self, rpc: Rpc, caller: Caller, timing: RequestTiming, message: Message
    ) -> Deferred[Encoded]:
        counts, scheduler = self._counts[rpc.method.path], self._port.scheduler
        counts.received += 1
        counts.received_bytes += message.ByteSize()
        if not counts.may_wait_indefinitely:
            timing.request = message
        scheduler.timing = timing
        try:
            return rpc.invoke(caller, message)
        finally:
            scheduler.timing = None

    def _respond(
        self, response: Encoded, counts: CallCounts, timing: RequestTiming
    ) -> AnyResponse | Deferred[AnyResponse]:
        def count_success(rendered: AnyResponse) -> AnyResponse:
            counts.sent_bytes += encoded_size(response)
            counts.count_succeeded(timing, self._port.clock.seconds())
            return rendered

        rendered = self._render_response(counts.method, response, timing.flow)
        if isinstance(rendered, Deferred):
            return rendered.addCallback(count_success)
        return count_success(rendered)

    def _reject_call(
        self, counts: CallCounts, timing: RequestTiming, failure: Failure
    ) -> Response:
        rejection = translate_gateway_failure(failure, counts.method.path)
        counts.count_failed(rejection.status)
        counts.record_failure_latency(timing, self._port.clock.seconds())
        return error_response(rejection)

    def _render_response(
        self, method: Method, response: Encoded, flow: Flow
    ) -> AnyResponse | Deferred[AnyResponse]:
        kind, admission = method.response, self._port.admission
        size = encoded_size(response)
        if (
            isinstance(response, bytes)
            and size <= SHORT_BYTES
            and admission.scheduler.has_time_left(size)
        ):
            return Response(200, _HEADERS, response_json(kind, response))
        chunks = response_json_chunks(kind, response)
        if size <= STEP_BYTES:
            return whole_or_incremental_response(admission, 200, _HEADERS, chunks)
        held_bytes = rendering_bytes(response)
        writer = partial(
            BodyWriter, admission, chunks, flow=flow, held_bytes=held_bytes
        )
        return StreamedResponse(200, _HEADERS, writer)

    # -- streams -----------------------------------------------------------------------

    def _open_stream(
        self,
        rpc: Rpc,
        caller: Caller,
        request: Request,
        seconds: float | None,
        more: MoreInput | None,
    ) -> Deferred[AnyResponse]:
        """
        Start a streaming RPC from a JSON request.

        :raises RequestRejected: the first request of the stream cannot be parsed.
        """
        data, method, scheduler = request.body, rpc.method, self._port.scheduler
        # Free the raw body, because the connection keeps the request object until the
        # stream ends.
        request.body = b""
        request.is_open_ended = True
        heartbeats = (
            self._heartbeats if more is None and wants_heartbeats(request) else None
        )
        start = partial(self._start_stream, rpc, caller, heartbeats, seconds, len(data))
        checked = rpc.check_credentials(caller, len(data))

        def parse_and_start(_: object = None) -> Deferred[AnyResponse]:
            if method.client_streams:
                body = JsonBody(data)
                return start(more, body, _read_first_request(body, method))
            start_single = partial(start, None, JsonBody(b""))
            kind = method.request
            if len(data) <= STEP_BYTES:
                return start_single(JsonBody(data).next_message(kind) or kind())
            parsed = scheduler.queue_generator(_parse_json_incrementally(kind, data))
            return parsed.addCallback(start_single)

        started = (
            parse_and_start()
            if checked is None
            else checked.addCallback(parse_and_start)
        )
        return started.addErrback(
            lambda error: error_response(translate_gateway_failure(error, method.path))
        )

    def _start_stream(
        self,
        rpc: Rpc,
        caller: Caller,
        heartbeats: Heartbeats | None,
        seconds: float | None,
        size: int,
        more: MoreInput | None,
        body: JsonBody,
        first: Message | None,
    ) -> Deferred[AnyResponse]:
        method = rpc.method
        stream = GatewayStream(
            self._counts[method.path], _HEADERS, self._port.admission, heartbeats
        )
        stream.more = more
        if seconds is not None:
            self._port.admission.deadlines.add(stream, seconds)
        stream.open(cast(StreamHandler, rpc.open), caller, first, body, size)
        return stream.http_response


def _strip_prefix(path: str) -> str:
    """Return a path without its version prefix, such as ``/v3/``."""
    return path[path.find("/", 1) + 1 :]


def _read_metadata(request: Request) -> dict[str, bytes]:
    """
    Collect a call's gRPC metadata from the HTTP headers.

    :raises RequestRejected: a binary value is not valid base64.
    """
    metadata = {}
    for field, value in request.headers.fields:
        if field == _AUTHORIZATION:
            metadata["authorization"] = value
        elif field.startswith(_METADATA):
            name = field[len(_METADATA) :].decode("latin-1")
            metadata[name] = (
                _decode_binary_header(name, value) if name.endswith("-bin") else value
            )
    if request.method == "GET" and (token := _subprotocol_token(request)):
        metadata["authorization"] = token
    return metadata


def _subprotocol_token(request: Request) -> bytes:
    """
    Return the token in ``Sec-WebSocket-Protocol: Bearer, TOKEN``, or ``b""``.

    That is the only header that a browser lets a WebSocket client set.
    """
    scheme, _, token = request.headers.get(b"sec-websocket-protocol").partition(b",")
    return token.strip() if scheme.strip() == _BEARER else b""


def _decode_binary_header(name: str, value: bytes) -> bytes:
    try:
        return a2b_base64(value + b"=" * (-len(value) % 4), strict_mode=True)
    except BadBase64Error:
        text = f"invalid binary header {name}: illegal base64 data"
        raise RequestRejected(Rejection(Status.INVALID_ARGUMENT, text)) from None


def _timeout_seconds(request: Request) -> float | None:
    """
    Return the timeout that the client requested for a call.

    :raises RequestRejected: the ``grpc-timeout`` header is malformed.
    """
    given = request.headers.get(b"grpc-timeout")
    seconds = parse_grpc_timeout(given)
    if given and seconds is None:
        text = f"invalid grpc-timeout: {given.decode('utf-8', 'replace')}"
        raise RequestRejected(Rejection(Status.INVALID_ARGUMENT, text))
    return seconds


def _check_body_is_intact(request: Request) -> None:
    """
    Check that the HTTP request body was received intact.

    :raises RequestRejected: the request body was too large or malformed.
    """
    problem = request.form_problem
    if problem == TOO_LARGE:
        text = "the request body is too large"
        raise RequestRejected(Rejection(Status.RESOURCE_EXHAUSTED, text))
    if problem:
        raise RequestRejected(Rejection(Status.INVALID_ARGUMENT, problem))


def _read_first_request(body: JsonBody, method: Method) -> Message | None:
    """
    Parse the first request of a stream, or return None if the body is empty.

    :raises RequestRejected: the request is invalid. etcd uses the status UNKNOWN in
        this case.
    """
    try:
        return body.next_message(method.request)
    except BadBodyError as error:
        raise RequestRejected(Rejection(Status.UNKNOWN, str(error))) from None


def _parse_json_incrementally(
    kind: type[Message], data: bytes
) -> Generator[None, None, Message]:
    """
    Parse a JSON request incrementally, yielding to the reactor between steps.

    This is used if the request is large, or if client requests have used up their CPU
    time for this reactor iteration.
    """
    is_long = len(data) > LONG_BYTES
    body = (yield from extract_long_strings(data)) if is_long else JsonBody(data)
    # Only long string values are decoded incrementally. The rest of the body is parsed
    # at once.
    return (yield from body.next_message_incrementally(kind)) or kind()
