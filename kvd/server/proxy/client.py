"""HTTP client of the proxy: sends requests to members over pooled connections."""

# Twisted leaves Failure and parts of its HTTP client without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final, cast

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
    ITCPTransport,
)
from twisted.internet.protocol import Protocol
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent
from twisted.web.http_headers import Headers
from twisted.web.iweb import (
    IAgentEndpointFactory,
    IResponse,
)
from zope.interface import implementer

from kvd.base.reactor import Reactor
from kvd.net.http_client import (
    BytesProducer,
    RequestNotSentError,
    cancellable,
    classify_failures,
    connection_pool,
)
from kvd.server.proxy.header_fields import Fields

IDLE_CONNECTIONS_MAX: Final = 128
"""Unused connections kept for each member."""

IDLE_SECONDS: Final = 30
"""Time for which an unused connection is kept; the member may vanish meanwhile."""


SAFE_METHODS: Final = frozenset({b"GET", b"HEAD"})
"""Methods that may be sent twice; others are not, or a write might be carried out twice."""

KEEPALIVE_SECONDS: Final = 30
"""Silence after which the kernel sends the first probe; as in Go."""
PROBES_MAX: Final = 9
_PROBE_INTERVAL_SECONDS: Final = 5


@attrs.frozen(kw_only=True)
class UpstreamRequest:
    """
    A request as it is sent to a member.

    :ivar target: path and query, in visible ASCII.
    :ivar fields: header fields without those that concern one connection only; ``Host`` may
        lack.
    """

    method: bytes
    target: bytes
    fields: Fields = ()
    body: bytes = b""


class MemberClient:
    """
    Sends requests to members.

    Should a kept connection turn out to be closed already, a request that may be sent twice is
    sent once more on a new one.

    :param connect: an endpoint for a URL.
    :param prepare: called with the transport of each new connection.
    :param dial_seconds: time that ``connect`` takes at most.
    :param read_seconds: time after which a silent member is given up; 0: never.
    """

    def __init__(
        self,
        *,
        reactor: Reactor,
        connect: Callable[[str], IStreamClientEndpoint],
        prepare: Callable[[object], None],
        dial_seconds: float,
        read_seconds: float,
    ) -> None:
        self._clock: IReactorTime = reactor
        self._response_timeout_seconds = (
            dial_seconds + read_seconds if read_seconds else None
        )
        self._pool = connection_pool(reactor)
        self._pool.maxPersistentPerHost = IDLE_CONNECTIONS_MAX
        self._pool.cachedConnectionTimeout = IDLE_SECONDS
        endpoints = _EndpointFactory(connect, prepare)
        self._agent = Agent.usingEndpointFactory(reactor, endpoints, self._pool)

    def send(self, url: str, upstream_request: UpstreamRequest) -> Deferred[IResponse]:
        """
        Send a request; fires when the head of the response has come. Cancelling closes
        the connection.

        Fails with :class:`kvd.net.http_client.RequestNotSentError` or
        :class:`kvd.net.http_client.ResponseLostError`.
        """
        headers = Headers()
        for name, value in upstream_request.fields:
            headers.addRawHeader(name, value)
        # The pool reads this flag when the request gets its connection, which is now. By default
        # Twisted would send a DELETE twice.
        self._pool.retryAutomatically = upstream_request.method in SAFE_METHODS
        pending = self._agent.request(
            upstream_request.method,
            url.encode("ascii") + upstream_request.target,
            headers,
            BytesProducer(upstream_request.body) if upstream_request.body else None,
        )
        return classify_failures(pending, self._clock, self._response_timeout_seconds)

    def close(self) -> Deferred[None]:
        """Close the idle connections."""
        closing = self._pool.closeCachedConnections()
        return cast("Deferred[None]", closing.addCallback(lambda _: None))


@implementer(IAgentEndpointFactory)
@attrs.define(eq=False)
class _EndpointFactory:
    """Makes endpoints for the URLs of members."""

    _connect: Callable[[str], IStreamClientEndpoint]
    _prepare: Callable[[object], None]

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        host = b"[%b]" % uri.host if b":" in uri.host else uri.host
        url = f"{uri.scheme.decode('ascii')}://{host.decode('ascii')}:{uri.port}"
        # zope's plugin does not see that a class implements an interface.
        return cast(
            IStreamClientEndpoint, _MemberEndpoint(self._connect(url), self._prepare)
        )


@implementer(IStreamClientEndpoint)
@attrs.define(eq=False)
class _MemberEndpoint:
    """Connects to a member; every failure to do so is :class:`RequestNotSentError`."""

    _endpoint: IStreamClientEndpoint
    _prepare: Callable[[object], None]

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        def on_connected(protocol: IProtocol) -> IProtocol:
            self._prepare(cast(Protocol, protocol).transport)
            return protocol

        def on_failure(failure: Failure) -> Failure:
            # A failed handshake, too: its own KvdError would end the request.
            return Failure(RequestNotSentError(failure.getErrorMessage()))

        attempt: Deferred[IProtocol] = self._endpoint.connect(protocolFactory)
        return cancellable(attempt, on_failure).addCallback(on_connected)


def enable_keepalive(transport: object, *, write_milliseconds: int) -> None:
    """
    Let the kernel end a connection whose other end is gone.

    A watch may be silent for days, so nothing but this would ever end it.

    :param write_milliseconds: time limit for sent data to be acknowledged; 0: what the system
        thinks right, about a quarter of an hour.
    """
    if isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    if not ITCPTransport.providedBy(transport):
        return
    transport.setTcpKeepAlive(True)
    handle = transport.getHandle()  # type: ignore[attr-defined]  # in no interface
    options = [
        (socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS),
        (socket.TCP_KEEPINTVL, _PROBE_INTERVAL_SECONDS),
        (socket.TCP_KEEPCNT, PROBES_MAX),
    ]
    if write_milliseconds:
        options.append((socket.TCP_USER_TIMEOUT, write_milliseconds))
    for option, value in options:
        handle.setsockopt(socket.IPPROTO_TCP, option, value)
