"""HTTP client of the proxy: sends requests to members over pooled connections."""

# Twisted has no type annotations for Failure and parts of its HTTP client.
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
from twisted.web.iweb import IAgentEndpointFactory, IResponse
from zope.interface import implementer

from kvd.base.reactor import Reactor
from kvd.net import keepalive
from kvd.net.http_client import (
    BytesProducer,
    RequestNotSentError,
    cancellable,
    classify_failures,
    connection_pool,
)
from kvd.server.proxy.header_fields import Fields

IDLE_CONNECTIONS_MAX: Final = 128
"""Maximum number of idle connections kept for each member."""

IDLE_SECONDS: Final = 30
"""How long an idle connection to a member stays in the connection pool."""


SAFE_METHODS: Final = frozenset({b"GET", b"HEAD"})
"""HTTP methods that can be retried. Retrying others could apply a write twice."""

KEEPALIVE_SECONDS: Final = 30
"""Idle time before the kernel sends the first TCP keepalive probe, as in Go."""
PROBES_MAX: Final = 9
_PROBE_INTERVAL_SECONDS: Final = 5


@attrs.frozen(kw_only=True)
class UpstreamRequest:
    """
    A request that the proxy sends to a member.

    :ivar target: the path and query, in printable ASCII.
    :ivar fields: the header fields, without hop-by-hop fields. ``Host`` may be missing.
    """

    method: bytes
    target: bytes
    fields: Fields = ()
    body: bytes = b""


class UpstreamClient:
    """
    Sends HTTP requests to members.

    If a pooled connection turns out to be closed, a GET or HEAD request is retried once
    on a new connection.

    :param connect: creates an endpoint for a URL.
    :param prepare: called with the transport of each new connection.
    :param dial_seconds: the connection timeout of those endpoints.
    :param read_seconds: the timeout for a member's response, or 0 for none.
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
        Send a request. The Deferred fires when the response headers have arrived.

        It fails with :class:`kvd.net.http_client.RequestNotSentError` or
        :class:`kvd.net.http_client.ResponseLostError`. Canceling closes the connection.
        """
        headers = Headers()
        for name, value in upstream_request.fields:
            headers.addRawHeader(name, value)
        # Retry only safe methods: by default, Twisted would also retry a DELETE. The
        # shared pool reads this flag synchronously in the call below, so it can be set
        # per request.
        self._pool.retryAutomatically = upstream_request.method in SAFE_METHODS
        pending = self._agent.request(
            upstream_request.method,
            url.encode("ascii") + upstream_request.target,
            headers,
            BytesProducer(upstream_request.body) if upstream_request.body else None,
        )
        return classify_failures(pending, self._clock, self._response_timeout_seconds)

    def close(self) -> Deferred[None]:
        """Close the pooled connections to members that are not in use."""
        closing = self._pool.closeCachedConnections()
        return cast("Deferred[None]", closing.addCallback(lambda _: None))


@implementer(IAgentEndpointFactory)
@attrs.define(eq=False)
class _EndpointFactory:
    """Creates the Twisted client endpoint for a member's URL."""

    _connect: Callable[[str], IStreamClientEndpoint]
    _prepare: Callable[[object], None]

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        host = b"[%b]" % uri.host if b":" in uri.host else uri.host
        url = f"{uri.scheme.decode('ascii')}://{host.decode('ascii')}:{uri.port}"
        # The mypy-zope plugin does not see that this class implements the interface.
        return cast(
            IStreamClientEndpoint, _MemberEndpoint(self._connect(url), self._prepare)
        )


@implementer(IStreamClientEndpoint)
@attrs.define(eq=False)
class _MemberEndpoint:
    """
    Connects to a member, and reports any connection failure as
    :class:`RequestNotSentError`.
    """

    _endpoint: IStreamClientEndpoint
    _prepare: Callable[[object], None]

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        def on_connected(protocol: IProtocol) -> IProtocol:
            self._prepare(cast(Protocol, protocol).transport)
            return protocol

        def on_failure(failure: Failure) -> Failure:
            # Report every failure to connect, including a TLS handshake error, as "not
            # sent", so that the proxy tries the next member.
            return Failure(RequestNotSentError(failure.getErrorMessage()))

        attempt: Deferred[IProtocol] = self._endpoint.connect(protocolFactory)
        return cancellable(attempt, on_failure).addCallback(on_connected)


def enable_keepalive(transport: object, *, write_milliseconds: int) -> None:
    """
    Enable TCP keepalive, so that the kernel closes a connection to a dead host.

    A watch can be idle for days, so nothing else would detect the failure.

    :param write_milliseconds: the timeout for sent data to be acknowledged. 0 selects
        the system default of about 15 minutes.
    """
    if isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    if not ITCPTransport.providedBy(transport):
        return
    handle = transport.getHandle()  # type: ignore[attr-defined]  # not in ITCPTransport
    keepalive.enable_keepalive(
        handle,
        idle_seconds=KEEPALIVE_SECONDS,
        interval_seconds=_PROBE_INTERVAL_SECONDS,
        probes=PROBES_MAX,
    )
    if write_milliseconds and hasattr(socket, "TCP_USER_TIMEOUT"):
        handle.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, write_milliseconds
        )
