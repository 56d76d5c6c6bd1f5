"""Serves client-streaming, server-streaming and bidirectional gRPC calls."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from functools import partial
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.frontend.grpc.messages import (
    MISSING_REQUEST,
    MULTIPLE_REQUESTS,
    TRUNCATED_MESSAGE,
    MessageReader,
    encode_length_prefix,
)
from kvd.frontend.grpc.metadata import (
    OK_TRAILERS,
    RESPONSE_HEADERS,
    error_trailers,
    trailers_only_error,
)
from kvd.frontend.grpc.requests import MessageParser
from kvd.frontend.v3.call_counts import CallCounts
from kvd.frontend.v3.calls import (
    Caller,
    Encoded,
    RequestStream,
    Rpc,
    StreamHandler,
    parse_grpc_timeout,
)
from kvd.frontend.v3.failures import translate_failure
from kvd.frontend.v3.long_responses import SHED_ERROR, SHED_STREAM_ERROR
from kvd.net.admission.memory_ledger import MemoryReservation
from kvd.net.http.base_port import BasePort
from kvd.net.http2.request_bodies import STREAM_WINDOW_BYTES
from kvd.net.http2.stream import STREAM_BYTES, Http2Stream, StreamReceiver
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status


class StreamingMethod(StreamReceiver):
    """
    Starts a :class:`StreamingCall` for each HTTP/2 stream that calls one RPC method.

    :ivar bytes_max: maximum size of a request.
    :ivar is_client_streaming: whether a call may have several requests instead of
        exactly one.
    """

    def __init__(
        self, rpc: Rpc, counts: CallCounts, port: BasePort, bytes_max: int
    ) -> None:
        self.rpc = rpc
        self.open = cast(StreamHandler, rpc.open)
        self.parse = MessageParser(counts.method).parse
        self.bytes_max = bytes_max
        self.deadlines = port.admission.deadlines
        self.counts = counts
        self.is_client_streaming = counts.method.client_streams

    def on_open(self, stream: Http2Stream) -> None:
        """
        Start a streaming call on a new HTTP/2 stream, and make it the stream's
        receiver.
        """
        if self.rpc.method.path.endswith("/LeaseKeepAlive"):
            stream.layer.renews_leases = True
        call = StreamingCall(self, stream)
        stream.receiver = call
        call.start()


class StreamingCall(StreamReceiver):
    """
    One streaming gRPC call. It delivers requests to a service and sends its responses.

    The two directions progress independently until the call ends::

        requests    reading --> half closed       the client has finished sending
                     |    ^
                     v    |
                    waiting                       for the service or the scheduler

        responses   none --> started --> ended    ends both directions; the service is
                      `-------------------^       stopped, or has ended the call itself
    """

    def __init__(self, method: StreamingMethod, stream: Http2Stream) -> None:
        self._method = method
        self._stream = stream
        self._reader = MessageReader(method.bytes_max, stream.headers)
        self._requests: RequestStream | None = None
        # The memory reserved for a large request that the RPC handler is still using.
        # If the call has only one request, it stays reserved until the call ends.
        self._request_memory: MemoryReservation | None = None
        self._headers_sent = False
        self._has_ended = False
        self._is_waiting = False  # the RPC handler is not ready for another request
        self._is_reading = False
        self._has_request = False  # at least one request has arrived
        self._input_ended = False
        # Whether the RPC handler has been notified that the client finished sending.
        self._is_half_closed = False

    @property
    def is_idle(self) -> bool:
        """Whether the call has no unsent responses and no request in progress."""
        return not (self._stream.unsent_bytes or self._is_waiting)

    def start(self) -> None:
        """Start the call by invoking the RPC method's handler."""
        self._method.counts.started += 1
        headers = self._stream.headers
        seconds = parse_grpc_timeout(self._stream.timeout)
        if seconds is not None:
            self._method.deadlines.add(self, seconds)
        try:
            requests = self._method.open(cast(Caller, headers.context), self)
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            self._fail(Failure())
        else:
            if self._has_ended:
                requests.stop()
            else:
                self._requests = requests

    # -- StreamReceiver ----------------------------------------------------------------

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:
        """Buffer request data, and pass each complete message to the RPC handler."""
        self._reader.feed(data)
        self._input_ended = ended
        self._read_requests()
        if self._reader.unread_bytes and not self._has_ended:
            missing = 0 if self._is_waiting else self._reader.missing_bytes
            stream.layer.bodies.on_data(
                stream,
                size=len(data),
                buffered=self._reader.unread_bytes,
                missing=missing,
            )

    def time_out(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """
        Abort the call if the client has stalled, but not if the RPC handler is slow.
        """
        if not self._is_waiting:
            self.on_deadline_exceeded()

    def cancel_to_free_memory(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Abort the call to free its memory."""
        is_resumable = self._method.is_client_streaming
        self._abort(SHED_STREAM_ERROR if is_resumable else SHED_ERROR)

    def drain(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """
        End the call at shutdown, so that the client fails over to another
        member.
        """
        self._abort(rpc_errors.STOPPED)

    def on_resume(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Tell the RPC handler that the client is reading responses again."""
        if self._requests is not None:
            self._requests.resume()

    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Cancel the call, because its HTTP/2 stream was reset or lost."""
        if not self._has_ended:
            self._has_ended = True
            self._method.counts.count_failed(Status.CANCELLED)
            self._method.deadlines.remove(self)
            self._release_request_memory()
            self._stop_rpc_handler()

    def on_deadline_exceeded(self) -> None:
        """Abort the call with ``DEADLINE_EXCEEDED``."""
        self._abort(rpc_errors.DEADLINE_EXCEEDED)

    def _read_requests(self) -> None:
        """Pass buffered requests to the RPC handler for as long as it accepts them."""
        if self._is_reading or self._is_waiting:
            return
        self._is_reading = True
        try:
            self._deliver_buffered_requests()
        except Exception:  # noqa: BLE001 -- any error fails the call
            self._fail(Failure())
        finally:
            self._is_reading = False
            # Free the read buffer, so that an idle stream does not keep its last
            # request in memory.
            self._reader.discard_consumed()

    def _deliver_buffered_requests(self) -> None:
        reader = self._reader
        stream = self._stream
        scheduler, flow = stream.layer.scheduler, stream.layer.flow
        while self._requests is not None and not self._is_waiting:
            body = reader.next_message()
            if body is None:
                break
            flow.requests += 1
            if self._has_request and not self._method.is_client_streaming:
                raise RequestRejected(MULTIPLE_REQUESTS)
            self._has_request = True
            ready = self._authenticate_and_deliver_request(body)
            if ready is not None:
                self._is_waiting = True
                ready.addCallbacks(self._resume_reading, self._on_failure)
                continue
            if self._method.is_client_streaming:
                self._release_request_memory()
            if not (
                reader.missing_bytes
                or (scheduler.current is flow and scheduler.has_time_left())
            ):
                self._is_waiting = True
                scheduler.queue_task(self._resume_reading, flow)
        if self._requests is None:
            return
        if not reader.unread_bytes:
            stream.layer.bodies.release(stream)
        if not self._input_ended:
            window = stream.receive_window + stream.credit + reader.unread_bytes
            if window < STREAM_WINDOW_BYTES:
                stream.layer.grow_receive_window(stream, STREAM_WINDOW_BYTES - window)
        elif self._is_waiting:
            return
        elif reader.unread_bytes:
            raise RequestRejected(TRUNCATED_MESSAGE)
        elif not (self._has_request or self._method.is_client_streaming):
            raise RequestRejected(MISSING_REQUEST)
        elif not self._is_half_closed:
            self._is_half_closed = True
            self._requests.on_half_close()

    def _authenticate_and_deliver_request(self, body: bytes) -> Deferred[Any] | None:
        """
        Reserve memory for a request, check credentials, and pass it to the RPC handler.
        """
        stream = self._stream
        if len(body) > STREAM_BYTES:
            self._request_memory = stream.layer.bodies.reserve_extra_memory(
                stream, len(body)
            )
        # Skip the credential check if the connection already has an authenticated user,
        # because a stream may outlive its auth token.
        if not stream.layer.flow.user:
            caller = cast(Caller, stream.headers.context)
            checked = self._method.rpc.check_credentials(caller, len(body))
            if checked is not None:
                return checked.addCallback(partial(self._deliver_request, body))
        return self._deliver_request(body)

    def _deliver_request(self, body: bytes, _: object = None) -> Deferred[None] | None:
        requests = self._requests
        if requests is None:
            return None
        request = self._method.parse(body)
        self._method.counts.received += 1
        self._method.counts.received_bytes += len(body)
        return requests.on_request(request)

    def _release_request_memory(self) -> None:
        memory, self._request_memory = self._request_memory, None
        if memory is not None:
            memory.close()

    def _resume_reading(self, _: None = None) -> None:
        self._is_waiting = False
        if self._method.is_client_streaming:
            self._release_request_memory()
        if not self._has_ended:
            self.on_data(self._stream, b"", self._input_ended)

    def _on_failure(self, failure: Failure) -> None:
        if not self._has_ended:
            self._fail(failure)

    def _fail(self, failure: Failure) -> None:
        path = self._method.counts.method.path
        self._abort(translate_failure(failure, f"handling {path}"))

    def _abort(self, rejection: Rejection) -> None:
        self._stop_rpc_handler()
        self.end(rejection)

    def _stop_rpc_handler(self) -> None:
        requests, self._requests = self._requests, None
        if requests is not None:
            requests.stop()

    # -- ResponseOutlet ----------------------------------------------------------------

    @property
    def is_blocked(self) -> bool:
        """
        Whether the RPC handler should wait for the client to read earlier responses.
        """
        return self._stream.is_blocked

    def send(self, response: Encoded) -> None:
        """Send one response message, unless the call has ended."""
        if self._has_ended:
            return
        stream = self._stream
        layer = stream.layer
        self._method.counts.sent += 1
        if not self._headers_sent:
            self._headers_sent = True
            layer.send_headers(stream, RESPONSE_HEADERS, more=True)
        if isinstance(response, bytes):
            size = len(response)
            layer.send(stream, encode_length_prefix(size) + response)
        else:
            size = response.size
            layer.send(stream, encode_length_prefix(size), more=True)
            layer.send_chunks(stream, iter(response.chunks), size, response.held_bytes)
        self._method.counts.sent_bytes += size

    def end(self, rejection: Rejection | None = None) -> None:
        """Finish the call with status OK, or with the given error."""
        if self._has_ended:
            return
        self._has_ended = True
        if rejection is None:
            self._method.counts.succeeded += 1
        else:
            self._method.counts.count_failed(rejection.status)
        self._requests = None
        self._release_request_memory()
        self._method.deadlines.remove(self)
        stream = self._stream
        if not self._headers_sent and rejection is not None:
            stream.layer.send_headers(stream, trailers_only_error(rejection))
            return
        if not self._headers_sent:
            stream.layer.send_headers(stream, RESPONSE_HEADERS, more=True)
        trailers = OK_TRAILERS if rejection is None else error_trailers(rejection)
        stream.layer.end(stream, trailers.encode_for_stream(stream.id))
