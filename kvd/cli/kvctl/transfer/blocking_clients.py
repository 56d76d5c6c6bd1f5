"""
The clients of both APIs on kvctl's own connections, for commands that wait for each answer.

Such a command has all flags of the program: a Unix socket, ``--debug``, the names of a discovery
service. Its requests block, so it needs no reactor, and asks from many threads.
"""

# Twisted leaves Failure without annotations:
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
from kvd.cli.kvctl.gateway import connect_gateway
from kvd.cli.kvctl.transfer.clients import ClusterClients, P
from kvd.cli.kvctl.transport import Request
from kvd.client.v3 import Client as V3Client

T = TypeVar("T")
_URL: Final = "http://cluster:80"  # stands for all endpoints: the cluster tries them


@attrs.frozen
class _BufferedResponse:
    """An answer, in the form of Twisted's."""

    code: int
    headers: Headers
    _body: bytes

    def deliverBody(self, protocol: IProtocol) -> None:
        protocol.dataReceived(self._body)
        protocol.connectionLost(Failure(ResponseDone()))


@attrs.frozen
class ClusterHttp:
    """
    Sends the requests of a client by :class:`Cluster`, in the place of treq.

    :param seconds: time limit for one answer; 0: that of the command.
    """

    _cluster: Cluster
    _seconds: float = 0.0

    def request(self, method: str, url: str, **options: Any) -> Deferred[IResponse]:  # noqa: ANN401 -- treq's
        """:raises ClusterError: no endpoint answers."""
        target, headers = url.removeprefix(_URL), options["headers"]
        if "Authorization" in headers:
            self._cluster.transport.authorization = headers["Authorization"]
        request = Request(
            method,
            target,
            options["data"],
            headers.get("Content-Type", ""),
            long_poll=self._seconds > 0,
            anonymous=target.endswith("/authenticate"),
        )
        deadline = time.monotonic() + self._seconds if self._seconds else None
        http_response = self._cluster.send(request, deadline=deadline)
        fields = Headers({name: [text] for name, text in http_response.headers.items()})
        response = _BufferedResponse(http_response.status, fields, http_response.body)
        return succeed(cast(IResponse, response))


class BlockingClusterClients(ClusterClients):
    """A cluster that is asked once, since each of its endpoints was tried then."""

    async def send(
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """:raises ClusterError: no endpoint answers, or not as a member does."""
        try:
            return await request(*args, **kwargs)
        except client.BadResponse:
            raise InvalidResponse(NOT_JSON) from None


def connect_cluster(context: Context) -> tuple[Cluster, tuple[str, str] | None]:
    """
    The cluster of the command's flags; and the user, if it needs a token.

    :raises Failed: it cannot be reached, or the flags cannot be meant.
    """
    if context.text("api") == "2":
        return context.cluster, None
    gateway = connect_gateway(context)
    gateway.authenticate()
    return gateway.cluster, gateway.auth


def make_blocking_clients(
    cluster: Cluster, auth: tuple[str, str] | None = None, *, seconds: float = 0.0
) -> ClusterClients:
    """
    Make the clients of a cluster, for one thread.

    :param seconds: time limit for one answer; 0: that of the command.
    """
    http = ClusterHttp(cluster, seconds)
    # The connections have limits of their own.
    limits = client.Limits(body_bytes_max=1 << 62)
    v2 = client.Client(Clock(), [_URL], http=http, limits=limits)
    v3 = V3Client(Clock(), [_URL], http=http, limits=limits, auth=auth)
    return BlockingClusterClients("cluster", v2, v3, print)


def run_blocking(awaitable: Awaitable[T]) -> T:
    """Carry out something whose requests block, so that it never waits."""
    try:
        next(awaitable.__await__())
    except StopIteration as end:
        return cast(T, end.value)
    raise RuntimeError(
        "a blocking client call unexpectedly waited for an asynchronous result"
    )


def iterate_blocking(items: AsyncIterator[T]) -> Iterator[T]:
    """Iterate over something whose requests block."""
    while (item := run_blocking(anext(items, None))) is not None:
        yield item
