"""Logs the requests that take longer than ``warning-unary-request-duration``."""

from collections.abc import Callable
from math import inf
from typing import Final

from twisted.logger import Logger

from kvd.net.admission.scheduler import Scheduler
from kvd.net.admission.timing import RequestTiming

_log: Final = Logger(__name__)

LINES_PER_SECOND_MAX: Final = 5
_KEY_BYTES_MAX: Final = 128
_FORMAT: Final = (
    "slow request: {method} of {keys} by {principal!r} from {address} took "
    "{total_ms} ms (queued {queued_ms}, replicating {replicating_ms}, executing "
    "{executing_ms}); {omitted} slow requests omitted since the last one"
)


class SlowRequestLog:
    """
    Counts slow requests and logs them, at most once a second for each client.

    Only a few clients are logged in any one second.

    :param threshold_ms: 0 to log and count nothing.
    :ivar threshold_seconds: callers compare this with a duration that they have
        measured, so that a fast request does not cost a call.
    """

    def __init__(self, scheduler: Scheduler, threshold_ms: int) -> None:
        self._scheduler: Final = scheduler
        self.threshold_seconds: Final[float] = threshold_ms / 1000 or inf
        self.count = 0
        self._omitted = 0
        self._second = 0
        self._logged: set[str] = set()  # clients logged in the current second

    def add(
        self,
        timing: RequestTiming,
        seconds: float,
        method: str,
        describe_keys: Callable[[], str],
    ) -> None:
        """
        Count a slow request that took ``seconds``, and log it unless rate-limited.

        :param describe_keys: called only if a line is logged. See :func:`quote_key`.
        """
        self.count += 1
        flow, second = timing.flow, int(timing.started_at + seconds)
        if second != self._second:
            self._second = second
            self._logged.clear()
        name = flow.principal.name
        if name in self._logged or len(self._logged) >= LINES_PER_SECOND_MAX:
            self._omitted += 1
            return
        self._logged.add(name)
        queued, replicating, executing = timing.split_duration(
            seconds, self._scheduler.cpu_seconds_of(flow)
        )
        _log.warn(
            _FORMAT,
            method=method,
            keys=describe_keys(),
            principal=name,
            address=flow.address or "local",
            total_ms=round(seconds * 1000),
            queued_ms=round(queued * 1000),
            replicating_ms=round(replicating * 1000),
            executing_ms=round(executing * 1000),
            omitted=self._omitted,
        )
        self._omitted = 0


def quote_key(key: bytes) -> str:
    """Quote the start of a key, with everything but printable ASCII escaped."""
    quoted = repr(key[:_KEY_BYTES_MAX]).removeprefix("b")
    return f"{quoted}..." if len(key) > _KEY_BYTES_MAX else quoted
