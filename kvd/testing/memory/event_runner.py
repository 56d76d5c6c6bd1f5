"""Advances virtual time one timer at a time, and detects infinite loops."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from inspect import iscoroutine

import attrs

from kvd.base.timers import OneShotTimer
from kvd.testing.clock import SimulatedProcess, Timer, VirtualTime
from kvd.testing.memory.errors import TooManyIterations

_SHOWN_MAX = 5
# After detecting an infinite loop, run this many more timers to find out which
# functions are looping.
_SAMPLED_CALLS = 200


def describe_timer(timer: Timer) -> str:
    """Name the function that a timer will run, for error messages."""
    function: object = timer.function
    process = timer.process
    if process is not None and function == process.run:
        function = timer.args[0]
    if isinstance(getattr(function, "__self__", None), OneShotTimer):
        function = timer.args[-1]
    while isinstance(function, partial):
        function = function.func
    module = getattr(function, "__module__", "")
    name = getattr(function, "__qualname__", repr(function))
    return f"{module}.{name}" if module else name


def describe_await_location(coroutine: object) -> str:
    """Describe where a coroutine is suspended, outermost frame first."""
    locations: list[str] = []
    while iscoroutine(coroutine) and coroutine.cr_frame is not None:
        frame = coroutine.cr_frame
        locations.append(f"{frame.f_code.co_qualname} (line {frame.f_lineno})")
        coroutine = coroutine.cr_await
    return " > ".join(locations) or "its end"


@attrs.define(eq=False, repr=False)
class EventRunner:
    """
    Runs the simulation's timers, and rejects reentrant use and infinite loops.

    :param iterations_max: the maximum number of timers per second of virtual time.
    :param after_each: called after every timer. It may raise an exception to stop the
        run.
    """

    _virtual_time: VirtualTime
    _iterations_max: int
    _after_each: Callable[[], None]
    _second: float = attrs.field(default=0.0, init=False)
    _iterations: int = attrs.field(default=0, init=False)
    is_running: bool = attrs.field(default=False, init=False)
    """True while this runner is executing the simulation's timers."""

    def run_while(self, condition: Callable[[], bool], until: float) -> bool:
        """
        Run timers while a condition holds. Return False if time reaches ``until``.

        :raises TooManyIterations: the reactor is in an infinite loop.
        :raises RuntimeError: the method was called reentrantly.
        """
        virtual_time = self._virtual_time
        if self.is_running:
            raise RuntimeError(
                "cannot advance virtual time from a callback that runs while it is "
                "already advancing"
            )
        self.is_running = True
        try:
            while condition():
                self._count_iteration()
                if not virtual_time.step(until):
                    virtual_time.now = max(virtual_time.now, until)
                    return not condition()
                self._after_each()
        finally:
            self.is_running = False
        return True

    def _count_iteration(self) -> None:
        now = self._virtual_time.now
        if now >= self._second + 1:
            self._second, self._iterations = now, 0
        self._iterations += 1
        if self._iterations > self._iterations_max:
            self._iterations = 0
            raise TooManyIterations(
                f"probable infinite loop: {self._iterations_max} event-loop "
                f"iterations within one second of virtual time, at {now:.3f} s; the "
                f"next {_SAMPLED_CALLS} calls were {self._sample_repeated_calls()}"
            )

    def _sample_repeated_calls(self) -> str:
        """Run a few more timers, and name the functions that are called most often."""
        calls: Counter[str] = Counter()
        for _ in range(_SAMPLED_CALLS):
            pending = self._virtual_time.pending_timers()
            if not pending:
                break
            calls[describe_timer(pending[0])] += 1
            self._virtual_time.step(pending[0].time)
        return ", ".join(
            f"{count} x {name}" for name, count in calls.most_common(_SHOWN_MAX)
        )


def describe_delayed_calls(process: SimulatedProcess) -> list[str]:
    """Describe a process's pending ``callLater`` timers, soonest first."""
    return [
        f"{describe_timer(timer)} in {timer.time - process.virtual_time.now:.3g} s"
        for timer in process.getDelayedCalls()
    ]
