"""Long responses: made in slices, and limited in what all of them keep meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final, TypeAlias, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import Caller, Encoded
from kvd.frontend.v3.permits import Permit, Permits
from kvd.net.http.slices import SLICE_BYTES, SliceQueue, run_in_slices
from kvd.store.mvcc.ranges import ITEM_BYTES

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
Tracker: TypeAlias = Callable[[Deferred[T]], Deferred[T]]

SHORT_MAX: Final = 1024
"""Items of a response that needs no permit."""

RETAINED_BYTES_MAX: Final = 128 << 20
"""Memory for the lists of items of all long responses, until they are sent."""

# Steps of a response that run at once, before the rest waits for a slice; most need no more.
_STEPS_AT_ONCE: Final = 5
# What each of these steps but the first takes from the reactor iteration's budget.
_STEP_BYTES: Final = SLICE_BYTES // 4


class LongResponses:
    """
    Makes responses that keep a list of items until they are sent: what these are made of
    stays in memory once, but each list refers to a million of them. Too many wait.

    :ivar slices: the queue for their steps.
    """

    def __init__(self, slices: SliceQueue, clock: IReactorTime) -> None:
        self.slices: Final = slices
        self._permits: Final = Permits(clock, RETAINED_BYTES_MAX)

    def make(
        self,
        caller: Caller,
        items: int,
        begin: Callable[[], Steps[Encoded]],
        track: Tracker[Encoded] | None = None,
    ) -> Encoded | Deferred[Encoded]:
        """
        Make a response: at once if a few steps are enough, else when there is memory for it.

        :param items: approximate number of items that the response keeps.
        :param begin: makes the steps; is called when they are due.
        :param track: wraps the result of steps that have started but not completed.
        :raises Refused: and what else ``begin`` raises, also in the Deferred.
        """
        if items <= SHORT_MAX:
            return self._run(begin(), track)
        return self.find(caller, items, begin, track).addCallback(_attach_permit)

    def find(
        self,
        caller: Caller,
        items: int,
        begin: Callable[[], Steps[T]],
        track: Tracker[T] | None = None,
    ) -> Deferred[tuple[T, Permit]]:
        """
        Find what a response is made of, as :meth:`make`; fires with a permit to keep it.
        """
        acquiring = self._permits.ask(caller.client.address, ITEM_BYTES * items)
        return acquiring.addCallback(partial(self._find, begin, track))

    def _find(
        self, begin: Callable[[], Steps[T]], track: Tracker[T] | None, permit: Permit
    ) -> tuple[T, Permit] | Deferred[tuple[T, Permit]]:
        try:
            found = self._run(begin(), track)
        except BaseException:
            permit.end()
            raise
        if isinstance(found, Deferred):
            return found.addCallbacks(
                lambda found: (found, permit), partial(_release_on_failure, permit)
            )
        return found, permit

    def _run(self, steps: Steps[T], track: Tracker[T] | None) -> T | Deferred[T]:
        """Run the first steps now, as far as this iteration's budget allows."""
        try:
            next(steps)
            for _ in range(_STEPS_AT_ONCE - 1):
                if not self.slices.has_time(_STEP_BYTES):
                    break
                next(steps)
        except StopIteration as end:
            return cast(T, end.value)
        result = run_in_slices(self.slices, steps)
        return result if track is None else track(result)


def _attach_permit(result: tuple[Encoded, Permit]) -> Encoded:
    response, permit = result
    if isinstance(response, bytes):
        permit.end()
        return response
    chunks = _chunks_with_permit(response.chunks, permit)
    return response._replace(chunks=chunks)


def _release_on_failure(permit: Permit, failure: Failure) -> Failure:
    permit.end()
    return failure


def _chunks_with_permit(chunks: Iterator[bytes], permit: Permit) -> Iterator[bytes]:
    """Yield the pieces of a response; its permit ends with them, or when they are given up."""
    yield from chunks
    permit.end()
