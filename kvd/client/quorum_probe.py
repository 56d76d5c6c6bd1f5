"""
Health checks that tell whether a watch is merely idle or its member has lost quorum.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IReactorTime

from kvd.client.errors import Attempt, LimitExceeded, NoResponse
from kvd.client.failover import Failover
from kvd.client.http_transport import Request

# Ignore the NOSPACE alarm: a full store still serves reads, watches and deletes.
_PROBE: Final = Request("GET", "/health?exclude=NOSPACE", final=frozenset({503}))
_NO_SUCCESS: Final = "", 0.0


class QuorumProbe:
    """
    Checks through ``/health`` that a member has a quorum and could serve a write.

    A member that passes has applied everything that was committed before the probe was
    sent. Any other member may be arbitrarily stale, and its responses do not reveal
    that.
    """

    def __init__(self, failover: Failover, clock: IReactorTime) -> None:
        self._failover = failover
        self._clock = clock
        self._last_success = _NO_SUCCESS
        self._probed_seconds: float | None = None

    def is_probe_due(self, seconds: float) -> bool:
        """
        Return True if the next health probe is due, ``seconds`` after the last one.

        Before the first probe, the time is counted from the first call of this method.
        """
        now = self._clock.seconds()
        if self._probed_seconds is None:
            self._probed_seconds = now
        return now - self._probed_seconds >= seconds

    def last_success_time(self, endpoint: str) -> float | None:
        """Return when the last successful probe of this endpoint started, or None."""
        probed, seconds = self._last_success
        return seconds if probed == endpoint else None

    def reset(self) -> None:
        """
        Forget the last successful health check, before switching to another member.
        """
        self._last_success = _NO_SUCCESS

    async def probe(self, endpoint: str) -> tuple[Attempt, ...]:
        """
        Send one health check to a member.

        :returns: the failed attempts if the member is unreachable or has no quorum, and
            otherwise an empty tuple.
        """
        self._probed_seconds = start_seconds = self._clock.seconds()
        try:
            response = await self._failover.send(_PROBE, (endpoint,))
        except LimitExceeded:
            # The client has too many requests in flight, so skip this health check.
            return ()
        except NoResponse as problem:
            return problem.attempts
        if response.status == 503:
            # The member is reachable but has no quorum, so prefer other endpoints.
            self._failover.endpoints.mark_failed(endpoint)
            return (Attempt(endpoint, "the member has no quorum"),)
        if response.status == 200:
            self._last_success = endpoint, start_seconds
        return ()
