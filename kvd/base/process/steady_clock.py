"""
A monotonic clock for an application's reactor, which leaves that reactor unchanged.

Twisted schedules its timers by the wall clock. If that is set back by a minute, no
timer fires for a minute, so a lock is neither renewed nor reported as lost.
``use_monotonic_clock`` cures that, but a library must not change its application's
time. This clock instead reads the monotonic time, and moves only its own timers by each
step of the wall clock.

A step forward makes the reactor fire those timers early, before they can be moved. A
lock is then given up too soon, or a request times out, which is safe.
"""

import threading
from collections.abc import Callable
from functools import cache
from typing import Final
from weakref import WeakSet

from twisted.internet.base import DelayedCall, ReactorBase

from kvd.base.process.clock import has_monotonic_clock, seconds_since_boot
from kvd.base.reactor import Reactor

_POLL_SECONDS: Final = 0.5
_STEP_SECONDS_MIN: Final = 0.1


def with_steady_clock(reactor: Reactor) -> Reactor:
    """Return a reactor that ignores steps of the wall clock. A simulated one does."""
    if isinstance(reactor, ReactorBase) and not has_monotonic_clock(reactor):
        return _shared_steady_reactor(reactor)
    return reactor


def release_steady_clock(reactor: Reactor) -> None:
    """End the thread of a result of :func:`with_steady_clock`, if it has no timers."""
    if isinstance(reactor, SteadyReactor):
        reactor.wake_watcher()


@cache
def _shared_steady_reactor(reactor: Reactor) -> SteadyReactor:
    return SteadyReactor(reactor, seconds_since_boot)


class SteadyReactor:
    """
    A proxy for a reactor, with a time and timers of its own.

    The ``getTime()`` of its timers is in the reactor's time, and not in this one.

    :param monotonic: returns the seconds since an arbitrary fixed point.
    """

    def __init__(self, reactor: Reactor, monotonic: Callable[[], float]) -> None:
        self._reactor = reactor
        self._monotonic = monotonic
        self._offset_seconds: float = reactor.seconds() - monotonic()
        self._followed_seconds = 0.0  # the sum of the steps that the timers have made
        self._timers: WeakSet[DelayedCall] = WeakSet()
        self._watcher: threading.Thread | None = None
        self._wakeup = threading.Event()
        self._lock = threading.Lock()  # for the timers and the watcher

    def __getattr__(self, name: str) -> object:
        return getattr(self._reactor, name)

    def seconds(self) -> float:
        """Return the time, which started from the date. Any thread may call this."""
        return self._monotonic() + self._offset_seconds

    def callLater(
        self,
        delay: float,
        function: Callable[..., object],
        *args: object,
        **kwargs: object,
    ) -> DelayedCall:
        """Call a function after a delay in monotonic time."""
        self._follow_step()
        timer: DelayedCall = self._reactor.callLater(delay, function, *args, **kwargs)
        with self._lock:
            self._timers.add(timer)
            self._start_watcher()
        return timer

    def wake_watcher(self) -> None:
        """Make the thread check at once whether it is still needed."""
        self._wakeup.set()

    def _measure_step(self) -> float:
        """Return how far the wall clock has jumped since the timers were moved."""
        before, wall, after = self.seconds(), self._reactor.seconds(), self.seconds()
        step_seconds: float = wall - before - self._followed_seconds
        # A pause between two readings must not look like a step.
        is_step = abs(step_seconds) > _STEP_SECONDS_MIN > after - before
        return step_seconds if is_step else 0.0

    def _follow_step(self) -> None:
        if step_seconds := self._measure_step():
            self._followed_seconds += step_seconds
            for timer in list(self._timers):
                if timer.active():
                    timer.delay(step_seconds)

    def _start_watcher(self) -> None:
        # A thread that starts before the reactor would not survive twistd's fork.
        if self._reactor.running and not (self._watcher and self._watcher.is_alive()):
            self._watcher = threading.Thread(
                target=self._watch, name="kvd-clock", daemon=True
            )
            self._watcher.start()

    def _watch(self) -> None:
        # After a step back, no timer of the reactor fires, so only a thread can notice.
        while self._reactor.running and self._keep_watching():
            self._wakeup.wait(_POLL_SECONDS)
            self._wakeup.clear()
            if self._measure_step():
                self._reactor.callFromThread(self._follow_step)

    def _keep_watching(self) -> bool:
        """Give up the thread without timers, so that a closed client leaves none."""
        with self._lock:
            if not any(timer.active() for timer in self._timers):
                self._watcher = None
            return self._watcher is not None
