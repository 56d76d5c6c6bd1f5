"""Serves unary gRPC calls, which have one request and one response."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from functools import partial
from typing import Any, Final, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.frontend.grpc.messages import (
    MISSING_REQUEST,
    PREFIX_BYTES,
    TRUNCATED_MESSAGE,
    MessageReader,
    encode_length_prefix,
)
from kvd.frontend.grpc.metadata import (
    OK_TRAILERS,
    RESPONSE_HEADERS,
    trailers_only_error,
)
from kvd.frontend.grpc.requests import MessageParser
from kvd.frontend.v3.call_counts import CallCounts
from kvd.frontend.v3.calls import (
    Caller,
    ChunkedMessage,
    Encoded,
    PendingRpc,
    Rpc,
    UnaryHandler,
    UnaryResult,
    as_value_or_deferred,
    parse_grpc_timeout,
)
from kvd.frontend.v3.failures import translate_failure
from kvd.frontend.v3.long_responses import SHED_ERROR
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.net.admission.scheduler import Scheduler
from kvd.net.admission.timing import RequestTiming
from kvd.net.http.base_port import BasePort
from kvd.net.http2 import frames
from kvd.net.http2.request_bodies import END_STREAM_BYTES
from kvd.net.http2.stream import Http2Stream, StreamReceiver
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

_log: Final = Logger(__name__)

# The part of a stream's usual memory that belongs to its call.
_CALL_BYTES: Final = 2 << 10
# A coroutine that proposes its request also keeps its log entry, parsed and encoded.
_EXTRA_COPIES: Final = 2
# The memory of a paused coroutine, and of the traceback that canceling it leaves.
_COROUTINE_BYTES: Final = 6 << 10


class UnaryMethod(StreamReceiver):
    """
    Handles the HTTP/2 streams that call one unary RPC method.

    :ivar bytes_max: maximum size of a request.
    """

    def __init__(
        self, rpc: Rpc, counts: CallCounts, port: BasePort, bytes_max: int
    ) -> None:
        self._rpc = rpc
        self._handler = cast(UnaryHandler, rpc.unary)
        # Only the KV service is written to keep little memory for a waiting call.
        self._is_coroutine = not counts.method.path.startswith("/etcdserverpb.KV/")
        self._parse = MessageParser(counts.method).parse
        self.bytes_max = bytes_max
        self.deadlines = port.admission.deadlines
        self.seconds = port.clock.seconds
        self.counts = counts

    def on_open(self, stream: Http2Stream) -> None:
        """Count a new call, which takes little memory until its request arrives."""
        self.counts.started += 1
        stream.layer.count_stream_memory(stream, -_CALL_BYTES)

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:
        """Handle request data. A request in a single frame takes a fast path."""
        size = len(data) - PREFIX_BYTES
        if (
            ended
            and size >= 0
            and size <= self.bytes_max
            and data.startswith(encode_length_prefix(size))
        ):
            stream.layer.count_stream_memory(stream, _CALL_BYTES + size)
            self.call(stream, data[PREFIX_BYTES:])
        else:
            stream.layer.count_stream_memory(stream, _CALL_BYTES)
            stream.receiver = _MultiFrameRequest(self, stream)
            stream.receiver.on_data(stream, data, ended)

    # The ``stream`` argument is unused, because this only updates a counter.
    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Count a call that was canceled before its request was complete."""
        self.counts.count_failed(Status.CANCELLED)

    def call(self, stream: Http2Stream, body: bytes) -> None:
        """
        Parse a complete request, call the handler, and arrange to send its response.
        """
        layer, caller = stream.layer, cast(Caller, stream.headers.context)
        layer.flow.requests += 1
        scheduler = layer.scheduler
        # Derive the request's start time from the scheduler, which avoids reading the
        # clock again.
        timing = RequestTiming(layer.flow, scheduler.since - scheduler.waited_seconds)
        try:
            ready: Deferred[Any] | None = self._rpc.check_credentials(caller, len(body))
            if ready is None:
                response = self._invoke_handler(scheduler, timing, caller, body)
            else:
                response = self._invoke_handler_when_ready(
                    ready, scheduler, timing, caller, body
                )
        except RequestRejected as rejected:
            self.counts.record_failure_latency(timing, self.seconds())
            self.reject(stream, rejected.rejection)
            return
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            self.counts.record_failure_latency(timing, self.seconds())
            self.fail(stream, Failure())
            return
        if isinstance(response, (bytes, ChunkedMessage)):
            self.respond(stream, response, timing)
            return
        pending = _PendingCall(self, stream, response, timing)
        stream.receiver = pending
        if self._is_coroutine:
            layer.count_stream_memory(
                stream, _COROUTINE_BYTES + _EXTRA_COPIES * len(body)
            )
        seconds = parse_grpc_timeout(stream.timeout)
        if seconds is not None:
            self.deadlines.add(pending, seconds)
        if isinstance(response, PendingRpc):
            response.listener = pending.on_response, pending.on_failure
        else:
            response.addCallbacks(pending.on_response, pending.on_failure)

    def _invoke_handler(
        self, scheduler: Scheduler, timing: RequestTiming, caller: Caller, body: bytes
    ) -> UnaryResult:
        request = self._parse(body)
        self.counts.received += 1
        self.counts.received_bytes += len(body)
        # Keep the request for the slow-request log, unless the call may wait
        # indefinitely. A small request takes less memory raw. A large one is kept
        # parsed, because its handler may keep that form anyway.
        if not self.counts.may_wait_indefinitely:
            timing.request = body if len(body) <= SMALL_BYTES else request
        scheduler.timing = timing
        try:
            return self._handler(caller, request)
        finally:
            scheduler.timing = None

    def _invoke_handler_when_ready(
        self,
        ready: Deferred[Any],
        scheduler: Scheduler,
        timing: RequestTiming,
        caller: Caller,
        body: bytes,
    ) -> Deferred[Encoded]:
        return ready.addCallback(
            lambda _: as_value_or_deferred(
                self._invoke_handler(scheduler, timing, caller, body)
            )
        )

    def respond(
        self, stream: Http2Stream, response: Encoded, timing: RequestTiming
    ) -> None:
        """Send a call's response, followed by OK trailers."""
        self.counts.count_succeeded(timing, self.seconds())
        layer = stream.layer
        if isinstance(response, bytes):
            size = len(response)
            self.counts.sent_bytes += size
            layer.send_response(
                stream,
                RESPONSE_HEADERS,
                encode_length_prefix(size) + response,
                OK_TRAILERS,
            )
            return
        self.counts.sent_bytes += response.size
        layer.send_headers(stream, RESPONSE_HEADERS, more=True)
        layer.send(stream, encode_length_prefix(response.size), more=True)
        layer.send_chunks(
            stream, iter(response.chunks), response.size, response.held_bytes, more=True
        )
        layer.end(stream, OK_TRAILERS.encode_for_stream(stream.id))

    def reject(self, stream: Http2Stream, rejection: Rejection) -> None:
        """End a call with an error, before any response has been sent."""
        self.counts.count_failed(rejection.status)
        stream.layer.send_headers(stream, trailers_only_error(rejection))

    def fail(self, stream: Http2Stream, failure: Failure) -> None:
        """End a call whose handler failed, with the corresponding gRPC status."""
        activity = f"handling {self.counts.method.path}"
        self.reject(stream, translate_failure(failure, activity))


class _MultiFrameRequest(StreamReceiver):
    """Buffers a unary request that arrives in several frames, or is compressed."""

    def __init__(self, method: UnaryMethod, stream: Http2Stream) -> None:
        self._method = method
        self._reader = MessageReader(method.bytes_max, stream.headers)
        self._body: bytes | None = None

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:
        """Buffer request data, and start the call once the request is complete."""
        reader = self._reader
        reader.feed(data)
        if not reader.missing_bytes and self._must_wait_to_decompress(stream):
            return
        try:
            if self._body is None:
                self._body = reader.next_message()
                reader.discard_consumed()
        except RequestRejected as rejected:
            self._method.reject(stream, rejected.rejection)
            return
        if self._body is not None and reader.unread_bytes:
            self._method.reject(stream, TRUNCATED_MESSAGE)
        elif not ended:
            missing = reader.missing_bytes if self._body is None else 0
            stream.layer.bodies.on_data(
                stream,
                size=len(data),
                buffered=reader.unread_bytes + len(self._body or b""),
                missing=missing + END_STREAM_BYTES,
                decoded=reader.decoded_bytes,
            )
        elif self._body is None:
            self._method.reject(
                stream, TRUNCATED_MESSAGE if reader.unread_bytes else MISSING_REQUEST
            )
        else:
            stream.layer.bodies.on_body_complete(stream, len(self._body))
            self._method.call(stream, self._body)

    def _must_wait_to_decompress(self, stream: Http2Stream) -> bool:
        reader = self._reader
        if not reader.decoded_bytes:
            return False
        memory = stream.request_memory
        if memory is None:
            memory = stream.layer.bodies.reserve_extra_memory(stream, 0)
            stream.request_memory = memory
        memory.resize(max(memory.size, reader.unread_bytes))
        return not memory.request(reader.decoded_bytes, partial(self._resume, stream))

    def _resume(self, stream: Http2Stream) -> None:
        self.on_data(stream, b"", stream.has_ended)

    def time_out(self, stream: Http2Stream) -> None:
        """Reject the call, because its request did not arrive in time."""
        self._method.reject(stream, rpc_errors.DEADLINE_EXCEEDED)

    def cancel_to_free_memory(self, stream: Http2Stream) -> None:
        """Reject the call to free the memory of its incomplete request."""
        self._method.reject(stream, SHED_ERROR)

    def on_close(self, stream: Http2Stream) -> None:
        """Count the call as canceled."""
        self._method.on_close(stream)


class _PendingCall(StreamReceiver):
    """A unary call that is waiting for its handler's response."""

    def __init__(
        self,
        method: UnaryMethod,
        stream: Http2Stream,
        response: Deferred[Encoded] | PendingRpc,
        timing: RequestTiming,
    ) -> None:
        self._timing = timing
        self._method = method
        self._stream = stream
        self._response: Deferred[Encoded] | PendingRpc | None = response

    def on_response(self, response: Encoded) -> None:
        """Send the response."""
        if self._response is not None:
            self._end_call()
            try:
                self._method.respond(self._stream, response, self._timing)
            except Exception:  # noqa: BLE001 -- a bug must not stop the member
                self._reset_stream()

    def on_failure(self, failure: Failure) -> None:
        """Send the handler's failure as a gRPC error."""
        try:
            self._send_error(failure)
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            self._reset_stream()

    def _send_error(self, failure: Failure) -> None:
        if self._response is None:
            if not isinstance(failure.value, CancelledError | RequestRejected):
                _log.failure("internal error after a gRPC call was canceled", failure)
            return
        self._end_failed_call()
        self._method.fail(self._stream, failure)

    def _reset_stream(self) -> None:
        """Reset the stream after an internal error while sending the response."""
        _log.failure("internal error after sending a gRPC response")
        if self._stream.id in self._stream.layer.streams:
            try:
                self._stream.layer.reset(self._stream, frames.INTERNAL_ERROR)
            except Exception:  # noqa: BLE001 -- a bug must not stop the member
                _log.failure("internal error while resetting a gRPC stream")

    @property
    def is_idle(self) -> bool:
        """Whether the method may wait indefinitely, as ``Lock`` does."""
        return self._method.counts.may_wait_indefinitely

    def drain(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Abort a call that may wait indefinitely, because the server is stopping."""
        if self.is_idle:
            self._abort(rpc_errors.STOPPED)

    def cancel_to_free_memory(self, stream: Http2Stream) -> None:
        """Abort the call to free its memory. A write may still take effect."""
        if stream.headers.is_read_only:
            self._abort(SHED_ERROR)
        else:
            super().cancel_to_free_memory(stream)

    def on_deadline_exceeded(self) -> None:
        """Abort the call with ``DEADLINE_EXCEEDED``."""
        self._abort(rpc_errors.DEADLINE_EXCEEDED)

    def _abort(self, rejection: Rejection) -> None:
        response = self._response
        self._end_failed_call()
        self._method.reject(self._stream, rejection)
        if response is not None:
            response.cancel()

    def _end_failed_call(self) -> None:
        if self._response is not None:
            self._method.counts.record_failure_latency(
                self._timing, self._method.seconds()
            )
        self._end_call()

    def _end_call(self) -> None:
        self._response = None
        self._method.deadlines.remove(self)

    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Stop waiting for the response, because the stream was reset or lost."""
        response = self._response
        self._end_failed_call()
        if response is not None:
            self._method.counts.count_failed(Status.CANCELLED)
            response.cancel()
