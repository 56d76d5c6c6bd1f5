"""
Distinguishes an idle watch from one whose connection or member has failed.

kvd sends heartbeats on the watch's own connection. etcd does not, so the client
relies on TCP keepalive for its connections, and probes its health.
"""

from collections.abc import Callable
from typing import Final

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.web.iweb import IResponse

from kvd.client.errors import Attempt, LimitExceeded, NoResponse
from kvd.client.limits import Limits
from kvd.client.transport.failover import Failover
from kvd.client.transport.http_transport import ClientRequest
from kvd.net.client_protocol import HEARTBEAT_HEADER, HEARTBEAT_SECONDS
from kvd.net.http_client import ResponseLostError

# Ignore the NOSPACE alarm: a full store still serves reads, watches and deletes.
_PROBE: Final = ClientRequest(
    "GET",
    "/health?exclude=NOSPACE",
    final=frozenset({503}),
    response_seconds=5.0,
    queue="renewal",
)
_NO_SUCCESS: Final = "", 0.0


def _silence_seconds_max(limits: Limits) -> float:
    # Allow one heartbeat to be lost in an election, and the next to be late.
    return max(limits.watch_idle_seconds, 2.5 * HEARTBEAT_SECONDS)


def is_stale(age_seconds: float, limits: Limits) -> bool:
    """Return whether a healthy watch would have been confirmed within this time."""
    return age_seconds > 2.5 * _silence_seconds_max(limits)


def has_heartbeats(response: IResponse) -> bool:
    """Return whether the member has agreed to send heartbeats in this response."""
    return bool(response.headers.hasHeader(HEARTBEAT_HEADER))


def needs_probes(response: IResponse, limits: Limits) -> bool:
    """Return whether a watch has no heartbeats, or must be checked more often."""
    return not has_heartbeats(response) or limits.watch_idle_seconds < HEARTBEAT_SECONDS


@attrs.define(eq=False, repr=False)
class SilenceTimer:
    """Fails a watch that receives neither events nor heartbeats."""

    _clock: IReactorTime
    _limits: Limits
    _fail: Callable[[ResponseLostError], object]
    _received_seconds: float = attrs.field(default=0.0, init=False)
    _timer: IDelayedCall | None = attrs.field(default=None, init=False)

    def start(self) -> None:
        """Start measuring the silence, unless that is already being done."""
        if self._timer is None:
            self._received_seconds = self._clock.seconds()
            seconds = _silence_seconds_max(self._limits)
            self._timer = self._clock.callLater(seconds, self._expire)

    def stop(self) -> None:
        """Stop, because the watch has ended or is not reading."""
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()

    def record_data(self) -> float:
        """Record that data has arrived, and return a time before it was sent."""
        before, now = self._received_seconds, self._clock.seconds()
        # If the timer is overdue, this process was paused and the data may be old.
        seconds = _silence_seconds_max(self._limits)
        if self._timer is not None and now < before + seconds:
            self._received_seconds = now
            self._timer.reset(seconds)
        return before

    def _expire(self) -> None:
        self._timer = None
        seconds = _silence_seconds_max(self._limits)
        self._fail(ResponseLostError(f"no heartbeat within {seconds:g} s"))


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
            # The client has too many queued requests, so skip this health check.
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
