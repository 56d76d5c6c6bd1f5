"""
Runs the v2 and v3 Twisted clients over kvctl's blocking HTTP transport.

``export`` and ``import`` use these clients in order to support all global flags,
including Unix sockets, ``--debug`` and SRV discovery. Requests block, so no reactor is
needed, and concurrency comes from threads.
"""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final, TypeVar, cast

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse

from kvd import client
from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import NOT_JSON, InvalidResponse
from kvd.cli.kvctl.gateway import connect_gateway, translate_errors
from kvd.cli.kvctl.transfer.clients import ClusterClients, P
from kvd.cli.kvctl.transport import Request
from kvd.client.v3 import Client as V3Client

T = TypeVar("T")
# The placeholder URL given to kvd's client library. kvctl's ``Cluster`` replaces it
# with a real endpoint for each request.
_URL: Final = "http://cluster:80"


@attrs.frozen
class _BufferedResponse:
    """A fully read HTTP response that imitates Twisted's ``IResponse``."""

    code: int
    headers: Headers
    _body: bytes

    def deliverBody(self, protocol: IProtocol) -> None:
        protocol.dataReceived(self._body)
        protocol.connectionLost(Failure(ResponseDone()))


@attrs.frozen
class BlockingHttpAdapter:
    """
    A replacement for treq that sends a client's requests through :class:`Cluster`.

    :param seconds: the timeout per request, or 0 to use the command's timeout.
    """

    _cluster: Cluster
    _seconds: float = 0.0

    def request(self, method: str, url: str, **options: Any) -> Deferred[IResponse]:  # noqa: ANN401 -- treq's signature
        """
        Send a request synchronously, and return an already fired Deferred.

        :raises ClusterError: if no endpoint responds.
        """
        target, headers = url.removeprefix(_URL), options["headers"]
        request = Request(
            method,
            target,
            options["data"],
            headers.get("Content-Type", ""),
            long_poll=self._seconds > 0,
            anonymous=target.endswith("/authenticate"),
            token=headers.get("Authorization", ""),
        )
        deadline = time.monotonic() + self._seconds if self._seconds else None
        http_response = self._cluster.send(request, deadline=deadline)
        fields = Headers({name: [text] for name, text in http_response.headers.items()})
        response = _BufferedResponse(http_response.status, fields, http_response.body)
        return succeed(cast(IResponse, response))


class BlockingClusterClients(ClusterClients):
    """Clients that do not retry, because ``Cluster`` already tries every endpoint."""

    async def send(
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """
        Send a request once.

        :raises ClusterError: if no endpoint returns a valid response.
        """
        try:
            return await request(*args, **kwargs)
        except client.BadResponse:
            raise InvalidResponse(NOT_JSON) from None


def connect_cluster(context: Context) -> tuple[Cluster, tuple[str, str] | None]:
    """
    Connect to the cluster. Return the connection, and any v3 user name and password.

    :raises CommandError: if the cluster is unreachable or the flags are invalid.
    """
    if context.string_flag("api") == "2":
        return context.cluster, None
    gateway = connect_gateway(context)
    with translate_errors():
        gateway.authenticate()
    return gateway.cluster, gateway.auth


def make_blocking_clients(
    cluster: Cluster, auth: tuple[str, str] | None = None, *, seconds: float = 0.0
) -> ClusterClients:
    """
    Create blocking v2 and v3 clients for use by a single thread.

    :param seconds: the timeout per request, or 0 to use the command's timeout.
    """
    http = BlockingHttpAdapter(cluster, seconds)
    # Disable the clients' response size limit, because kvctl's transport has its own.
    limits = client.Limits(body_bytes_max=1 << 62)
    v2 = client.Client(Clock(), [_URL], http=http, limits=limits)
    v3 = V3Client(Clock(), [_URL], http=http, limits=limits, auth=auth)
    return BlockingClusterClients("cluster", v2, v3, print)


def run_blocking(awaitable: Awaitable[T]) -> T:
    """
    Return the result of an awaitable that only makes blocking calls and never suspends.
    """
    try:
        next(awaitable.__await__())
    except StopIteration as end:
        return cast(T, end.value)
    raise RuntimeError(
        "a blocking client call unexpectedly waited for an asynchronous result"
    )


def iterate_blocking(items: AsyncIterator[T]) -> Iterator[T]:
    """Iterate synchronously over an async iterator that only makes blocking calls."""
    while (item := run_blocking(anext(items, None))) is not None:
        yield item
