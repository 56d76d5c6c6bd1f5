"""Forwards client requests, trying each member in turn until one responds."""

from __future__ import annotations

from collections import Counter, defaultdict
from enum import Enum
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.base.gocompat import strings
from kvd.base.histogram import Histogram, exponential_bounds
from kvd.net.admission.shared_limit import SharedLimit
from kvd.net.http import common_responses
from kvd.net.http.chunked_body import TOO_LARGE
from kvd.net.http.exchange import AnyResponse, Request, Response
from kvd.net.http_client import RequestNotSentError, ResponseLostError
from kvd.server.proxy.client import SAFE_METHODS, UpstreamClient, UpstreamRequest
from kvd.server.proxy.endpoints import Upstreams
from kvd.server.proxy.header_fields import request_fields
from kvd.server.proxy.relay import relay_response

_METHODS: Final = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE"})
# The metric label for all nonstandard HTTP methods. Sharing one label keeps clients
# from creating unlimited time series.
_OTHER: Final = "other"
# The bounds of the latency histogram in seconds, the same as in etcd.
_LATENCY_BUCKETS: Final = exponential_bounds(0.0005, 13)
# Query parameters that make a GET a watch, whose response may never finish.
_WATCH_PARAMETERS: Final = [
    f"&wait={true}&" for true in ("1", "t", "T", "true", "True", "TRUE")
]
_NO_ENDPOINT: Final = common_responses.json_error(
    503, "httpproxy: zero endpoints currently available"
)
_TOO_MANY_BODIES: Final = common_responses.json_error(
    503, "httpproxy: too many request bodies"
)
_TOO_LARGE: Final = common_responses.json_error(
    413, "httpproxy: request body too large"
)


class DropReason(Enum):
    """
    Why the proxy failed to forward a request: a label of ``etcd_proxy_dropped_total``.
    """

    NO_BODY = "failed_reading_body"
    NO_ENDPOINT = "zero_endpoints"
    NOT_SENT = "failed_sending_request"
    NO_RESPONSE = "failed_getting_response"


class ForwardingStats:
    """
    Counters of requests, responses and failures since startup, by HTTP method.

    :ivar latency_seconds: histograms of the members' response times, excluding watches.
    """

    def __init__(self) -> None:
        self.requests = Counter[str]()
        self.handled = Counter[tuple[str, int]]()
        self.dropped = Counter[tuple[str, DropReason]]()
        self.latency_seconds = defaultdict[str, Histogram](
            lambda: Histogram(_LATENCY_BUCKETS)
        )


def _method_label(method: str) -> str:
    return method if method in _METHODS else _OTHER


@attrs.define(kw_only=True, eq=False)
class Forwarder:
    """
    Forwards requests to the members.

    ::

        body received -> first endpoint -- any response --> relay it to the client
                              | no connection, or no response to a GET or HEAD
                              v
                         next endpoint ... none left --> 502

    A write that may have taken effect is never retried.

    :param read_seconds: the idle timeout for a member's response, or 0 for none.
    :param bodies: limits the total bytes of request bodies that await a response. A
        lock request may wait indefinitely.
    """

    endpoints: Upstreams
    _upstream: UpstreamClient
    bodies: SharedLimit
    counts: ForwardingStats
    _clock: IReactorTime
    _read_seconds: float

    def forward(
        self, request: Request, *, host: bytes | None
    ) -> Response | Deferred[AnyResponse]:
        """
        Forward a request to a member, and return the member's response.

        :param host: the host that the client requested, or None if it sent none.
        """
        counts, label = self.counts, _method_label(request.method)
        counts.requests[label] += 1
        if request.form_problem:
            counts.dropped[label, DropReason.NO_BODY] += 1
            return _unreadable_body_response(request.form_problem)
        urls = self.endpoints.available()
        if not urls:
            counts.dropped[label, DropReason.NO_ENDPOINT] += 1
            return _NO_ENDPOINT
        upstream_request = UpstreamRequest(
            method=request.method.encode("ascii"),
            target=_request_target(request),
            fields=request_fields(
                request.headers.fields, client=request.client.address, host=host
            ),
            body=request.body,
        )
        endless = request.method == "GET" and _is_watch(request.query)
        reservation = request.client.address, len(request.body)
        # Only requests with a body count against the client's memory limit. Others are
        # forwarded even if the client has reached it.
        if request.body and not self.bodies.acquire(*reservation):
            counts.dropped[label, DropReason.NO_BODY] += 1
            return _TOO_MANY_BODIES

        def release_body(result: AnyResponse | Failure) -> AnyResponse | Failure:
            self.bodies.release(*reservation)
            return result

        forwarding = self._try_endpoints(urls, upstream_request, endless=endless)
        return Deferred.fromCoroutine(forwarding).addBoth(release_body)

    async def _try_endpoints(
        self, urls: tuple[str, ...], upstream_request: UpstreamRequest, *, endless: bool
    ) -> AnyResponse:
        method = upstream_request.method.decode("ascii")
        counts, label = self.counts, _method_label(method)
        started = self._clock.seconds()
        for tried, url in enumerate(urls, start=1):
            try:
                response = await self._upstream.send(url, upstream_request)
            except (RequestNotSentError, ResponseLostError) as problem:
                self.endpoints.mark_failed(url, str(problem))
                counts.dropped[label, DropReason.NOT_SENT] += 1
                is_safe = upstream_request.method in SAFE_METHODS
                if isinstance(problem, ResponseLostError) and not is_safe:
                    counts.dropped[label, DropReason.NO_RESPONSE] += 1
                    return _bad_gateway_response(
                        tried, "; the request may have taken effect"
                    )
            else:
                counts.handled[label, response.code] += 1
                if not endless:
                    counts.latency_seconds[label].observe(
                        self._clock.seconds() - started
                    )
                return relay_response(
                    response,
                    method,
                    endless=endless,
                    clock=self._clock,
                    read_seconds=self._read_seconds,
                )
        counts.dropped[label, DropReason.NO_RESPONSE] += 1
        return _bad_gateway_response(len(urls))


def _is_watch(query: str) -> bool:
    parameters = f"&{query}&"
    return any(wait in parameters for wait in _WATCH_PARAMETERS)


def _request_target(request: Request) -> bytes:
    """Return the request's path and query, escaped so that any server accepts them."""
    target = strings.escape_path(request.path.encode("utf-8", "surrogateescape"))
    if not request.query:
        return target.encode("ascii")
    query = strings.escape_query(request.query.encode("utf-8", "surrogateescape"))
    return f"{target}?{query}".encode("ascii")


def _unreadable_body_response(problem: str) -> Response:
    if problem == TOO_LARGE:
        return _TOO_LARGE
    return common_responses.json_error(
        500, f"httpproxy: failed to read request body: {problem}"
    )


def _bad_gateway_response(tried: int, more: str = "") -> Response:
    return common_responses.json_error(
        502, f"httpproxy: unable to get response from {tried} endpoint(s){more}"
    )
