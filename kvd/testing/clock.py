"""Simulated time: one global event queue, and a separate clock for each member."""

import heapq
from collections.abc import Callable
from typing import Any, ClassVar, Final

import attrs
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

# A position in an item of the timer heap. Each simulated event builds one, so it is a
# plain tuple (see docs/design/native-build.rst).
_TIME: Final = 0

type _Function = Callable[..., object]

_PENDING, _CALLED, _CANCELLED = range(3)


class SimulatedCrash(BaseException):
    """
    Raised when a simulated power loss interrupts a member's disk operation.

    It derives from ``BaseException``, so that the member's ``except`` clauses do not
    catch it.
    """


def _do_nothing() -> None: ...


@implementer(IDelayedCall)
@attrs.define(eq=False, repr=False)
class Timer:
    """
    A function call scheduled in simulated time, which ``callLater`` also returns.

    :ivar requested_delay_seconds: the delay that was passed to ``callLater``, or None
        for other events, such as a message delivery or a disk job.
    """

    _virtual_time: VirtualTime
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
        # Release the call as Twisted does. Otherwise, an object that keeps its canceled
        # timer would be in a reference cycle only in a simulation.
        self.function, self.args, self.kwargs = _do_nothing, (), {}

    def getTime(self) -> float:
        return self.time

    def reset(self, secondsFromNow: float) -> None:
        self._check_pending()
        self.time = self._virtual_time.now + secondsFromNow
        self._virtual_time.schedule_timer(self)

    def delay(self, secondsLater: float) -> None:
        self._check_pending()
        self.time += secondsLater
        self._virtual_time.schedule_timer(self)

    def _check_pending(self) -> None:
        if self.state == _CANCELLED:
            raise AlreadyCancelled
        if self.state == _CALLED:
            raise AlreadyCalled


class VirtualTime:
    """
    The global simulated time, in seconds since the start, and all scheduled calls.

    Calls for the same instant run in the order in which they were scheduled.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Timer]] = []
        self._sequence = 0

    def after(
        self, seconds: float, function: _Function, *args: object, **kwargs: object
    ) -> Timer:
        timer = Timer(self, self.now + seconds, function, args, kwargs)
        self.schedule_timer(timer)
        return timer

    def schedule_timer(self, timer: Timer) -> None:
        """
        Add a timer to the heap of scheduled calls.

        If the timer is being rescheduled, its old heap entry stays, but is skipped when
        it is popped.
        """
        self._sequence = timer.sequence = self._sequence + 1
        heapq.heappush(self._heap, (timer.time, timer.sequence, timer))

    def step(self, until: float) -> bool:
        """
        Run the next timer that is due by ``until``. Return False if there is none.
        """
        heap = self._heap
        while heap and heap[0][_TIME] <= until:
            time, sequence, timer = heapq.heappop(heap)
            if timer.state != _PENDING or timer.sequence != sequence:
                continue
            process = timer.process
            if process is not None and process.paused:
                process.postpone_timer(timer)
                continue
            self.now = time
            timer.state = _CALLED
            timer.function(*timer.args, **timer.kwargs)
            return True
        return False

    def run(self, until: float) -> None:
        """
        Run all timers that are due by ``until``, and advance simulated time to it.
        """
        while self.step(until):
            pass
        self.now = max(self.now, until)

    def has_work_in_flight(self) -> bool:
        """Return True if any message, disk job or zero-delay call is pending."""
        # This scans the whole timer heap only if nothing is in flight. Otherwise it
        # stops early, because such work is due soon and is near the front of the heap.
        return any(
            timer.state == _PENDING
            and timer.sequence == sequence
            and not timer.requested_delay_seconds
            and (timer.process is None or timer.process.is_running)
            for _, sequence, timer in self._heap
        )

    def pending_timers(self) -> tuple[Timer, ...]:
        return tuple(
            timer
            for _, sequence, timer in sorted(self._heap)
            if timer.state == _PENDING and timer.sequence == sequence
        )


class MachineClock:
    """
    The clock of one simulated machine, which survives process restarts.

    :ivar rate: the clock's speed relative to the global simulated time, which models
        drift.
    """

    def __init__(self, virtual_time: VirtualTime, *, epoch_ns: int) -> None:
        self._virtual_time = virtual_time
        self._epoch_ns = epoch_ns
        self.rate = 1.0

    def seconds(self) -> float:
        """The simulated machine's monotonic time."""
        return self._virtual_time.now

    def wall_time_ns(self) -> int:
        """The simulated machine's wall-clock time."""
        return self._epoch_ns + int(self.seconds() * 1_000_000_000)


@implementer(IReactorTime)
@attrs.define(eq=False, repr=False)
class SimulatedProcess:
    """
    One simulated process, which provides ``IReactorTime`` to the code it runs.

    Calls are dropped after the process has exited, and are delayed while it is paused
    (as by SIGSTOP or a long garbage collection).

    :param crashed: called when a call raises :class:`SimulatedCrash`.
    :param after_iteration: called after each reactor iteration that completes normally.
    :cvar late_seconds: the extra delay that is added to each ``callLater``.
    """

    late_seconds: ClassVar[float] = 1e-6

    virtual_time: VirtualTime
    machine: MachineClock
    _crashed: Callable[[], object] = attrs.field(kw_only=True)
    _after_iteration: Callable[[], object] = attrs.field(
        default=lambda: None, kw_only=True
    )
    alive: bool = attrs.field(default=True, init=False)
    paused: bool = attrs.field(default=False, init=False)
    _deferred_timers: list[tuple[Timer, int]] = attrs.field(factory=list, init=False)

    @property
    def is_running(self) -> bool:
        """True if the process is alive and not paused."""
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
        # Like a real reactor, never fire early. A LoopingCall that woke up early by a
        # rounding error would run twice, or loop forever.
        if delay < 0:
            raise ValueError(f"the delay must not be negative, got {delay} s")
        seconds = delay / self.machine.rate + self.late_seconds if delay else 0.0
        timer = self.after(seconds, callable, *args, **kwargs)
        timer.requested_delay_seconds = delay
        return timer

    def getDelayedCalls(self) -> tuple[Timer, ...]:
        return tuple(
            timer
            for timer in self.virtual_time.pending_timers()
            if timer.process is self and timer.requested_delay_seconds is not None
        )

    def after(
        self, seconds: float, function: _Function, *args: object, **kwargs: object
    ) -> Timer:
        """
        Schedule a call in this process after a delay in global simulated time.

        Unlike with ``callLater``, the machine's clock drift does not affect the delay.
        """
        timer = self.virtual_time.after(seconds, self.run, function, *args, **kwargs)
        timer.process = self
        return timer

    def run(self, function: _Function, *args: object, **kwargs: object) -> None:
        """
        Call a function now, or later if the process is paused, or never if it exited.
        """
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
            self._after_iteration()

    def pause(self) -> None:
        self.paused = True

    def postpone_timer(self, timer: Timer) -> None:
        """
        Postpone a timer that became due while the process is paused, until it resumes.
        """
        self._deferred_timers.append((timer, timer.sequence))

    def resume(self) -> None:
        """Resume the process, and run the timers that became due, in order."""
        self.paused = False
        held, self._deferred_timers = self._deferred_timers, []
        for timer, sequence in held:
            if timer.active() and timer.sequence == sequence:
                timer.reset(0)

    def end(self) -> None:
        self.alive = False
        self.paused = False
        self._deferred_timers.clear()
