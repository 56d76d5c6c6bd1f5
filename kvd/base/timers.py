"""Timers. Periodic ones are aligned, so that an idle process wakes up less often."""

from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

type _Work = Callable[[], object]
# The name of the clock attribute in which align_timers stores the time that periodic
# tasks are aligned to.
_ORIGIN: Final = "kvd_timers_origin"
# Periodic tasks are scheduled at multiples of this time, so that they wake the process
# together. Most of their intervals are multiples of it.
_GRID_SECONDS: Final = 0.1


def align_timers(clock: IReactorTime) -> None:
    """
    Make periodic tasks started on this clock fire in the same reactor iterations.

    Waking an idle process costs more than most of these tasks. The schedule is aligned
    to the current time rather than to the clock's zero. Otherwise, members on one
    machine would start elections at the same instant.
    """
    setattr(clock, _ORIGIN, clock.seconds())


class OneShotTimer:
    """A delayed call that is pending at most once, and can be canceled at any time."""

    def __init__(self) -> None:
        self._call: IDelayedCall | None = None

    @property
    def is_pending(self) -> bool:
        """Whether the call is scheduled. That is false while its function runs."""
        return self._call is not None

    def start(self, clock: IReactorTime, seconds: float, work: _Work) -> None:
        """Schedule a call, unless one is pending."""
        if self._call is None:
            self._call = clock.callLater(seconds, self._run, work)

    def restart(self, clock: IReactorTime, seconds: float, work: _Work) -> None:
        """Schedule a call in place of the pending one, if there is one."""
        self.cancel()
        self.start(clock, seconds, work)

    def cancel(self) -> None:
        """Cancel the pending call, if there is one."""
        call, self._call = self._call, None
        if call is not None and call.active():
            call.cancel()

    def _run(self, work: _Work) -> None:
        self._call = None
        work()


class Timers:
    """
    The periodic tasks of one component, which are stopped together.

    :param failed: called with the failure if a task raises. That task is not run again.
    """

    def __init__(
        self, clock: IReactorTime, failed: Callable[[Failure], object]
    ) -> None:
        self._clock = clock
        self._failed = failed
        self._loops: list[LoopingCall] = []

    @property
    def running(self) -> bool:
        """Whether any periodic task is still scheduled."""
        return any(loop.running for loop in self._loops)

    def every(self, seconds: float, work: _Work, *, now: bool = False) -> None:
        """
        Call a function periodically. If it returns a Deferred, wait for that first.

        On a clock passed to :func:`align_timers`, the second call may be up to 0.1 s
        early.

        :param now: true to also call the function immediately.
        :raises ValueError: ``seconds`` is not positive.
        """
        if seconds <= 0:
            raise ValueError(f"a timer interval must be positive, got {seconds} s")
        loop = LoopingCall(work)
        loop.clock = self._clock
        self._loops = [*(other for other in self._loops if other.running), loop]
        started: float = self._clock.seconds()
        loop.start(seconds, now=now).addErrback(self._failed)
        origin = getattr(self._clock, _ORIGIN, None)
        if origin is not None:
            # Move the LoopingCall's start time to a multiple of _GRID_SECONDS. Do so
            # only after it has started, so that its first interval is not shortened.
            loop.starttime = started - (started - origin) % _GRID_SECONDS

    def stop(self) -> None:
        """Stop all periodic tasks. New ones can still be added with :meth:`every`."""
        loops, self._loops = self._loops, []
        for loop in loops:
            if loop.running:
                loop.stop()
