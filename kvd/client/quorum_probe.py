"""
Probes whether a member is connected to a quorum, so that its silence means something.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IReactorTime

from kvd.client.errors import Attempt, LimitExceeded, NoResponse
from kvd.client.failover import Failover
from kvd.client.wire import Request

# A store that is full is still read, watched and emptied.
_PROBE: Final = Request("GET", "/health?exclude=NOSPACE", final=frozenset({503}))
_NO_SUCCESS: Final = "", 0.0


class QuorumProbe:
    """
    Probes now and then whether a member has a quorum and could serve a write.

    One that answers so has applied all that had happened until it was asked; any other
    may lag behind by any time, and nothing that it tells shows that.
    """

    def __init__(self, failover: Failover, clock: IReactorTime) -> None:
        self._failover = failover
        self._clock = clock
        self._last_success = _NO_SUCCESS
        self._probed_seconds: float | None = None

    def is_due(self, seconds: float) -> bool:
        """True if the last probe, or the first call of this, is long enough ago."""
        now = self._clock.seconds()
        if self._probed_seconds is None:
            self._probed_seconds = now
        return now - self._probed_seconds >= seconds

    def last_success_seconds(self, endpoint: str) -> float | None:
        """
        The time of the last successful probe of a member that has not failed since.
        """
        probed, seconds = self._last_success
        return seconds if probed == endpoint else None

    def reset(self) -> None:
        """
        Forget earlier results after a failure: the next member that answers may know
        less.
        """
        self._last_success = _NO_SUCCESS

    async def probe(self, endpoint: str) -> tuple[Attempt, ...]:
        """Probe a member; the reason why it is of no use, or empty."""
        self._probed_seconds = start_seconds = self._clock.seconds()
        try:
            response = await self._failover.send(_PROBE, (endpoint,))
        except LimitExceeded:
            return ()  # the client has much to do; so it is asked later
        except NoResponse as problem:
            return problem.attempts
        if response.status == 503:
            self._failover.endpoints.mark_failed(
                endpoint
            )  # it answers, but cannot serve
            return (Attempt(endpoint, "the member has no quorum"),)
        if response.status == 200:
            self._last_success = endpoint, start_seconds
        return ()
