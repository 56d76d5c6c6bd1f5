"""The v2 and v3 clients for the source or target of a transfer, with retries."""

import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from http import HTTPStatus
from math import inf
from typing import Any, Final

import attrs
from twisted.internet.defer import DeferredList, DeferredSemaphore

from kvd.base.reactor import Reactor
from kvd.cli.kvctl.connection.library import client_options
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.errors import CommandError
from kvd.client import ClientError, Limits, OutcomeUnknown, RequestRejected
from kvd.client.retries import is_no_response_error
from kvd.client.v2 import Client, Unauthorized
from kvd.client.v3 import Client as V3Client
from kvd.client.v3 import PermissionDenied
from kvd.net.client_protocol import ErrorKind, error_kind

type KeyFilter = Sequence[bytes] | None
"""A sorted list of keys to read, or None to read all keys."""
type Reporter = Callable[[str], object]
LIMITS: Final = Limits(
    request_seconds=30.0,
    body_bytes_max=32 << 20,
    changes_max=500,
    idle_max=16,
    # A write that is repeated early could be overtaken by a later one of the same key.
    probe_seconds=30.0,
)
_REQUESTS_MAX: Final = 16
_REPORT_INTERVAL_SECONDS: Final = 10.0
# The error text with which kvd rejects an import request until all members have been
# upgraded to support imports.
_TOO_OLD: Final = "not capable"
_TRANSIENT_ERRORS: Final = (ErrorKind.NO_SPACE, ErrorKind.OVERLOADED)
"""Errors that are retried, because waiting or an operator can resolve them."""


@attrs.define
class ClusterClients:
    """
    The v2 and v3 clients of one cluster.

    :param name: ``source`` or ``target``, for use in messages.
    :param retry_seconds: how long a request is retried.
    :ivar last_error: the last permanent error, which shows which cluster raised it.
    """

    name: str
    v2: Client
    v3: V3Client
    report: Reporter
    retry_seconds: float = inf
    last_error: ClientError | None = attrs.field(default=None, init=False)
    _reported_seconds: float = attrs.field(default=-inf, init=False)

    async def send[**P, T](
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """
        Send a request, retrying transient errors and reporting the wait periodically.

        :param request: an idempotent client method, which is called with the remaining
            arguments.
        :raises ClientError: if the error is permanent.
        """
        return await self._retry(partial(request, *args, **kwargs), self._should_retry)

    async def send_once[**P, T](
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like :meth:`send`, but never repeat a write that may have been applied."""

        def retry_if(error: ClientError) -> bool:
            return not isinstance(error, OutcomeUnknown) and self._should_retry(error)

        return await self._retry(partial(request, *args, **kwargs), retry_if)

    async def _retry[T](
        self, send: Callable[[], Awaitable[T]], retry_if: Callable[[ClientError], bool]
    ) -> T:
        deadline = self.v3.clock.seconds() + self.retry_seconds
        try:
            return await self.v3.retries.until_response(
                send, retry_if=retry_if, deadline_seconds=deadline
            )
        except ClientError as error:
            self.last_error = error
            raise

    async def call(self, method: str, **message: Any) -> dict[str, Any]:  # noqa: ANN401
        """Call an idempotent v3 method by name, retrying transient errors."""
        return await self.send(self.v3.call, method, message, reads=True)

    async def close(self) -> None:
        await self.v2.close()
        await self.v3.close()

    def _should_retry(self, problem: ClientError) -> bool:
        message = problem.message if isinstance(problem, RequestRejected) else ""
        is_transient = error_kind(message) in _TRANSIENT_ERRORS
        if not is_transient and not is_no_response_error(problem):
            return False
        now = self.v3.clock.seconds()
        if now - self._reported_seconds >= _REPORT_INTERVAL_SECONDS:
            self._reported_seconds = now
            self.report(f"waiting for the {self.name}: {problem}")
        return True


def make_clients(
    reactor: Reactor,
    report: Reporter,
    name: str,
    urls: Sequence[str],
    files: TlsFiles,
    auth: tuple[str, str] | None,
    **options: Any,  # noqa: ANN401 -- further arguments of the clients
) -> ClusterClients:
    """
    Create the v2 and v3 clients for one cluster.

    They use only the given URLs. An advertised URL such as ``localhost`` could reach
    the other cluster from this host.

    :raises CommandError: if the flags are invalid.
    """
    # The library would log each outage, which ``report`` already covers.
    logging.getLogger("kvd.client").addHandler(logging.NullHandler())
    try:
        options = {"limits": LIMITS, **client_options(urls, files, auth), **options}
        v2, v3 = Client(reactor, urls, **options), V3Client(reactor, urls, **options)
    except (OSError, ValueError) as problem:
        raise CommandError(f"invalid {name} options: {problem}") from None
    return ClusterClients(name, v2, v3, report)


async def create_if_absent(request: Awaitable[object]) -> bool:
    """
    Await a request that creates a user, role or lease. Return False if it already
    exists.

    That also happens if the request succeeded, but was retried after a lost response.
    """
    try:
        await request
    except RequestRejected as problem:
        if "already exists" not in problem.message:
            raise
        return False
    return True


async def try_import(importing: Awaitable[object]) -> bool:
    """
    Await a request to kvd's key import API. Return False if the cluster does not
    support or permit it.
    """
    try:
        await importing
    except PermissionDenied, Unauthorized:
        return False
    except RequestRejected as problem:
        if problem.status != HTTPStatus.NOT_FOUND and _TOO_OLD not in problem.message:
            raise
        return False
    return True


async def run_concurrently[T](
    items: Iterable[T],
    work: Callable[[T], Coroutine[Any, Any, object]],
    limit: int = _REQUESTS_MAX,
) -> None:
    """
    Run ``work`` on all items with bounded concurrency, then raise the first error.

    A single item is awaited directly, which saves 8 % of an ordered import's CPU time.
    """
    items = list(items)
    if len(items) == 1:
        await work(items[0])
        return
    semaphore = DeferredSemaphore(limit)
    pending = [semaphore.run(work, item) for item in items]
    # Results may be Failures, which Twisted's annotations do not express.
    outcomes: list[tuple[bool, Any]] = await DeferredList(pending, consumeErrors=True)
    for succeeded, result in outcomes:
        if not succeeded:
            result.raiseException()
