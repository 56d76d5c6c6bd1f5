"""Work that is repeated at intervals."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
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
        self._loops: list[LoopingCall] = []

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
        loop = LoopingCall(work)
        loop.clock = self._clock
        self._loops = [*(other for other in self._loops if other.running), loop]
        started: float = self._clock.seconds()
        loop.start(seconds, now=now).addErrback(self._failed)
        origin = getattr(self._clock, _ORIGIN, None)
        if origin is not None:
            # Shift the schedule only now, so that the first interval is not shortened.
            loop.starttime = started - (started - origin) % _GRID_SECONDS

    def stop(self) -> None:
        """Repeat nothing any more; :meth:`every` may begin anew."""
        loops, self._loops = self._loops, []
        for loop in loops:
            if loop.running:
                loop.stop()
