"""Queue for long work in slices, so that no turn of the reactor takes long."""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from typing import Final, Generic, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

T = TypeVar("T")
_log: Final = Logger(__name__)
TURN_BYTES: Final = 256 << 10
"""Size of the text that is rendered in one turn; the worst takes ten milliseconds."""

TURN_SECONDS: Final = 0.003
"""
Time after which the slices of a turn end anyway: a write takes two turns, and waits for
both.
"""

SLICE_BYTES: Final = 32 << 10
"""Approximate size of one slice."""

SHORT_BYTES: Final = 1 << 10
"""Texts up to this size are rendered at any time, and not counted."""


class SliceQueue:
    """Runs slices of long work in the order of their calls, some in each turn."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._slices: deque[Callable[[], None]] = deque()
        self._left = TURN_BYTES  # for the slices of this turn
        self._left_at_once = TURN_BYTES  # for short work beside them
        self._is_called = False

    def later(self, do: Callable[[], None]) -> None:
        """Queue one slice for a later turn; a slice queues the next one itself."""
        self._slices.append(do)
        self._call()

    def has_time(self, size: int) -> bool:
        """
        True if so many bytes may be rendered in this turn; they count if so.

        Slices leave time for them: a short answer does not wait behind all long ones.
        """
        if size <= SHORT_BYTES:
            return True
        if size > SLICE_BYTES or size > self._left_at_once:
            return False
        self._left_at_once -= size
        self._call()
        return True

    def spend(self, size: int) -> None:
        """
        Count work on so many bytes that cannot be cut; for too many, others wait a
        turn.
        """
        self._left -= size
        self._call()

    def turn_for(self, size: int) -> Deferred[None]:
        """Wait for a turn with time for work on so many bytes that cannot be cut."""
        turned: Deferred[None] = Deferred()

        def begin() -> None:
            if not turned.called:  # else it was cancelled
                self.spend(size)
                turned.callback(None)

        self.later(begin)
        return turned

    def _call(self) -> None:
        if not self._is_called:
            self._is_called = True
            self._clock.callLater(0, self._turn)

    def _turn(self) -> None:
        self._is_called = False
        self._left = self._left_at_once = TURN_BYTES
        slices, seconds = self._slices, self._clock.seconds
        until = seconds() + TURN_SECONDS
        while slices and self._left > 0 and seconds() < until:
            self._left -= SLICE_BYTES
            do = slices.popleft()
            try:
                do()
            except Exception:  # noqa: BLE001 -- a bug of ours: others have their turn
                _log.failure("internal error in a background task")
        if slices:
            self._call()


class _SlicedWork(Generic[T]):
    """
    A generator on its way through a queue.

    Nothing but the queue refers to it: what the generator holds is let go of as soon as
    it is left off, and not when the garbage collector finds a cycle.
    """

    def __init__(
        self, slices: SliceQueue, steps: Generator[None, None, T], done: Deferred[T]
    ) -> None:
        self._slices = slices
        self._steps = steps
        self._done = done

    def step(self) -> None:
        if self._done.called:
            return
        try:
            next(self._steps)
        except StopIteration as end:
            self._done.callback(end.value)
        except Exception:  # noqa: BLE001 -- whatever it is, the work fails with it
            self._done.errback(Failure())
        else:
            self._slices.later(self.step)


def run_in_slices(slices: SliceQueue, steps: Generator[None, None, T]) -> Deferred[T]:
    """
    Run a generator, one step in each slice.

    :returns: fires with its result. Cancelling leaves off.
    """
    done: Deferred[T] = Deferred()
    slices.later(_SlicedWork(slices, steps, done).step)
    return done


def run_soon(slices: SliceQueue, steps: Generator[None, None, T]) -> T | Deferred[T]:
    """Run a generator's first step now, and any further steps in time slices."""
    try:
        next(steps)
    except StopIteration as end:
        return cast(T, end.value)
    return run_in_slices(slices, steps)
