"""Makes a whole reactor use a monotonic clock."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from kvd.reactor import Reactor

# Linux has a clock that, unlike ``time.monotonic``, goes on while the machine sleeps.
_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
# Read some twenty times for each write: a function in Python would take longer than this.
_SINCE_BOOT: Callable[[], float] = partial(time.clock_gettime, _CLOCK)


def use_monotonic_clock(
    reactor: Reactor, monotonic: Callable[[], float] = _SINCE_BOOT
) -> None:
    """
    Replace the wall clock, by which Twisted measures time, by a monotonic one.

    Twisted takes the wall clock: set back by two minutes, it fires nothing for two
    minutes (twisted #2424), no heartbeat, no election, and no warning to the holder of
    a lost lock. Nor may a machine that slept believe that no time has passed. What
    is scheduled already keeps its remaining time; a second call does nothing.

    :param reactor: a reactor of Twisted's own.
    :param monotonic: returns the seconds since any fixed point.

    .. versionadded:: 1.0
    """
    before = reactor.seconds
    if before is monotonic:
        return
    waiting = [(call, call.getTime() - before()) for call in reactor.getDelayedCalls()]
    reactor.seconds = monotonic
    for call, remaining in waiting:
        call.seconds = monotonic
        # A time in the far past of either clock, so that reset moves it for certain.
        call.time, call.delayed_time = float("inf"), 0.0
        call.reset(max(remaining, 0.0))
