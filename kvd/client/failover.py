"""Sends a request to one endpoint after the other, as long as that is safe."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

import attrs
from twisted.internet.defer import Deferred

from kvd.client.documents import parse_etcd_index
from kvd.client.endpoints import Endpoints
from kvd.client.errors import (
    Attempt,
    BadResponse,
    Closed,
    LimitExceeded,
    NoResponse,
    Unacknowledged,
)
from kvd.client.hold import with_cleanup
from kvd.client.limits import Limits
from kvd.client.wire import HttpTransport, RawResponse, Request
from kvd.net.http_client import (
    RequestNotSentError,
    ResponseLostError,
    ResponseTooLargeError,
)

T = TypeVar("T")


@attrs.define(kw_only=True, eq=False)
class Failover:
    """
    Sends requests to the cluster's endpoints in turn, until one answers.

    ::

        what came of it             a read          a write
        not sent                    next endpoint   next endpoint
        no answer, or half of one   next endpoint   OutcomeUnknown
        status 500 and up           next endpoint   OutcomeUnknown
        longer than is taken        BadResponse       BadResponse
        any other answer            the answer      the answer

    :param observe: called with endpoint and request before each try.
    :ivar highest_revision: the highest v3 revision or v2 index that is known to have
        existed. A watch that starts above it may be waiting for the future.
    """

    _wire: HttpTransport
    endpoints: Endpoints
    _limits: Limits
    _observe: Callable[[str, Request], None] | None
    _pending: int = attrs.field(default=0, init=False)
    _long_polls: set[Deferred[RawResponse]] = attrs.field(factory=set, init=False)
    closed: bool = attrs.field(default=False, init=False)
    highest_revision: int = attrs.field(default=0, init=False)

    def note_revision(self, revision: int) -> None:
        """Record that the cluster has reached a v3 revision or v2 index."""
        self.highest_revision = max(self.highest_revision, revision)

    async def send(self, request: Request, only: Sequence[str] = ()) -> RawResponse:
        """
        Send a request; fires with the first answer.

        :param only: these endpoints instead of all.
        :raises NoResponse: nothing was changed.
        :raises OutcomeUnknown: something may have been.
        :raises LimitExceeded: too many are under way already.
        :raises Closed:
        """
        if self._pending >= self._limits.pending_max:
            raise LimitExceeded(
                f"{self._pending} requests are already in flight (Limits.pending_max)"
            )
        self._pending += 1
        try:
            return await self._try_endpoints(request, only)
        finally:
            self._pending -= 1

    def send_and_parse(
        self,
        request: Request,
        parse: Callable[[RawResponse], T],
        only: Sequence[str] = (),
    ) -> Deferred[T]:
        """Send a request; fires with what the reader makes of its answer."""
        return Deferred.fromCoroutine(self.send(request, only)).addCallback(parse)

    def long_poll(self, request: Request, endpoint: str) -> Deferred[RawResponse]:
        """
        Send a request to one endpoint, whose answer may come at any time; ends with the
        client.

        :raises LimitExceeded: too many wait already.
        """
        if len(self._long_polls) >= self._limits.watches_max:
            raise LimitExceeded(
                f"{len(self._long_polls)} watches are already open (Limits.watches_max)"
            )
        response = Deferred.fromCoroutine(self._try_endpoints(request, (endpoint,)))
        self._long_polls.add(response)
        return with_cleanup(lambda: self._long_polls.discard(response), response)

    def close(self) -> None:
        """Send no more requests, and end those whose answers may never come."""
        self.closed = True
        for response in tuple(self._long_polls):
            response.cancel()

    async def _try_endpoints(
        self, request: Request, only: Sequence[str]
    ) -> RawResponse:
        attempts: list[Attempt] = []
        may_be_applied = False
        for endpoint in only or self.endpoints.in_order:
            if self.closed:
                raise Closed("the client is closed")
            if self._observe is not None:
                self._observe(endpoint, request)
            try:
                response = await self._wire.send(endpoint, request)
            except RequestNotSentError as error:
                self.endpoints.mark_failed(endpoint)
                attempts.append(Attempt(endpoint, str(error)))
                continue
            except ResponseTooLargeError as error:
                raise BadResponse(endpoint, str(error)) from None
            except ResponseLostError as error:
                self.endpoints.mark_failed(endpoint)
                attempts.append(Attempt(endpoint, str(error)))
            else:
                is_final = response.status < 500 or response.status in request.final
                if is_final:
                    self.endpoints.mark_responsive(endpoint)
                    self.note_revision(parse_etcd_index(response))
                    # A refusal does not tell whether an earlier attempt took effect.
                    if response.status == 200 or not may_be_applied:
                        return response
                else:
                    self.endpoints.mark_failed(endpoint)
                body = response.body[:200].decode(errors="replace").strip()
                attempts.append(Attempt(endpoint, f"status {response.status}: {body}"))
                if is_final:
                    break
            may_be_applied = request.changes
            if not request.idempotent:
                raise Unacknowledged(attempts)
        raise (Unacknowledged if may_be_applied else NoResponse)(attempts)
