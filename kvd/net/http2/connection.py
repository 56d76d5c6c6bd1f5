"""
An HTTP/2 server connection: transport I/O, timeouts, keepalive and shutdown.

``FrameLayer`` implements the protocol without I/O. This module decides *when* it reads
and writes. One connection can carry thousands of streams, and its client may send
faster than the member can serve, stop reading, or vanish. The reactor also runs Raft,
so the central rule is that no connection can occupy it for long or hold unlimited
memory:

* Input is parsed at once only if the scheduler has CPU time left and no earlier input
  is waiting. Otherwise it is buffered in order, and the transport is paused beyond 16
  KiB, so that TCP slows the client down.
* While the transport's buffer is full, output stays in the frame layer. A client can
  provoke control frames without reading them, so too many of those abort the
  connection.
* Starting, timing out, draining or dropping many streams runs in time slices. The
  streams count against the memory budget, and a lost connection against
  ``connections-max``, until they are gone. Reconnecting thus cannot evade either limit.
* The *port*, which is the ``HttpPort`` that accepted the connection, keeps only one
  deadline for each connection. ``time_out`` infers from the state whether it was for an
  idle connection, an incomplete frame or request body, or a close.

A graceful shutdown must also leave the client in no doubt about which requests were
accepted, although some may be in transit (RFC 9113 6.8). For example::

    server                                client
    GOAWAY (no last stream), PING  -->
                                   <--    stream 7, sent before it saw the GOAWAY
                                   <--    PING acknowledgment
    GOAWAY (last stream 7)         -->
    response on stream 7           -->
    close

The acknowledgment proves that the client has seen the first GOAWAY, so no more requests
are in transit. If it does not arrive in time, the second GOAWAY is sent anyway. In both
cases, a request whose body is still incomplete then gets ``REFUSED_STREAM``, which is
safe to retry. Streaming RPCs end with ``Unavailable``, which makes clients fail over.

See "HTTP/2 and gRPC" in ``docs/design/http.rst``, and ``docs/design/admission.rst`` for
the scheduler and the memory budget.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from zope.interface import classImplements

from kvd.base.timers import OneShotTimer
from kvd.net.admission.principals import Flow
from kvd.net.http.exchange import ClientIdentity
from kvd.net.http.write_buffer import (
    NullTransport,
    PausableTransport,
    WriteBuffer,
    blocked_write_bytes,
    limit_kernel_send_queue,
    shrink_transport_buffers,
)
from kvd.net.http2 import frames
from kvd.net.http2.frame_layer import FrameLayer
from kvd.net.http2.http_requests import HttpRequests
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver

if TYPE_CHECKING:
    from kvd.net.http.port import HttpPort

WAITING_FRAMES_MAX: Final = 10_000
"""Maximum number of control frames to queue for a client that is not reading."""

MEMORY_RETRY_SECONDS: Final = 0.05
"""The interval at which a connection checks whether it may read its next call."""

_READ_AHEAD_MAX: Final = 16 << 10  # pause the transport beyond this many unparsed bytes
# Stream memory is reported to the client's memory budget in steps of this size, so that
# a connection with few streams rarely has to update it.
_CHARGE_BYTES: Final = 64 << 10


def _assign_stream_receiver(
    receiver_for: Callable[[RequestHeaders, ClientIdentity], StreamReceiver | None],
    http: HttpRequests,
    headers: RequestHeaders,
) -> None:
    """Choose the stream receiver for requests with these headers."""
    receiver = receiver_for(headers, http.client)
    if receiver is None:
        headers.receiver = http  # The port itself holds all but the early routes.
    else:
        headers.receiver = receiver


def _start_held_stream(stream: Http2Stream) -> None:
    stream.receiver.on_port_open(stream)


def _time_out_stream(stream: Http2Stream) -> None:
    stream.receiver.time_out(stream)


def _drain_stream(stream: Http2Stream) -> None:
    stream.receiver.drain(stream)


class Http2Connection:
    """
    One client's HTTP/2 connection, which connects the frame layer to a Twisted
    transport.

    It is also its transport's push producer. ::

        open --> draining --> closing --> lost
          `-----protocol error---^

    :param receiver_for: returns the receiver for a gRPC request, or None if the request
        belongs to the port's HTTP routes.
    """

    _transport: PausableTransport
    _buffer: WriteBuffer

    def __init__(
        self,
        port: HttpPort,
        client: ClientIdentity,
        receiver_for: Callable[[RequestHeaders, ClientIdentity], StreamReceiver | None],
    ) -> None:
        config, clock = port.settings, port.clock
        self._port = port
        self._after_reading = port.admission.after_reading
        self._scheduler = port.scheduler
        self._flow = flow = client.flow or port.track_connection(client)
        self._stream_memory = port.admission.ledger.reserve(
            flow, self._abort_to_free_memory
        )
        self._unsent_memory = port.admission.ledger.reserve(
            flow, self._abort_to_free_memory
        )
        self._stream_memory.closes_flow = self._unsent_memory.closes_flow = True
        self._http = HttpRequests(port, client)
        self._layer = FrameLayer(
            partial(_assign_stream_receiver, receiver_for, self._http),
            port.admission,
            flow,
            streams_max=config.max_concurrent_streams,
            flush=self._flush_soon,
            seconds=clock.seconds,
        )
        # As in etcd, keepalive pings are sent at most once a second.
        keepalive_ms = config.grpc_keepalive_interval
        self._keepalive_seconds = (
            max(keepalive_ms, 1000) / 1000 if keepalive_ms else 0.0
        )
        self._pong_seconds = config.grpc_keepalive_timeout / 1000
        self._clock = clock
        self._last_received_at = clock.seconds()
        self._keepalive_call = OneShotTimer()
        self._memory_retry_call: IDelayedCall | None = None
        self._closing = False
        self._is_lost = False
        self._draining = False
        self._written_bytes = 0  # bytes in the most recent write to the transport

        # During a graceful shutdown, the final GOAWAY is sent once this many PINGs have
        # been acknowledged. 0 if no acknowledgment is awaited.
        self._pongs_awaited = 0
        self._is_flush_due = False  # a flush is scheduled for this reactor iteration
        self._is_resuming = False  # more output is scheduled for a later iteration
        self._is_paused = False  # reading from the transport is paused
        # Streams whose bodies were incomplete when the body timeout last expired.
        self._overdue_streams: set[Http2Stream] = set()
        # The count of complete frames when the request timeout started, to detect a
        # stalled frame.
        self._completed = 0

    # -- Called by the transport -------------------------------------------------------

    def makeConnection(self, transport: ITransport) -> None:
        self._transport = cast(PausableTransport, transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self._buffer = WriteBuffer(self._transport)
        shrink_transport_buffers(self._transport)
        limit_kernel_send_queue(self._transport)
        self._transport.registerProducer(self, True)
        self._schedule_keepalive()

    def dataReceived(self, data: bytes) -> None:
        if self._closing:
            return
        self._last_received_at = self._clock.seconds()
        layer, scheduler = self._layer, self._scheduler
        if not layer.has_backlog and scheduler.can_run_now():
            previous = scheduler.switch_flow(self._flow)
            try:
                self._receive(data)
            finally:
                scheduler.switch_flow(previous)
            return
        if not layer.has_backlog:
            scheduler.queue_task(self._process_buffered_input, self._flow)
        if layer.buffer_input(data) > _READ_AHEAD_MAX and not self._is_paused:
            self._is_paused = True
            self._transport.pauseProducing()

    def _receive(self, data: bytes) -> None:
        layer = self._layer
        layer.receive(data)
        self.flush()
        if layer.is_blocked_on_memory:
            self._memory_retry_call = self._clock.callLater(
                MEMORY_RETRY_SECONDS, self._retry_blocked_input
            )
        elif layer.has_backlog:
            self._scheduler.queue_task(self._process_buffered_input, self._flow)
        elif self._is_paused:
            self._is_paused = False
            self._transport.resumeProducing()
        if layer.fault:
            self._close(linger=True)
        elif self._draining or self._closing:
            pass  # Keep the close timeout that is already running.
        elif layer.has_partial_frame or layer.bodies.incomplete or self._port.deadlines:
            self._update_timeout()

    def connectionLost(self, reason: Failure = connectionDone) -> None:  # noqa: ARG002 -- Twisted's signature
        self._closing = True
        self._keepalive_call.cancel()
        self._drop_streams()
        self._unsent_memory.close()
        self._flow.close()
        self._transport = NullTransport()  # The port may still abort this connection.
        # A TLS transport refers to its producer, so the old buffer would form a cycle.
        self._buffer = WriteBuffer(self._transport)
        self._is_lost = True
        self._unregister_if_finished()

    def _unregister_if_finished(self) -> None:
        """
        Stop counting against ``connections-max`` once the last stream is dropped.

        Only that limit covers the streams' memory that is outside the budget.
        """
        if self._is_lost and not self._layer.streams:
            self._port.connection_closed(self)

    def pauseProducing(self) -> None:
        self._layer.is_blocked = True
        self._unsent_memory.resize(blocked_write_bytes(self._written_bytes))
        self._unsent_memory.start_stall_timer()

    def resumeProducing(self) -> None:
        self._layer.is_blocked = False
        self._unsent_memory.release()
        self.flush()

    def stopProducing(self) -> None: ...

    # -- Called by the port ------------------------------------------------------------

    def resume(self) -> None:
        """Start the calls that were held until the port opened."""
        if not self._closing:
            self._scheduler.queue_task(self._start_held_streams, self._flow)

    def _start_held_streams(self) -> None:
        if not self._closing:
            self._for_each_stream(
                list(self._layer.streams.values()), _start_held_stream
            )

    def _process_buffered_input(self) -> None:
        if not self._closing:
            self._receive(b"")

    def _retry_blocked_input(self) -> None:
        """Check again whether the next call may be read, if it is waiting for that."""
        call, self._memory_retry_call = self._memory_retry_call, None
        if call is not None:
            if call.active():
                call.cancel()
            self._scheduler.queue_task(self._process_buffered_input, self._flow)

    def _resume_sending(self) -> None:
        self._is_resuming = False
        self.flush()

    def time_out(self) -> None:
        """
        Handle an expired timeout: cancel overdue requests, or close the connection.
        """
        arriving = list(self._layer.bodies.incomplete)
        if self._closing:
            self._transport.abortConnection()
        elif self._draining and self._pongs_awaited:
            self._send_final_goaway()
            self.flush()
        elif self._draining:
            self.abort()
        elif self._is_frame_stalled():
            self._layer.send_goaway(final=True)
            self._close(linger=True)
        elif not (arriving or self._layer.has_partial_frame):
            # The stalled requests were already canceled to free their memory, so none
            # is left to time out.
            self._update_timeout()
        else:
            # All streams share one deadline, which may have started before a stream
            # did. Only a body that was also incomplete at the previous expiry has had a
            # whole timeout.
            arriving = [it for it in arriving if not self._layer.bodies.is_waiting(it)]
            late = self._overdue_streams.intersection(arriving)
            self._overdue_streams = set(arriving)
            self._start_request_timeout(body=True)
            self._for_each_stream(list(late), _time_out_stream)

    def _is_frame_stalled(self) -> bool:
        """
        Return whether the same frame has been incomplete since the timeout started.

        A partial frame alone proves nothing, because a client that sends continuously
        nearly always has one.
        """
        layer = self._layer
        return layer.has_partial_frame and layer.completed == self._completed

    def drain(self) -> None:
        """Shut down gracefully: send GOAWAY, complete in-flight requests, and close."""
        if self._closing or self._draining:
            return
        self._draining = True
        layer = self._layer
        layer.send_goaway(final=False)
        layer.ping()
        # The acknowledgment of a keepalive PING may end this wait early. That is safe,
        # because the final GOAWAY tells the client which requests it can retry.
        self._pongs_awaited = layer.pongs + 1
        self._port.start_linger_timeout(self)
        self._for_each_stream(list(layer.streams.values()), _drain_stream)

    def abort(self) -> None:
        """Close immediately, discarding unsent data and canceling pending responses."""
        self._closing = True
        self._keepalive_call.cancel()
        self._drop_streams()
        self._transport.abortConnection()

    @property
    def flow(self) -> Flow:
        """The connection's identity and resource use, for admission control."""
        return self._flow

    @property
    def responses_sent(self) -> int:
        """The number of completed responses."""
        return self._layer.responses_sent

    @property
    def has_requests(self) -> bool:
        """Whether any stream is open, even a watch."""
        return bool(self._layer.streams)

    @property
    def has_request_in_progress(self) -> bool:
        """Whether a request is being served, excluding ones that wait for an event."""
        return self._layer.has_request_in_progress

    @property
    def is_idle(self) -> bool:
        """Whether every stream, if any, is only waiting for an event, like a watch."""
        return all(stream.receiver.is_idle for stream in self._layer.streams.values())

    @property
    def is_waiting(self) -> bool:
        """Whether there are streams, which are all waiting for an event."""
        return bool(self._layer.streams) and self.is_idle

    @property
    def is_replaceable(self) -> bool:
        """Whether it is idle after a request. A new one may be a health check's."""
        return self.is_idle and bool(self._layer.streams or self.responses_sent)

    def _abort_to_free_memory(self, _is_shed: bool) -> None:
        self.abort()

    # -- Operations on all streams -----------------------------------------------------

    def _for_each_stream(
        self, streams: list[Http2Stream], action: Callable[[Http2Stream], None]
    ) -> None:
        """
        Apply an action to each stream, spread over several time slices if needed.

        Ending thousands of RPCs at once can take a second if each one was waiting for a
        lock.
        """
        streams.reverse()
        apply = partial(self._apply_to_remaining_streams, streams, action)
        # ``apply`` always handles at least one stream, which would block the reactor if
        # hundreds of connections closed at once.
        if streams and self._closing and not self._scheduler.has_time_left():
            self._scheduler.queue_cleanup(apply, self._flow)
        else:
            apply()

    def _apply_to_remaining_streams(
        self, streams: list[Http2Stream], action: Callable[[Http2Stream], None]
    ) -> None:
        while streams:
            stream = streams.pop()
            if stream.id in self._layer.streams:
                action(stream)
            if streams and not self._scheduler.has_time_left():
                rest = partial(self._apply_to_remaining_streams, streams, action)
                if self._closing:
                    self._scheduler.queue_cleanup(rest, self._flow)
                else:
                    self._scheduler.queue_task(rest, self._flow)
                break
        self.flush()
        self._unregister_if_finished()

    def _drop_streams(self) -> None:
        layer = self._layer
        layer.close()
        self._retry_blocked_input()  # This cancels the timer.
        # The streams stay counted against the memory budget until they are dropped.
        self._stream_memory.cancel = None
        self._for_each_stream(list(layer.streams.values()), layer.drop_stream)

    # -- Keepalive ---------------------------------------------------------------------

    def _schedule_keepalive(self) -> None:
        """
        Send a PING if the client has been silent too long, else check again later.
        """
        if not self._keepalive_seconds:
            return
        silent_seconds = self._clock.seconds() - self._last_received_at
        left = self._keepalive_seconds - silent_seconds
        if left > 0:
            self._keepalive_call.start(self._clock, left, self._schedule_keepalive)
            return
        check = partial(self._check_ping_acknowledged, self._last_received_at)
        self._keepalive_call.start(self._clock, self._pong_seconds, check)
        self._layer.ping()
        self.flush()

    def _check_ping_acknowledged(self, last_received_at: float) -> None:
        if self._last_received_at > last_received_at:
            self._schedule_keepalive()
        else:
            self.abort()

    # -- Sending and closing -----------------------------------------------------------

    def _flush_soon(self) -> None:
        """
        Flush now if no stream is open, and otherwise later in this iteration.

        Deferring the flush combines many small writes when one event notifies thousands
        of watchers on a stream.
        """
        if self._memory_retry_call is not None:
            self._retry_blocked_input()
        if not self._layer.streams:
            self.flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._after_reading.call(self._run_scheduled_flush)

    def _run_scheduled_flush(self) -> None:
        self._is_flush_due = False
        self.flush()

    def flush(self) -> None:
        """Write as much output as flow control allows, and schedule the rest."""
        layer = self._layer
        size = layer.stream_bytes // _CHARGE_BYTES * _CHARGE_BYTES
        if size != self._stream_memory.size:
            self._stream_memory.resize(size)
        if self._closing:
            return
        if layer.is_blocked:
            if layer.unsent_frame_count > WAITING_FRAMES_MAX:
                # Abort later, because a stream may be in the middle of writing.
                self._scheduler.queue_task(self.abort, self._flow)
            return
        if layer.has_queued_data:
            self._send_queued_data()
        self._write_output()
        if self._draining:
            self._continue_draining()
        elif not layer.streams:
            self._port.start_idle_timeout(self)

    def _send_queued_data(self) -> None:
        """
        Send a batch of queued stream data if CPU time is left, and defer the rest.
        """
        scheduler = self._scheduler
        if scheduler.current is self._flow or scheduler.can_run_now():
            previous = scheduler.switch_flow(self._flow)
            try:
                self._layer.send_queued_data()
            finally:
                scheduler.switch_flow(previous)
        if self._layer.has_queued_data and not self._is_resuming:
            self._is_resuming = True
            scheduler.queue_task(self._resume_sending, self._flow)

    def _write_output(self) -> None:
        data = b"" if self._closing else self._layer.take_output()
        if data:
            self._written_bytes = len(data)
            self._transport.write(data)

    def _continue_draining(self) -> None:
        """Send the final GOAWAY after the PING round trip, and close once idle."""
        layer = self._layer
        if self._pongs_awaited:
            if layer.pongs < self._pongs_awaited:
                return
            self._send_final_goaway()
            self._write_output()
        if not layer.streams and not layer.unsent_frame_count:
            self._close(linger=False)

    def _send_final_goaway(self) -> None:
        """Send the final GOAWAY, and reject the requests that are still incomplete."""
        self._pongs_awaited = 0
        self._layer.send_goaway(final=True)
        for stream in list(self._layer.bodies.incomplete):
            self._layer.reset(stream, frames.REFUSED_STREAM)
        self._port.start_close_timeout(self)
        # Also drain the streams that were opened after the first GOAWAY.
        self._for_each_stream(list(self._layer.streams.values()), _drain_stream)

    def _close(self, *, linger: bool) -> None:
        """
        Flush the output, drop all streams and close the transport.

        :param linger: true to half-close first, so that a client that is still sending
            receives the last frame.
        """
        if self._closing:
            return
        self._write_output()
        self._closing = True
        self._keepalive_call.cancel()
        self._drop_streams()
        self._port.clear_timeout(self)
        self._transport.unregisterProducer()
        if self._is_paused:
            self._is_paused = False
            self._transport.resumeProducing()
        if linger:
            self._port.start_linger_timeout(self)
            self._buffer.half_close()
        else:
            self._port.start_close_timeout(self)
            self._buffer.close()

    def _update_timeout(self) -> None:
        """Start the timeout for an incomplete frame or body, or the idle timeout."""
        layer = self._layer
        port = self._port
        if layer.has_partial_frame or layer.bodies.incomplete:
            self._start_request_timeout(body=not layer.has_partial_frame)
        else:
            port.clear_timeout(self)
            self._overdue_streams.clear()
            if not layer.streams:
                port.start_idle_timeout(self)

    def _start_request_timeout(self, *, body: bool) -> None:
        if self._port.start_request_timeout(self, body=body):
            self._completed = self._layer.completed


classImplements(Http2Connection, IProtocol, IPushProducer)
