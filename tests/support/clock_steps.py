"""
Runs a ``Clock`` in steps, as a reactor does.

``Clock.advance`` also runs the calls that those calls schedule, so it hides whether
work is spread over reactor iterations.
"""

from collections.abc import Iterable

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock


def due_calls(clock: Clock) -> list[DelayedCall]:
    """Return the calls that the next reactor iteration would run."""
    now = clock.seconds()
    return [call for call in clock.calls if call.getTime() <= now]


def run_calls(clock: Clock, calls: Iterable[DelayedCall]) -> None:
    """Run these delayed calls, except those that are canceled in the meantime."""
    for call in calls:
        if call.active():
            clock.calls.remove(call)
            call.called = 1
            call.func(*call.args, **call.kw)


def run_iteration(clock: Clock) -> None:
    """Run the calls that are due, but none that they schedule."""
    run_calls(clock, due_calls(clock))


def run_next_call(clock: Clock) -> None:
    """Advance to the time of the next delayed call, and run only that call."""
    call = clock.calls[0]
    clock.rightNow = max(clock.rightNow, call.getTime())
    run_calls(clock, [call])
