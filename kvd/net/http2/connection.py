"""An HTTP/2 connection between a transport and a port: limits, deadlines and its end."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import attrs
from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from zope.interface import classImplements

from kvd.base.after_reading import AfterReading
from kvd.net.http.client_shares import ClientShares
from kvd.net.http.exchange import Client
from kvd.net.http.write_buffer import (
    Transport,
    WriteBuffer,
    is_secure,
    limit_buffers,
    limit_unsent,
)
from kvd.net.http2 import frames
from kvd.net.http2.answer_memory import AnswerMemory
from kvd.net.http2.arrivals import Arrivals
from kvd.net.http2.frame_layer import FrameLayer
from kvd.net.http2.http_requests import HttpRequests
from kvd.net.http2.places import Places
from kvd.net.http2.request_headers import RequestHeaders
from kvd.net.http2.stream import Stream, StreamReceiver

if TYPE_CHECKING:
    from kvd.net.http.port import HttpPort

WAITING_FRAMES_MAX: Final = 10_000
"""Maximum number of control frames that wait for a client that reads nothing."""

STREAMS_PER_SLICE: Final = 4
"""Streams that end in one slice of a turn, when all of a connection do."""

# Approximate memory that the transport holds for a client that reads nothing.
_UNSENT_BYTES: Final = 64 << 10


def _time_out(stream: Stream) -> None:
    stream.receiver.time_out(stream)


def _drain(stream: Stream) -> None:
    stream.receiver.drain(stream)


@attrs.frozen
class Http2SharedResources:
    """
    The resources that all connections of a port share.

    :ivar places: places for their streams.
    :ivar memory: memory for their answers.
    :ivar after_reading: sends what their streams say in one turn together.
    """

    places: ClientShares
    memory: AnswerMemory
    after_reading: AfterReading


class Http2Connection:
    """
    One client's connection: gives its streams to receivers, and their answers to the
    transport. Also the producer of its transport.

    ::

        open --> draining --> closing --> lost
          `---------fault--------^

    :param receiver_for: finds the receiver of a request that is more than HTTP; None: it is
        for the port's routes.
    """

    _transport: Transport
    _buffer: WriteBuffer

    def __init__(
        self,
        port: HttpPort,
        client: Client,
        receiver_for: Callable[[RequestHeaders, Client], StreamReceiver | None],
        shares: Http2SharedResources,
    ) -> None:
        config, clock = port.settings, port.clock
        self._port = port
        self._client = client
        self._after_reading = shares.after_reading
        self._receiver_for = receiver_for
        self._arrivals = Arrivals(port.admission, client.address)
        self._layer = FrameLayer(
            self.route,
            self._arrivals,
            places=Places(shares.places, client.address, config.max_concurrent_streams),
            memory=shares.memory,
            pipelined_max=config.pipelined_max,
            flush=self._flush_soon,
            seconds=clock.seconds,
        )
        # The client is asked whether it lives; as with etcd, not all the time.
        keepalive_ms = config.grpc_keepalive_interval
        self._keepalive_seconds = (
            max(keepalive_ms, 1000) / 1000 if keepalive_ms else 0.0
        )
        self._pong_seconds = config.grpc_keepalive_timeout / 1000
        self._clock = clock
        self._last_received_at = clock.seconds()
        self._keepalive_call: IDelayedCall | None = None
        self._http = HttpRequests(port, client)
        self._closing = False
        self._draining = False
        self._sent_bytes = 0  # when the client was last looked at
        # The count of PING answers at which a drain sends its final GOAWAY; 0: none is awaited.
        self._pongs_awaited = 0
        self._is_flush_due = False  # at the end of this turn
        self._is_resuming = False  # more output is sent in a later turn
        self._is_paused = False  # the transport does not read
        # Requests that were incomplete when a time limit for their bodies ended.
        self._overdue_streams: set[Stream] = set()
        # The frame layer's ``completed`` count when the time limit began.
        self._completed = 0

    def route(self, head: RequestHeaders) -> None:
        """Set the receiver of a new head."""
        receiver = self._receiver_for(head, self._client)
        head.receiver = self._http if receiver is None else receiver

    # -- the transport's side -------------------------------------------------------------

    def makeConnection(self, transport: ITransport) -> None:
        self._transport = cast(Transport, transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self._buffer = WriteBuffer(self._transport)
        self._http.secure = is_secure(self._transport)
        limit_buffers(self._transport)
        limit_unsent(self._transport)
        self._transport.registerProducer(self, True)
        self._schedule_keepalive()

    def dataReceived(self, data: bytes) -> None:
        if self._closing:
            return
        self._last_received_at = self._clock.seconds()
        if self._layer.has_backlog:
            self._layer.keep(data)  # TLS has more, although the transport is paused
        else:
            self._receive(data)

    def _receive(self, data: bytes) -> None:
        layer = self._layer
        layer.receive(data)
        self.flush()
        if layer.has_backlog:
            if not self._is_paused:
                self._is_paused = True
                self._transport.pauseProducing()
            self._port.resume_later(self)
        elif self._is_paused:
            self._is_paused = False
            self._transport.resumeProducing()
        if layer.fault:
            self._close(linger=True)
        elif self._draining or self._closing:
            pass  # the time limit for closing is running, and stays
        elif (
            layer.has_partial_frame
            or not self._arrivals.is_empty
            or self._port.deadlines
        ):
            self._set_deadline()

    def connectionLost(self, reason: Failure = connectionDone) -> None:  # noqa: ARG002 -- Twisted's
        self._closing = True
        self._cancel_keepalive()
        self._drop_streams()
        self._port.connection_closed(self)

    def pauseProducing(self) -> None:
        self._layer.is_blocked = True
        self._port.client_stalled(self)

    def resumeProducing(self) -> None:
        self._layer.is_blocked = False
        self._port.stalled_clients.end(self)
        self.flush()

    def stopProducing(self) -> None: ...

    # -- the port's side ------------------------------------------------------------------

    def resume(self) -> None:
        """Go on with requests that have waited for a turn."""
        if not self._closing:
            self._receive(b"")

    def _send_more(self) -> None:
        self._is_resuming = False
        self.flush()

    def time_out(self) -> None:
        """End requests that take too long, a silent connection, or a slow close."""
        arriving = self._arrivals.streams
        if self._closing:
            self._transport.abortConnection()
        elif self._draining and self._pongs_awaited:
            self._send_final_goaway()
            self.flush()
        elif self._draining:
            self.abort()
        elif self._is_frame_stalled() or not (
            arriving or self._layer.has_partial_frame
        ):
            self._layer.send_goaway(final=True)
            self._close(linger=True)
        else:
            late = self._overdue_streams.intersection(arriving)
            self._overdue_streams = set(arriving)
            self._start_request_timeout(body=True)
            self._for_each_stream(list(late), _time_out)

    def _is_frame_stalled(self) -> bool:
        """
        True if the frame that is incomplete is the one whose time has ended. A client that
        sends without a pause has always begun another one.
        """
        layer = self._layer
        return layer.has_partial_frame and layer.completed == self._completed

    def drain(self) -> None:
        """Tell the client to go elsewhere, answer what is under way, then close."""
        if self._closing or self._draining:
            return
        self._draining = True
        layer = self._layer
        layer.send_goaway(final=False)
        layer.ping()
        self._pongs_awaited = layer.pongs + 1
        self._port.start_linger_timeout(self)
        self._for_each_stream(list(layer.streams.values()), _drain)

    def abort(self) -> None:
        """Close at once; what is unsent is lost, and no answer is awaited any more."""
        self._closing = True
        self._cancel_keepalive()
        self._drop_streams()
        self._transport.abortConnection()

    @property
    def address(self) -> str:
        """The address of the client's host; empty where it has none."""
        return self._client.address

    @property
    def served(self) -> int:
        """See ``PortConnection``."""
        return self._layer.served

    @property
    def is_serving(self) -> bool:
        """See ``PortConnection.is_serving``."""
        streams = self._layer.streams.values()
        return any(
            stream.has_ended and not stream.receiver.is_idle for stream in streams
        )

    @property
    def is_idle(self) -> bool:
        """See ``PortConnection.is_idle``."""
        return all(stream.receiver.is_idle for stream in self._layer.streams.values())

    @property
    def held_bytes(self) -> int:
        """Memory held for a client that takes nothing, about."""
        return _UNSENT_BYTES + self._held_bytes()

    def _held_bytes(self) -> int:
        """
        Estimate the size of untaken answers: what is not made yet keeps its records in
        memory.
        """
        return self._layer.held_bytes + (self._layer.unsent_bytes >> 2)

    # -- all streams ----------------------------------------------------------------------

    def _for_each_stream(
        self, streams: list[Stream], action: Callable[[Stream], None]
    ) -> None:
        """
        Do something with some streams, and with the others in later turns: to end
        thousands of calls takes a second, if each of them gives up its place for a lock.
        """
        known = self._layer.streams
        for stream in streams[:STREAMS_PER_SLICE]:
            if stream.id in known:
                action(stream)
        self.flush()
        if len(streams) > STREAMS_PER_SLICE:
            rest = streams[STREAMS_PER_SLICE:]
            self._port.slices.later(partial(self._for_each_stream, rest, action))

    def _drop_streams(self) -> None:
        layer = self._layer
        layer.close()
        self._for_each_stream(list(layer.streams.values()), layer.drop)

    # -- signs of life --------------------------------------------------------------------

    def _schedule_keepalive(self) -> None:
        """Ask the client whether it lives, once it has been silent for too long."""
        self._keepalive_call = None
        if not self._keepalive_seconds:
            return
        silent_seconds = self._clock.seconds() - self._last_received_at
        left = self._keepalive_seconds - silent_seconds
        if left > 0:
            self._keepalive_call = self._clock.callLater(left, self._schedule_keepalive)
            return
        self._keepalive_call = self._clock.callLater(
            self._pong_seconds, self._check_ping_acknowledged, self._last_received_at
        )
        self._layer.ping()
        self.flush()

    def _cancel_keepalive(self) -> None:
        if self._keepalive_call is not None:
            self._keepalive_call.cancel()
            self._keepalive_call = None

    def _check_ping_acknowledged(self, last_received_at: float) -> None:
        self._keepalive_call = None
        if self._last_received_at > last_received_at:
            self._schedule_keepalive()
        else:
            self.abort()

    # -- sending and closing --------------------------------------------------------------

    def _flush_soon(self) -> None:
        """
        Send what a stream has said: at once if all are answered, else with what is said in the
        rest of this turn. A stream may have thousands of watchers that hear of one event.
        """
        if not self._layer.streams:
            self.flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._after_reading.call(self._flush_due)

    def _flush_due(self) -> None:
        self._is_flush_due = False
        self.flush()

    def flush(self) -> None:
        """Send what the client takes now; the rest later."""
        layer = self._layer
        if self._closing:
            return
        if layer.is_blocked:
            if layer.waiting_frames > WAITING_FRAMES_MAX:
                # Not now: one of the streams may be amid an answer.
                self._port.slices.later(self.abort)
            return
        self._write_output()
        # The more is held for a client, the more it must read to count as reading: otherwise a few
        # bytes now and then would keep all of it in memory.
        enough = min(self._held_bytes() >> 7, _UNSENT_BYTES)
        if layer.sent_bytes - self._sent_bytes > enough:
            self._sent_bytes = layer.sent_bytes
            if not layer.is_blocked:
                self._port.stalled_clients.end(self)
        if layer.held_bytes and layer.is_stalled:
            self._port.client_stalled(self)
        if layer.has_output and not self._is_resuming:
            self._is_resuming = True
            self._port.slices.later(self._send_more)
        if self._draining:
            self._continue_draining()
        elif not layer.streams:
            self._port.start_idle_timeout(self)

    def _write_output(self) -> None:
        data = b"" if self._closing else self._layer.take_output()
        if data:
            self._transport.write(data)

    def _continue_draining(self) -> None:
        """Say the last word after a round trip; close once all is answered."""
        layer = self._layer
        if self._pongs_awaited:
            if layer.pongs < self._pongs_awaited:
                return
            self._send_final_goaway()
            self._write_output()
        if not layer.streams and not layer.has_output:
            self._close(linger=False)

    def _send_final_goaway(self) -> None:
        """Refuse what comes from now on, and what has not come completely."""
        self._pongs_awaited = 0
        self._layer.send_goaway(final=True)
        for stream in self._arrivals.streams:
            self._layer.reset(stream, frames.REFUSED_STREAM)
        self._port.start_close_timeout(self)
        # Also drain the streams that have begun since the first GOAWAY.
        self._for_each_stream(list(self._layer.streams.values()), _drain)

    def _close(self, *, linger: bool) -> None:
        """:param linger: the client may still talk, and must see our last frame."""
        if self._closing:
            return
        self._write_output()
        self._closing = True
        self._cancel_keepalive()
        self._drop_streams()
        self._port.clear_timeout(self)
        self._port.stalled_clients.end(self)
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

    def _set_deadline(self) -> None:
        """Limit the time for what is incomplete, or for silence."""
        layer = self._layer
        port = self._port
        if layer.has_partial_frame or not self._arrivals.is_empty:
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
