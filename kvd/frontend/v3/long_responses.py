"""Builds large responses in time slices, within a shared memory limit."""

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
"""Maximum number of items in a response that is built without a memory permit."""

RETAINED_BYTES_MAX: Final = 128 << 20
"""Total memory for the item lists that large responses retain until they are sent."""

# Steps that run immediately, before the rest are scheduled in time slices. Most
# responses need no more.
_STEPS_AT_ONCE: Final = 5
# What each of these steps but the first takes from the reactor iteration's budget.
_STEP_BYTES: Final = SLICE_BYTES // 4


class LongResponses:
    """
    Builds responses that retain a list of items until they have been sent.

    The items are shared with the store, but each list may hold a million references.
    Responses therefore wait if their lists would exceed the memory limit.

    :ivar slices: the queue that runs the steps.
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
        Build a response: immediately if it is small, otherwise once memory is
        available.

        :param items: approximate number of items that the response retains.
        :param begin: returns the generator of steps. It is called when the work can
            start.
        :param track: wraps the result of steps that have started but not completed.
        :raises RequestRejected: or any other error from ``begin``, directly or via the
            Deferred.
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
        Like :meth:`make`, but fire with the steps' result and the permit for retaining
        it.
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
    """
    Yield a response's chunks, holding its permit until they are consumed or dropped.
    """
    yield from chunks
    permit.end()
