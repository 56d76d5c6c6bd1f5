"""Serves unary gRPC calls, which have one request and one response."""

from functools import partial
from typing import Final

from kvd.frontend.grpc.call import COROUTINE_BYTES, GrpcCall, GrpcMethod
from kvd.frontend.grpc.messages import (
    MISSING_REQUEST,
    PREFIX_BYTES,
    TRUNCATED_MESSAGE,
    MessageReader,
    encode_length_prefix,
)
from kvd.frontend.v3.calls import (
    parse_grpc_timeout,
)
from kvd.frontend.v3.life_cycle import ServedMethod
from kvd.frontend.v3.long_responses import SHED_ERROR
from kvd.net.admission.timing import RequestTiming
from kvd.net.http2.request_bodies import END_STREAM_BYTES
from kvd.net.http2.stream import Http2Stream, StreamReceiver
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected

# The part of a stream's usual memory that belongs to its call.
_CALL_BYTES: Final = 2 << 10
# A coroutine that proposes its request also keeps its log entry, parsed and encoded.
_EXTRA_COPIES: Final = 2


class UnaryMethod(GrpcMethod):
    """Starts a call for each HTTP/2 stream, once its request is complete."""

    def __init__(self, served: ServedMethod, bytes_max: int) -> None:
        super().__init__(served, bytes_max)
        # Only the KV service is written to keep little memory for a waiting call.
        self._is_coroutine = not served.rpc.method.path.startswith("/etcdserverpb.KV/")

    def on_open(self, stream: Http2Stream) -> None:
        """Count a new call, which takes little memory until its request arrives."""
        self.served.counts.started += 1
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

    def on_close(self, stream: Http2Stream) -> None:
        """Cancel a call whose request is not complete."""
        GrpcCall(self, stream).cancel()

    def reject(self, stream: Http2Stream, rejection: Rejection) -> None:
        """Reject a call whose request is not complete."""
        GrpcCall(self, stream).abort(rejection)

    def call(self, stream: Http2Stream, body: bytes) -> None:
        """Start the call for a complete request."""
        layer = stream.layer
        flow, scheduler = layer.flow, layer.scheduler
        flow.requests += 1
        call = GrpcCall(self, stream)
        # Derive the request's start time from the scheduler, which avoids reading the
        # clock again.
        call.start(
            body, RequestTiming(flow, scheduler.since - scheduler.waited_seconds)
        )
        if call.has_ended:
            return
        stream.receiver = _WaitingStream(call)
        if self._is_coroutine:
            layer.count_stream_memory(
                stream, COROUTINE_BYTES + _EXTRA_COPIES * len(body)
            )
        if stream.timeout:
            call.set_deadline(parse_grpc_timeout(stream.timeout))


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


class _WaitingStream(StreamReceiver):
    """Receives the events of a stream whose call is waiting for its handler."""

    def __init__(self, call: GrpcCall) -> None:
        self._call = call

    @property
    def is_idle(self) -> bool:
        """Whether the method may wait indefinitely, as ``Lock`` does."""
        return self._call.method.counts.may_wait_indefinitely

    def drain(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Abort a call that may wait indefinitely, because the server is stopping."""
        if self.is_idle:
            self._call.abort(rpc_errors.STOPPED)

    def cancel_to_free_memory(self, stream: Http2Stream) -> None:
        """Abort the call to free its memory. A write may still take effect."""
        if stream.headers.is_read_only:
            self._call.abort(SHED_ERROR)
        else:
            super().cancel_to_free_memory(stream)

    def on_close(self, stream: Http2Stream) -> None:  # noqa: ARG002
        """Cancel the call, because the stream was reset or lost."""
        self._call.cancel()
