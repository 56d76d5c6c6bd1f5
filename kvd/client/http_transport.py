"""
Sends one HTTP request to one endpoint with treq.

Its errors distinguish a request that was never sent from one whose response was lost.
"""

# Twisted has no type annotations for Failure and parts of its HTTP client.
# mypy: allow-untyped-calls

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from math import inf
from typing import Any, Final, Protocol, cast

import attrs
from hyperlink import EncodedURL
from treq.client import HTTPClient
from twisted.internet.defer import Deferred, succeed
from twisted.internet.endpoints import HostnameEndpoint, wrapClientTLS
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.web.client import URI, Agent, HTTPConnectionPool
from twisted.web.iweb import IAgentEndpointFactory, IResponse
from zope.interface import implementer

from kvd.base.deprecation import renamed
from kvd.base.reactor import Reactor
from kvd.client.limits import Limits
from kvd.client.private_reactor import PrivateEndpoint, PrivateReactor
from kvd.client.tls import TLS, ClientTlsPolicy
from kvd.net.http.headers import CLIENT_CERTIFICATE_OPTION
from kvd.net.http_client import (
    BytesProducer,
    classify_failures,
    collect_body,
    connection_pool,
)

FORM: Final = "application/x-www-form-urlencoded"
JSON: Final = "application/json"


@renamed(
    answer_seconds="response_seconds", patient="long_poll", repeatable="idempotent"
)
@attrs.frozen
class Request:
    """
    An HTTP request that can be sent to any endpoint.

    :ivar target: the URL-encoded path and query string.
    :ivar long_poll: True if there is no timeout for the response body.
    :ivar final: the statuses of 500 or higher that count as a definite response.
    :ivar idempotent: True if the request is safe to repeat. A GET is always safe.
    :ivar changes: True if the request modifies data even though it is idempotent. Its
        outcome is then unknown if it was sent and no response arrives.
    :ivar authorization: an ``Authorization`` header to send instead of the client's
        own.
    :ivar response_seconds: a timeout for each endpoint, used if shorter than the
        client's.
    :ivar read_body: a function that consumes the body of a 200 response as it arrives.
        If None, the body is buffered. A client error that it raises fails the request.
    :ivar wants_body: called with the response headers. If it returns False, the
        connection is closed and the response has an empty body.
    """

    method: str
    target: str
    body: bytes = attrs.field(default=b"", repr=False)
    content_type: str = ""
    long_poll: bool = False
    final: frozenset[int] = frozenset()
    idempotent: bool = attrs.field()
    changes: bool = False
    authorization: str = attrs.field(default="", repr=False)
    response_seconds: float = inf
    read_body: Callable[[IResponse], Deferred[bytes]] | None = attrs.field(
        default=None, repr=False
    )
    wants_body: Callable[[dict[str, str]], bool] | None = attrs.field(
        default=None, repr=False
    )

    @idempotent.default
    def _default_idempotent(self) -> bool:
        return self.method == "GET"


def json_request(method: str, target: str, document: object) -> Request:
    """Build a request whose body is a JSON document."""
    return Request(method, target, json.dumps(document).encode(), JSON)


@attrs.frozen
class RawResponse:
    """The unparsed HTTP response from one endpoint."""

    endpoint: str
    status: int
    headers: dict[str, str]
    body: bytes = attrs.field(repr=False)


class HttpClientLike(Protocol):
    """The part of treq that a client uses, so that a test may replace it."""

    # The options are typed as Any, because treq's options have many types.
    def request(
        self,
        method: str,
        url: str,
        **options: Any,  # noqa: ANN401
    ) -> Deferred[IResponse]: ...


class _Ipv6CapableUrl(EncodedURL):
    """A URL that allows an IPv6 host, which hyperlink rejects as an invalid name."""

    def to_uri(self) -> EncodedURL:
        if ":" not in self.host:
            return super().to_uri()
        return self.replace(host="name").to_uri().replace(host=self.host)


class _Ipv6CapableHttpClient(HTTPClient):
    # The URL, options and result are typed as Any, because they only pass through to
    # treq.
    def request(self, method: str, url: Any, **more: Any) -> Any:  # noqa: ANN401
        return super().request(method, _Ipv6CapableUrl.from_text(url), **more)


@implementer(IAgentEndpointFactory)
@attrs.frozen
class _EndpointFactory:
    """
    Creates endpoints as ``Agent`` does, but with the client's own reactor for TLS.

    ``Agent``'s endpoints would schedule TLS writes on the global reactor.
    """

    _reactor: Reactor
    _policy: ClientTlsPolicy
    _connect_seconds: float

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        is_private = isinstance(self._reactor, PrivateReactor)
        endpoint = (PrivateEndpoint if is_private else HostnameEndpoint)(
            self._reactor, uri.host.decode("ascii"), uri.port, self._connect_seconds
        )
        if uri.scheme == b"http":
            return endpoint
        creator = self._policy.creatorForNetloc(uri.host, uri.port)
        return wrapClientTLS(creator, endpoint, clock=self._reactor)


class HttpTransport:
    """
    Sends HTTP requests over one client's connection pool.

    :param http: a replacement HTTP client. If None, treq is used with a new pool.
    :param auth: a user name and password for Basic authentication.
    """

    def __init__(
        self,
        *,
        reactor: Reactor,
        limits: Limits,
        tls: TLS | None,
        auth: tuple[str, str] | None,
        http: HttpClientLike | None,
    ) -> None:
        self._clock: IReactorTime = reactor
        self._limits = limits
        self._headers = {"User-Agent": "kvd-client", "Accept": JSON}
        if auth is not None:
            credentials = base64.b64encode(":".join(auth).encode()).decode("ascii")
            self._headers["Authorization"] = f"Basic {credentials}"
        if tls is not None and tls.certificate:
            self._headers["Connection"] = CLIENT_CERTIFICATE_OPTION
        self._pool: HTTPConnectionPool | None = None
        self._http: HttpClientLike = (
            self._make_treq_client(reactor, tls or TLS()) if http is None else http
        )

    def _make_treq_client(self, reactor: Reactor, tls: TLS) -> HttpClientLike:
        pool = self._pool = connection_pool(reactor)
        # Disable Twisted's automatic retries, because only ``Failover`` knows whether a
        # request is safe to send again.
        pool.retryAutomatically = False
        pool.maxPersistentPerHost = self._limits.idle_max
        pool.cachedConnectionTimeout = cast(int, self._limits.idle_seconds)
        endpoints = _EndpointFactory(
            reactor, ClientTlsPolicy(tls), self._limits.connect_seconds
        )
        agent = Agent.usingEndpointFactory(reactor, endpoints, pool)
        return cast(
            HttpClientLike,
            _Ipv6CapableHttpClient(agent, data_to_body_producer=BytesProducer),
        )

    async def send(self, endpoint: str, request: Request) -> RawResponse:
        """
        Send a request to one endpoint, without retrying.

        :raises RequestNotSentError: the request did not reach the server.
        :raises ResponseLostError: the response is missing, truncated or late.
        :raises ResponseTooLargeError: the response exceeds ``Limits.body_bytes_max``.
        """
        clock = self._clock
        seconds = min(request.response_seconds, self._limits.request_seconds)
        start_seconds = clock.seconds()
        headers = dict(self._headers)
        if request.content_type:
            headers["Content-Type"] = request.content_type
        if request.authorization:
            headers["Authorization"] = request.authorization
        pending = self._http.request(
            request.method,
            endpoint + request.target,
            headers=headers,
            data=request.body or None,
            allow_redirects=False,
            unbuffered=True,
            reactor=clock,
        )
        response = await classify_failures(pending, clock, seconds)
        if request.read_body is not None and response.code == 200:
            reading = request.read_body(response)
        else:
            reading = collect_body(response, bytes_max=self._limits.body_bytes_max)
        fields = _response_headers_as_dict(response)
        if request.wants_body is not None and not request.wants_body(fields):
            reading.addErrback(lambda _: None).cancel()
            return RawResponse(endpoint, response.code, fields, b"")
        # Apply no timeout to the body of a long poll or a stream, which can stay open
        # indefinitely. If a streaming request was rejected, its error body does get the
        # timeout.
        is_endless = request.long_poll and (
            request.read_body is None or response.code == 200
        )
        body = await classify_failures(
            reading,
            clock,
            None if is_endless else seconds,
            spent_seconds=clock.seconds() - start_seconds,
        )
        return RawResponse(endpoint, response.code, fields, body)

    def close(self) -> Deferred[None]:
        """Close the idle connections, and fire when they are closed."""
        if self._pool is None:
            return succeed(None)
        closing = self._pool.closeCachedConnections()
        return cast("Deferred[None]", closing.addCallback(lambda _: None))


def _response_headers_as_dict(response: IResponse) -> dict[str, str]:
    return {
        name.decode("latin-1").lower(): values[-1].decode("latin-1")
        for name, values in response.headers.getAllRawHeaders()
    }
