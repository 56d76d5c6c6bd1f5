"""Measures how long the reactor is blocked, and logs the long stalls."""

import os
from collections.abc import Callable
from functools import partial
from typing import Final

import attrs

from kvd.base.class_logger import ClassLogger
from kvd.base.histogram import Histogram, Peak, exponential_bounds
from kvd.base.reactor import Reactor
from kvd.base.timers import Timers

_LAG_SECONDS: Final = exponential_bounds(0.001, 12)


def seconds_waited_for_cpu() -> float:
    """Return how long this thread has been runnable without running, or 0."""
    try:
        # This runs ten times a second, and a file object would cost several times more.
        descriptor = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
        try:
            return int(os.read(descriptor, 128).split()[1]) / 1e9
        finally:
            os.close(descriptor)
    except OSError, ValueError, IndexError:
        return 0.0


@attrs.define(eq=False, kw_only=True, slots=False)
class StallWatchdog:
    """
    Logs when the reactor was blocked, such as by long computation or swapping.

    A stall as long as the election timeout makes a leader lose its leadership.

    :param limit_seconds: shorter stalls are not logged.
    :param cpu_wait_seconds: returns the total time that the thread has waited for a
        CPU. It tells a CPU limit or a busy host from a pause, swapping or long work.
    :ivar lag_seconds: a histogram of how late each periodic check ran.
    :ivar longest_lag: the largest such delay since it was last read.
    """

    _log = ClassLogger()

    _clock: Reactor
    _interval_seconds: float
    _limit_seconds: float
    _cpu_wait_seconds: Callable[[], float] = seconds_waited_for_cpu

    def __attrs_post_init__(self) -> None:
        self._last = self._waited = 0.0
        self._timers = Timers(
            self._clock,
            partial(
                self._log.failure,
                "internal error: event-loop stalls are no longer detected",
            ),
        )
        self.stalls = 0
        self.longest_seconds = 0.0
        self.lag_seconds = Histogram(_LAG_SECONDS)
        self.longest_lag = Peak()

    def start(self) -> None:
        """Start checking periodically whether the reactor was blocked."""
        self._last, self._waited = self._clock.seconds(), self._cpu_wait_seconds()
        self._timers.every(self._interval_seconds, self._measure_reactor_lag)

    def stop(self) -> None:
        """Stop checking whether the reactor was blocked."""
        self._timers.stop()

    def _measure_reactor_lag(self) -> None:
        now = self._clock.seconds()
        late = now - self._last - self._interval_seconds
        self._last = now
        waited_before, self._waited = self._waited, self._cpu_wait_seconds()
        self.lag_seconds.observe(max(0.0, late))
        self.longest_lag.observe(max(0.0, late))
        if late >= self._limit_seconds:
            self.stalls += 1
            self.longest_seconds = max(self.longest_seconds, late)
            message = "the event loop was blocked for {milliseconds} ms"
            if self._waited - waited_before > late / 2:
                message += (
                    ", mostly waiting for a CPU; check the CPU limit and the host load"
                )
            self._log.warn(message, milliseconds=round(late * 1000))
