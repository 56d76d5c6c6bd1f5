"""Makes a whole reactor use a monotonic clock."""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kvd.base.reactor import Reactor

# These clocks keep counting during a suspend: CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC
# on macOS, and time.monotonic on Windows, which has neither.
_CLOCK: int | None = getattr(
    time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None)
)
seconds_since_boot: Callable[[], float] = (
    time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)
_MARKER: Final = "kvd_has_monotonic_clock"


def has_monotonic_clock(reactor: Reactor) -> bool:
    """Return whether :func:`use_monotonic_clock` was called for a reactor."""
    return hasattr(reactor, _MARKER)


def use_monotonic_clock(
    reactor: Reactor, monotonic: Callable[[], float] = seconds_since_boot
) -> None:
    """
    Make a reactor schedule its timers by a monotonic clock.

    By default, Twisted uses the wall clock (Twisted issue 2424). If that clock is set
    back by two minutes, no timer fires for two minutes, which stops a member's
    heartbeats and elections. The monotonic clock never goes backward, and keeps
    counting while the machine is suspended.

    ``reactor.seconds()`` continues from the current date, so dates and existing timers
    are unaffected. It ignores later steps of the wall clock. A second call has no
    effect.

    :param reactor: one of Twisted's own reactors.
    :param monotonic: returns the seconds since an arbitrary fixed point.
    """
    if has_monotonic_clock(reactor):
        return
    setattr(reactor, _MARKER, True)
    offset = float(reactor.seconds() - monotonic())
    # This returns monotonic() + offset without running any Python code, because the
    # clock is read about twenty times per write request.
    reactor.seconds = map(offset.__add__, iter(monotonic, None)).__next__
    for call in reactor.getDelayedCalls():
        call.seconds = reactor.seconds
