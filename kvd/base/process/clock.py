"""Makes a whole reactor use a monotonic clock."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from kvd.base.reactor import Reactor

# These clocks keep counting during a suspend: CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC
# on macOS, and time.monotonic on Windows, which has neither.
_CLOCK: int | None = getattr(
    time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None)
)
# Use functools.partial, which is faster than a Python function, because the clock is
# read about twenty times per write request.
_SINCE_BOOT: Callable[[], float] = (
    time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)


def use_monotonic_clock(
    reactor: Reactor, monotonic: Callable[[], float] = _SINCE_BOOT
) -> None:
    """
    Make a reactor schedule its timers by a monotonic clock.

    By default, Twisted uses the wall clock (Twisted issue 2424). If that clock is set
    back by two minutes, no timer fires for two minutes, which stops heartbeats,
    elections and lock renewals. The monotonic clock never goes backward, and keeps
    counting while the machine is suspended.

    Existing timers keep their remaining delay. A second call has no effect.

    :param reactor: one of Twisted's own reactors.
    :param monotonic: returns the seconds since an arbitrary fixed point.

    .. versionadded:: 1.0
    """
    before = reactor.seconds
    if before is monotonic:
        return
    waiting = [(call, call.getTime() - before()) for call in reactor.getDelayedCalls()]
    reactor.seconds = monotonic
    for call, remaining in waiting:
        call.seconds = monotonic
        # The reactor reorders its timer queue only when reset() moves a timer earlier,
        # so set the timer's deadline to infinity first.
        call.time, call.delayed_time = float("inf"), 0.0
        call.reset(max(remaining, 0.0))
