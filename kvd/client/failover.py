"""Sends a request to one endpoint after another, for as long as a retry is safe."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import SystemRandom
from typing import Final, TypeVar

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvd.client.endpoints import Endpoints
from kvd.client.errors import (
    Attempt,
    BadResponse,
    Closed,
    LimitExceeded,
    NoResponse,
    Overloaded,
    Unacknowledged,
)
from kvd.client.http_transport import HttpTransport, RawResponse, Request
from kvd.client.limits import Limits
from kvd.client.ownership import with_cleanup
from kvd.client.parsers import parse_etcd_index
from kvd.net.http_client import (
    RequestNotSentError,
    ResponseLostError,
    ResponseTooLargeError,
)

T = TypeVar("T")

_FIRST_BACKOFF_SECONDS: Final = 0.05
_BACKOFF_SECONDS_MAX: Final = 2.0
_OVERLOAD_MESSAGES: Final = (b"too many requests", b"stay within client-memory-bytes")
# The backoff jitter comes from the OS, so that forked processes do not share a random
# state and retry at the same moments.
_random: Final = SystemRandom()


@attrs.define(kw_only=True, eq=False)
class Failover:
    """
    Sends a request to each endpoint in order until one responds.

    ::

        outcome                   read            write
        not sent                  next endpoint   next endpoint
        overloaded (429)          back off and retry, then next endpoint
        no or partial response    next endpoint   OutcomeUnknown
        status 500 or higher      next endpoint   OutcomeUnknown
        response too large        BadResponse     BadResponse
        any other response        returned        returned

    :param observe: called with the endpoint and the request before each attempt.
    :ivar highest_revision: the highest v3 revision or v2 index that is known to have
        existed. A watch that starts above it may be waiting for a future revision.
    """

    _transport: HttpTransport
    _clock: IReactorTime
    endpoints: Endpoints
    _limits: Limits
    _observe: Callable[[str, Request], None] | None
    _pending: int = attrs.field(default=0, init=False)
    _long_polls: set[Deferred[RawResponse]] = attrs.field(factory=set, init=False)
    closed: bool = attrs.field(default=False, init=False)
    highest_revision: int = attrs.field(default=0, init=False)

    def record_seen_revision(self, revision: int) -> None:
        """Record that the cluster has reached a v3 revision or v2 index."""
        self.highest_revision = max(self.highest_revision, revision)

    async def send(self, request: Request, only: Sequence[str] = ()) -> RawResponse:
        """
        Send a request with failover, and return the first response.

        :param only: try only these endpoints instead of all.
        :raises NoResponse: no endpoint responded, and the request had no effect.
        :raises OutcomeUnknown: the request may have been applied.
        :raises LimitExceeded: too many requests are in flight.
        :raises Closed: the client is closed.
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
        """Send a request with failover, and fire with the parsed response."""
        return Deferred.fromCoroutine(self.send(request, only)).addCallback(parse)

    def long_poll(self, request: Request, endpoint: str) -> Deferred[RawResponse]:
        """
        Send a long-poll request to one endpoint. Closing the client cancels it.

        :raises LimitExceeded: too many long polls are already pending.
        """
        if len(self._long_polls) >= self._limits.watches_max:
            raise LimitExceeded(
                f"{len(self._long_polls)} watches are already open (Limits.watches_max)"
            )
        response = Deferred.fromCoroutine(self._try_endpoints(request, (endpoint,)))
        self._long_polls.add(response)
        return with_cleanup(lambda: self._long_polls.discard(response), response)

    def close(self) -> None:
        """Reject new requests and cancel the pending long polls."""
        self.closed = True
        for response in tuple(self._long_polls):
            response.cancel()

    async def _try_endpoints(
        self, request: Request, only: Sequence[str]
    ) -> RawResponse:
        attempts: list[Attempt] = []
        may_be_applied = is_overloaded = False
        for endpoint in only or self.endpoints.in_retry_order:
            try:
                response = await self._send_with_backoff(endpoint, request)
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
                if _is_overload_response(response):
                    is_overloaded = True
                    self.endpoints.mark_failed(endpoint)
                    attempts.append(_failed_attempt_from_response(response))
                    continue
                is_final = response.status < 500 or response.status in request.final
                if is_final:
                    self.endpoints.mark_responsive(endpoint)
                    self.record_seen_revision(parse_etcd_index(response))
                    # An earlier attempt at this write may have been applied, so an
                    # error response to the retry leaves the write's outcome unknown.
                    if response.status == 200 or not may_be_applied:
                        return response
                else:
                    self.endpoints.mark_failed(endpoint)
                attempts.append(_failed_attempt_from_response(response))
                if is_final:
                    break
            may_be_applied = request.changes
            if not request.idempotent:
                raise Unacknowledged(attempts)
        if may_be_applied:
            raise Unacknowledged(attempts)
        raise (Overloaded if is_overloaded else NoResponse)(attempts)

    async def _send_with_backoff(self, endpoint: str, request: Request) -> RawResponse:
        """
        Send a request to one endpoint, and repeat it while the member is overloaded.

        No attempt starts after the request's timeout, so that a lease renewal still
        reaches another member in time.
        """
        timeout = min(request.response_seconds, self._limits.request_seconds)
        deadline = self._clock.seconds() + timeout
        backoff = _FIRST_BACKOFF_SECONDS
        while True:
            if self.closed:
                raise Closed("the client is closed")
            if self._observe is not None:
                self._observe(endpoint, request)
            response = await self._transport.send(endpoint, request)
            if not _is_overload_response(response):
                return response
            retry_after = response.headers.get("retry-after", "")
            delay = max(backoff, float(retry_after) if retry_after.isdecimal() else 0)
            delay *= _random.uniform(1, 1.5)
            if self._clock.seconds() + delay >= deadline:
                return response
            await deferLater(self._clock, delay)
            backoff = min(2 * backoff, _BACKOFF_SECONDS_MAX)


def _is_overload_response(response: RawResponse) -> bool:
    """
    Return whether a member rejected a request because it is temporarily overloaded.

    Status 429 alone is not enough, because it also reports conditions that a retry
    cannot fix, such as a full store or a response that is too large. Retrying is always
    safe, because a member never returns 429 for a write that it has applied.
    """
    return response.status == 429 and (
        "retry-after" in response.headers
        or any(message in response.body for message in _OVERLOAD_MESSAGES)
    )


def _failed_attempt_from_response(response: RawResponse) -> Attempt:
    body = response.body[:200].decode(errors="replace").strip()
    return Attempt(response.endpoint, f"status {response.status}: {body}")
