"""Work that is repeated at intervals."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

_Work: TypeAlias = Callable[[], object]
_ORIGIN: Final = "kvd_timers_origin"  # an attribute of a clock
_GRID_SECONDS: Final = 0.1  # most intervals are multiples of it


def align_timers(clock: IReactorTime) -> None:
    """
    Let all periodic work that begins on a clock from now on fall into the same turns.

    To wake an idle process takes longer than most of this work. The turns count from now,
    not from the clock's zero: members on one machine would else ask for votes at the same moments.
    """
    setattr(clock, _ORIGIN, clock.seconds())


class Timers:
    """
    The periodic work of one part, which is stopped together.

    :param failed: called with the failure of a function, which is not repeated after that.
    """

    def __init__(
        self, clock: IReactorTime, failed: Callable[[Failure], object]
    ) -> None:
        self._clock = clock
        self._failed = failed
        self._loops: list[_Loop] = []

    @property
    def running(self) -> bool:
        """True while any function is repeated."""
        return any(loop.running for loop in self._loops)

    def every(self, seconds: float, work: _Work, *, now: bool = False) -> None:
        """
        Repeat a function; if it returns a Deferred, not before that has fired.

        On a clock of :func:`align_timers` the second call comes up to 0.1 s early.

        :param now: true to call it at once, too.
        :raises ValueError: ``seconds`` is not above 0.
        """
        if seconds <= 0:
            raise ValueError(f"a timer interval must be positive, got {seconds} s")
        loop = _Loop(self._clock, seconds, work, self._failed)
        self._loops = [*(each for each in self._loops if each.running), loop]
        if now:
            loop.run()
        else:
            loop.wait()
        loop.align()  # only now, or the first wait would be short, too

    def stop(self) -> None:
        """Repeat nothing any more; :meth:`every` may begin anew."""
        loops, self._loops = self._loops, []
        for loop in loops:
            loop.stop()


class _Loop:
    """
    Repeats one function, and leaves out the calls for which it is too late.

    As Twisted's ``LoopingCall``, but without a Deferred for each call: these took an idle member
    as long as the work itself.
    """

    def __init__(
        self,
        clock: IReactorTime,
        seconds: float,
        work: _Work,
        failed: Callable[[Failure], object],
    ) -> None:
        self._clock: Final = clock
        self._seconds: Final = seconds
        self._work: Final = work
        self._failed: Final = failed
        self._began: float = clock.seconds()
        self._call: IDelayedCall | None = None
        self.running = True

    def align(self) -> None:
        origin = getattr(self._clock, _ORIGIN, None)
        if origin is not None:
            self._began -= (self._began - origin) % _GRID_SECONDS

    def run(self) -> None:
        self._call = None
        try:
            result = self._work()
        except BaseException:  # noqa: BLE001 -- it goes where the owner listens
            self._fail(Failure())  # type: ignore[no-untyped-call]  # Twisted's
            return
        # Nearly all return None, and the test for a Deferred is slow.
        if result is not None and isinstance(result, Deferred):
            result.addCallbacks(lambda _: self.wait(), self._fail)
        else:
            self.wait()

    def wait(self) -> None:
        if self.running:
            now: float = self._clock.seconds()
            seconds = self._seconds - (now - self._began) % self._seconds
            if now + seconds == now:  # this call's own time, but for rounding
                seconds = self._seconds
            self._call = self._clock.callLater(seconds, self.run)

    def stop(self) -> None:
        self.running = False
        call, self._call = self._call, None
        if call is not None:
            call.cancel()

    def _fail(self, failure: Failure) -> None:
        self.running = False
        self._failed(failure)
