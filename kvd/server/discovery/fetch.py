"""HTTP client for a discovery service, with a timeout and a response size limit."""

# Relax mypy, because Twisted has no type annotations for its HTTP client and Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import Final, NoReturn, cast
from urllib.parse import urljoin, urlsplit

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.error import ConnectError, ConnectionClosed, DNSLookupError
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator, IReactorTime
from twisted.python.failure import Failure
from twisted.web.client import (
    Agent,
    BrowserLikePolicyForHTTPS,
    ProxyAgent,
    ResponseFailed,
)
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IPolicyForHTTPS, IResponse

from kvd.base.reactor import Reactor
from kvd.net.http_client import (
    BytesProducer,
    HostnameVerifier,
    ResponseTooLargeError,
    cancellable,
    collect_body,
    connection_pool,
    describe_failure,
)
from kvd.net.tls.port import HandshakeError
from kvd.server.discovery.failures import DiscoveryFailed, TimedOut, Unreachable
from kvd.server.discovery.registry import DiscoveryResponse

BYTES_MAX: Final = 1 << 20
"""Maximum size of a response body: about ten times what 100 members need."""

REDIRECTS_MAX: Final = 10
"""Maximum number of redirects that one request follows, as in etcd."""

CONNECT_SECONDS: Final = 30.0
"""Timeout for establishing a connection, as in etcd."""

_REDIRECT_CODES: Final = frozenset({301, 302, 303, 307, 308})


def make_agent(reactor: Reactor, proxy: str) -> IAgent:
    """
    Create an HTTP agent that does not use persistent connections.

    :param proxy: the ``http://host:port`` of an HTTP proxy, or an empty string.
    """
    pool = connection_pool(reactor, persistent=False)
    if not proxy:
        policy = cast(IPolicyForHTTPS, _SystemTrustPolicy())
        agent: IAgent = Agent(reactor, policy, CONNECT_SECONDS, pool=pool)
        return agent
    parts = urlsplit(proxy)
    endpoint = HostnameEndpoint(
        reactor, parts.hostname or "", parts.port or 80, CONNECT_SECONDS
    )
    proxied: IAgent = ProxyAgent(endpoint, reactor, pool)
    return proxied


class _SystemTrustPolicy(BrowserLikePolicyForHTTPS):
    """A TLS policy that trusts the system's CA certificates."""

    def creatorForNetloc(
        self, hostname: bytes, port: int
    ) -> IOpenSSLClientConnectionCreator:
        options = super().creatorForNetloc(hostname, port)
        return HostnameVerifier(options, hostname.decode("ascii"))


@attrs.frozen(kw_only=True)
class DiscoveryHttpClient:
    """
    Implements :class:`Fetch` with a Twisted agent.

    Redirects are followed with the same method, as in etcd.

    :ivar is_proxied: True if the agent uses an HTTP proxy. Redirects to ``https`` are
        then rejected, because the proxy would receive the request in plain text.
    """

    agent: IAgent
    clock: IReactorTime
    is_proxied: bool = False

    def __call__(
        self,
        method: str,
        url: str,
        *,
        form: str = "",
        seconds: float,
        json: str = "",
        token: str = "",
    ) -> Deferred[DiscoveryResponse]:
        """
        Send a request to the discovery service, as specified by :class:`Fetch`.

        :param json: a JSON body to send instead of a form. It may contain credentials,
            so redirects are not followed.
        :param token: the v3 authentication token, if any.
        """
        headers = Headers({b"accept": [b"application/json"]})
        if form:
            headers.addRawHeader(b"content-type", b"application/x-www-form-urlencoded")
        if token:
            headers.addRawHeader(b"authorization", token.encode())

        def on_timeout(_: object, seconds: float) -> NoReturn:
            raise TimedOut(f"no response within {seconds:g} s")

        def on_invalid_redirect(failure: Failure) -> NoReturn:
            failure.trap(ValueError)
            raise DiscoveryFailed(
                f"discovery: redirected to an invalid URL: {failure.value}"
            )

        fetching = Deferred.fromCoroutine(
            self._request(method, url, headers, form or json, redirects=not json)
        )
        fetching.addErrback(on_invalid_redirect)
        return fetching.addTimeout(seconds, self.clock, on_timeout)

    async def _request(
        self, method: str, url: str, headers: Headers, text: str, *, redirects: bool
    ) -> DiscoveryResponse:
        for _ in range(REDIRECTS_MAX + 1):
            pending = self.agent.request(
                method.encode("ascii"),
                url.encode("ascii"),
                headers,
                BytesProducer(text.encode("ascii")) if text else None,
            )
            response = await cancellable(pending, _classify_failure)
            collected = collect_body(response, bytes_max=BYTES_MAX)
            body = await cancellable(collected, _classify_failure)
            if not redirects or response.code not in _REDIRECT_CODES:
                retry_after = _header_value(response, b"retry-after")
                return DiscoveryResponse(
                    response.code, _parse_etcd_index(response), body, retry_after
                )
            url = urljoin(url, _header_value(response, b"location"))
            scheme, moved = urlsplit(url).scheme, f"discovery: redirected to {url}"
            if scheme not in {"http", "https"}:
                raise DiscoveryFailed(moved)
            if scheme == "https" and self.is_proxied:
                raise DiscoveryFailed(
                    f"{moved}, but discovery-proxy does not support https"
                )
        raise DiscoveryFailed(f"discovery: too many redirects, the last one to {url}")


def _classify_failure(failure: Failure) -> Failure:
    """Convert a request failure to a retryable or a permanent discovery error."""
    if failure.check(ResponseTooLargeError):
        why = f"discovery: bad discovery endpoint: {failure.value}"
        return Failure(DiscoveryFailed(why))
    if failure.check(
        ConnectError, ConnectionClosed, DNSLookupError, ResponseFailed, HandshakeError
    ):
        return Failure(Unreachable(describe_failure(failure)))
    return failure


def _header_value(response: IResponse, name: bytes) -> str:
    values: list[bytes] = response.headers.getRawHeaders(name) or [b""]
    return values[-1].decode("ascii", "backslashreplace")


def _parse_etcd_index(response: IResponse) -> int:
    text = _header_value(response, b"x-etcd-index")
    return int(text) if text.isdecimal() and len(text) < 20 else 0
