"""Streams the body of a member's response to the proxy's client."""

# Relax mypy, because Twisted has no type annotations for Failure and TimeoutMixin.
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IPushProducer,
    IReactorTime,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.protocols.policies import TimeoutMixin
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.iweb import UNKNOWN_LENGTH, IResponse

from kvd.net.http.exchange import BodyProducer, BodySink, StreamedResponse
from kvd.net.http.response_framing import REASONS
from kvd.net.http_client import describe_failure
from kvd.server.proxy.header_fields import response_fields

_BODILESS: Final = frozenset({204, 304})
_EVENTS: Final = (b"Content-Type", b"text/event-stream")
# This header marks responses of the web UI's API, which other origins must not read.
_SAME_ORIGIN_ONLY: Final = (b"Cross-Origin-Resource-Policy", b"same-origin")


def relay_response(
    response: IResponse,
    method: str,
    *,
    endless: bool,
    clock: IReactorTime,
    read_seconds: float,
) -> StreamedResponse:
    """
    Return a response that streams a member's response to the client.

    :param endless: True if the request is a watch.
    :param read_seconds: the idle timeout for the member's response, or 0 for none.
    """
    length = None if response.length is UNKNOWN_LENGTH else int(response.length)
    bodiless = method == "HEAD" or response.code in _BODILESS
    headers = response.headers.getAllRawHeaders()
    received = ((name, value) for name, values in headers for value in values)
    fields = response_fields(received, length=None if bodiless else length)
    if bodiless:
        length = 0
    may_end = length is None and (endless or _EVENTS in fields)

    def start_relay(sink: BodySink) -> BodyProducer:
        relay = Relay(sink, endless=may_end, clock=clock, read_seconds=read_seconds)
        relay.begin(response)
        return relay

    return StreamedResponse(
        status=response.code,
        headers=b"".join(b"%b: %b\r\n" % field for field in fields),
        begin=start_relay,
        length=length,
        # Supply a missing HTTP reason phrase, which a load balancer in front of the
        # member may have dropped.
        phrase=response.phrase or REASONS.get(response.code, "Unknown").encode("ascii"),
        cors=_SAME_ORIGIN_ONLY not in fields,
    )


class Relay(Protocol, TimeoutMixin):
    """
    Streams a member's response body to the client, with backpressure.

    While the client is not reading, reading from the member is paused, so only the
    transports buffer data. This class is both the body protocol for Twisted's HTTP
    client and a ``BodyProducer`` for kvd's HTTP server.

    ::

        open -- end of the body, or finish() after a complete event --> closed
          |---- the member disconnects or times out --> abort the client's connection
          `---- the client disconnects --> close the member's connection

    :param endless: True for a watch or a web UI event stream, which may be closed after
        any event.
    :param read_seconds: the idle timeout for the member's response, or 0 for none.
    """

    _log = Logger()

    def __init__(
        self,
        sink: BodySink,
        *,
        endless: bool,
        clock: IReactorTime,
        read_seconds: float,
    ) -> None:
        self._sink = sink
        self._endless = endless
        self._clock = clock
        self._read_seconds = read_seconds
        self._started = False
        self._closed = False
        self._finishing = False
        self._between_events = True

    def begin(self, response: IResponse) -> None:
        """Start reading the body of the member's response."""
        response.deliverBody(cast(IProtocol, self))
        # Twisted's deliverBody() resumes the transport, so apply backpressure only
        # after calling it.
        self._started = True
        self._pause_if_blocked()

    # -- events from the member --------------------------------------------------------

    def connectionMade(self) -> None:
        self.setTimeout(self._read_seconds or None)

    def dataReceived(self, data: bytes) -> None:
        if not data or self._closed:
            return
        self.resetTimeout()
        self._between_events = data.endswith(b"\n")
        self._sink.send(data)
        if self._finishing:
            self._finish_at_event_boundary()
        self._pause_if_blocked()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not reason.check(ResponseDone, PotentialDataLoss):
            self._abort_response(describe_failure(reason))
        elif not self._closed:
            self._mark_closed()
            self._sink.end()

    def callLater(self, seconds: float, call: Callable[[], None]) -> IDelayedCall:
        return self._clock.callLater(seconds, call)

    def timeoutConnection(self) -> None:
        self._close_upstream()
        self._abort_response(
            f"no data received for {self._read_seconds:g} s (proxy-read-timeout)"
        )

    def _abort_response(self, why: str) -> None:
        # Abort the client's connection rather than end the response normally, so that
        # the client notices that the body is truncated.
        if not self._closed:
            self._mark_closed()
            self._log.info("a member's response was interrupted: {why}", why=why)
            self._sink.abort()

    def _pause_if_blocked(self) -> None:
        if self._sink.is_blocked and self._started and not self._closed:
            self.setTimeout(None)
            cast(IPushProducer, self.transport).pauseProducing()

    # -- events from the client --------------------------------------------------------

    def resume(self) -> None:
        if not self._closed:
            self.setTimeout(self._read_seconds or None)
            cast(IPushProducer, self.transport).resumeProducing()

    @property
    def is_idle(self) -> bool:
        """True if this response is a watch stream and no event is partly sent."""
        return self._endless and self._between_events

    def stop(self) -> None:
        self._mark_closed()
        self._close_upstream()

    def finish(self) -> None:
        # At shutdown, only a watch can be closed early, between two events. Any other
        # response runs to completion, or is aborted when the shutdown timeout expires.
        self._finishing = self._endless
        if self._finishing and not self._closed:
            self._finish_at_event_boundary()

    def _finish_at_event_boundary(self) -> None:
        if self._between_events:
            self.stop()
            self._sink.end()

    def _mark_closed(self) -> None:
        self._closed = True
        self.setTimeout(None)

    def _close_upstream(self) -> None:
        if self.transport is not None:
            self.transport.loseConnection()
