"""A cluster that keys come from or go to, asked until it answers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final, ParamSpec, TypeAlias, TypeVar

import attrs
from twisted.internet.defer import DeferredList, DeferredSemaphore

from kvd.client import Client, ClientError, RequestRejected, Unauthorized
from kvd.client.retries import is_no_response_error
from kvd.client.v3 import Client as V3Client
from kvd.client.v3 import PermissionDenied

P = ParamSpec("P")
T = TypeVar("T")
KeyFilter: TypeAlias = Sequence[bytes] | None
"""Keys that are read alone, in their order; None: all are read."""
MARKER: Final = "kvctl-move"
"""
Name of a key that a target has while it is a copy under way; its value is the id of the source's
cluster. It lets a move go on after an interruption, and keeps another one from a live cluster.
"""
Reporter = Callable[[str], object]
_REQUESTS_MAX: Final = 16
_REPORT_INTERVAL_SECONDS: Final = 10.0
_TOO_OLD: Final = "not capable"  # the error of a feature level that is too low
_TRANSIENT_ERRORS: Final = ("database space exceeded", "too many requests")
"""Refusals that time or an operator mends; a request that is too large has their status, too."""


@attrs.define
class ClusterClients:
    """
    The clients of one cluster.

    :param name: ``source`` or ``target``, for what is told.
    """

    name: str
    v2: Client
    v3: V3Client
    report: Reporter
    _reported_seconds: float = attrs.field(default=float("-inf"), init=False)

    async def send(
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """
        Send a request until it is answered, and say what is waited for.

        :param request: changes no more when it is sent twice; called with all other arguments.
        :raises ClientError: a refusal that time does not mend.
        """
        send = partial(request, *args, **kwargs)
        return await self.v3.retries.until_response(send, retry_if=self._should_retry)

    async def call(self, method: str, **message: Any) -> dict[str, Any]:  # noqa: ANN401
        """Call a method of the v3 API, whose fields have many types; it may be done twice."""
        return await self.send(self.v3.call, method, message, reads=True)

    def _should_retry(self, problem: ClientError) -> bool:
        message = problem.message if isinstance(problem, RequestRejected) else ""
        if not any(
            item in message for item in _TRANSIENT_ERRORS
        ) and not is_no_response_error(problem):
            return False
        now = self.v3.clock.seconds()
        if now - self._reported_seconds >= _REPORT_INTERVAL_SECONDS:
            self._reported_seconds = now
            self.report(f"waiting for the {self.name}: {problem}")
        return True


async def create_if_absent(request: Awaitable[object]) -> bool:
    """Await a request that creates something; False: it exists, as after a lost answer."""
    try:
        await request
    except RequestRejected as problem:
        if "already exists" not in problem.message:
            raise
        return False
    return True


async def is_supported(importing: Awaitable[object]) -> bool:
    """Await an import; return False if the cluster has none, or not for this user."""
    try:
        await importing
    except (PermissionDenied, Unauthorized):
        return False
    except RequestRejected as problem:
        if problem.status != HTTPStatus.NOT_FOUND and _TOO_OLD not in problem.message:
            raise
        return False
    return True


async def for_each(
    items: Iterable[T], work: Callable[[T], Coroutine[Any, Any, object]]
) -> None:
    """Do something for each item, some at a time; the first error is raised at the end."""
    semaphore = DeferredSemaphore(_REQUESTS_MAX)
    pending = [semaphore.run(work, item) for item in items]
    # Failures among results: Twisted's annotations know only these.
    outcomes: list[tuple[bool, Any]] = await DeferredList(pending, consumeErrors=True)
    for succeeded, result in outcomes:
        if not succeeded:
            result.raiseException()
