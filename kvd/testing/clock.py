"""Simulated time: one timeline for all members, and a clock for each of them."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Any, ClassVar, TypeAlias

import attrs
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

_Function: TypeAlias = Callable[..., object]

_PENDING, _CALLED, _CANCELLED = range(3)


class SimulatedCrash(BaseException):
    """
    The power fails in the middle of a call; nothing after it happens.

    Not an ``Exception``, so that no ``except`` of the member survives it.
    """


@implementer(IDelayedCall)
@attrs.define(eq=False, repr=False)
class Timer:
    """
    A call on the timeline; also what a member gets from ``callLater``.

    :ivar requested_delay_seconds: delay that ``callLater`` was asked for; None: it
        was not that, but a message, or the work of a disk.
    """

    _timeline: Timeline
    time: float
    function: _Function
    args: tuple[object, ...]
    kwargs: dict[str, object]
    process: SimulatedProcess | None = None
    requested_delay_seconds: float | None = None
    sequence: int = 0
    state: int = _PENDING

    def active(self) -> bool:
        return self.state == _PENDING

    def cancel(self) -> None:
        self._check_pending()
        self.state = _CANCELLED

    def getTime(self) -> float:
        return self.time

    def reset(self, secondsFromNow: float) -> None:
        self._check_pending()
        self.time = self._timeline.now + secondsFromNow
        self._timeline.push(self)

    def delay(self, secondsLater: float) -> None:
        self._check_pending()
        self.time += secondsLater
        self._timeline.push(self)

    def _check_pending(self) -> None:
        if self.state == _CANCELLED:
            raise AlreadyCancelled
        if self.state == _CALLED:
            raise AlreadyCalled


class Timeline:
    """
    The simulation's true time, in seconds from its start, and all calls to come.

    Calls of the same moment run in the order in which they were asked for.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Timer]] = []
        self._sequence = 0

    def after(
        self,
        seconds: float,
        function: _Function,
        *args: object,
        **kwargs: object,
    ) -> Timer:
        timer = Timer(self, self.now + seconds, function, args, kwargs)
        self.push(timer)
        return timer

    def push(self, timer: Timer) -> None:
        """(Re)place a timer; an older place of the same timer no longer counts."""
        self._sequence = timer.sequence = self._sequence + 1
        heapq.heappush(self._heap, (timer.time, timer.sequence, timer))

    def step(self, until: float) -> bool:
        """Run the next call not later than ``until``; False if there is none."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            time, sequence, timer = heapq.heappop(heap)
            if timer.state != _PENDING or timer.sequence != sequence:
                continue
            process = timer.process
            if process is not None and process.paused:
                process.hold(timer)
                continue
            self.now = time
            timer.state = _CALLED
            timer.function(*timer.args, **timer.kwargs)
            return True
        return False

    def run(self, until: float) -> None:
        """Run everything up to a moment, and be there."""
        while self.step(until):
            pass
        self.now = max(self.now, until)

    def has_work_in_flight(self) -> bool:
        """True if there are more calls to come than those that were to wait."""
        # What comes soon is near the beginning, so this mostly ends early.
        return any(
            timer.state == _PENDING
            and timer.sequence == sequence
            and not timer.requested_delay_seconds
            and (timer.process is None or timer.process.runs)
            for _, sequence, timer in self._heap
        )

    def pending(self) -> tuple[Timer, ...]:
        return tuple(
            timer
            for _, sequence, timer in sorted(self._heap)
            if timer.state == _PENDING and timer.sequence == sequence
        )


class MachineClock:
    """
    The clock of one machine; it outlives the processes on it.

    :ivar rate: this machine's seconds in one true second.
    """

    def __init__(self, timeline: Timeline, *, epoch_ns: int) -> None:
        self._timeline = timeline
        self._epoch_ns = epoch_ns
        self.rate = 1.0

    def seconds(self) -> float:
        """The monotonic time."""
        return self._timeline.now

    def wall_time_ns(self) -> int:
        """The wall clock's time."""
        return self._epoch_ns + int(self.seconds() * 1_000_000_000)


@implementer(IReactorTime)
@attrs.define(eq=False, repr=False)
class SimulatedProcess:
    """
    One run of a member on its machine: the reactor's clock as the member sees it.

    A call is dropped when the process is gone, and waits while it is stopped
    (SIGSTOP, or a pause of the garbage collector).

    :param crashed: told when a call ran into :class:`SimulatedCrash`.
    :param turned: told after each call, when everything is at rest again.
    :cvar late_seconds: by which ``callLater`` calls late.
    """

    late_seconds: ClassVar[float] = 1e-6

    timeline: Timeline
    machine: MachineClock
    _crashed: Callable[[], object] = attrs.field(kw_only=True)
    _turned: Callable[[], object] = attrs.field(default=lambda: None, kw_only=True)
    alive: bool = attrs.field(default=True, init=False)
    paused: bool = attrs.field(default=False, init=False)
    _deferred_timers: list[tuple[Timer, int]] = attrs.field(factory=list, init=False)

    @property
    def runs(self) -> bool:
        """True if calls can happen in the process."""
        return self.alive and not self.paused

    def seconds(self) -> float:
        return self.machine.seconds()

    def callLater(
        self,
        delay: float,
        callable: Callable[..., Any],
        *args: object,
        **kwargs: object,
    ) -> Timer:
        # Never early, as in a real reactor: a LoopingCall that is woken a rounding
        # error too soon would run twice, or for ever.
        if delay < 0:
            raise ValueError(f"the delay must not be negative, got {delay} s")
        seconds = delay / self.machine.rate + self.late_seconds if delay else 0.0
        timer = self.after(seconds, callable, *args, **kwargs)
        timer.requested_delay_seconds = delay
        return timer

    def getDelayedCalls(self) -> tuple[Timer, ...]:
        return tuple(
            timer
            for timer in self.timeline.pending()
            if timer.process is self and timer.requested_delay_seconds is not None
        )

    def after(
        self,
        seconds: float,
        function: _Function,
        *args: object,
        **kwargs: object,
    ) -> Timer:
        """Call after so many true seconds; otherwise as ``callLater``."""
        timer = self.timeline.after(seconds, self.run, function, *args, **kwargs)
        timer.process = self
        return timer

    def run(
        self,
        function: _Function,
        *args: object,
        **kwargs: object,
    ) -> None:
        """Call now, or when the process goes on, or never."""
        if not self.alive:
            return
        if self.paused:
            self.after(0, function, *args, **kwargs)
            return
        try:
            function(*args, **kwargs)
        except SimulatedCrash:
            self._crashed()
        else:
            self._turned()

    def pause(self) -> None:
        self.paused = True

    def hold(self, timer: Timer) -> None:
        """
        Keep a timer that came due while the process is paused; it is still active.
        """
        self._deferred_timers.append((timer, timer.sequence))

    def resume(self) -> None:
        """Go on: everything that came due meanwhile happens now, in its order."""
        self.paused = False
        held, self._deferred_timers = self._deferred_timers, []
        for timer, sequence in held:
            if timer.active() and timer.sequence == sequence:
                timer.reset(0)

    def end(self) -> None:
        self.alive = False
        self.paused = False
        self._deferred_timers.clear()
