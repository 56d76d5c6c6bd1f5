"""Builds large v3 responses incrementally, within each client's memory budget."""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.base.pending import PendingRead
from kvd.frontend.v3.calls import Encoded
from kvd.net.admission.control import SHED, AdmissionControl
from kvd.net.admission.memory_ledger import SMALL_BYTES, MemoryReservation, Stage
from kvd.store.mvcc.rpc_errors import (
    Rejection,
    RequestRejected,
    Status,
    unsendable_response_error,
)

type Steps[T] = Generator[None, None, T]
type Tracker[T] = Callable[[Deferred[T]], Deferred[T]]

SHED_ERROR: Final = Rejection(Status.RESOURCE_EXHAUSTED, SHED)
"""The error for a call that is canceled to free memory before it changed anything."""

SHED_STREAM_ERROR: Final = Rejection(Status.UNAVAILABLE, SHED)
"""The same for a watch or lease renewal, which etcd's clients resume on this status."""

SHED_WRITE_ERROR: Final = Rejection(Status.INTERNAL, SHED)
"""The same for a write that may still take effect."""

# The memory of the Deferreds and callbacks of a computation that waits for its budget.
_WAITING_BYTES: Final = 4 << 10


class AutoReleasedMemory:
    """
    Releases a memory reservation when this object is garbage collected.

    A response holds a reference to this object, so the memory is released even if a
    transport drops the response without reporting it.
    """

    def __init__(self, reservation: MemoryReservation, clock: IReactorTime) -> None:
        self._reservation = reservation
        self._clock = clock

    def __del__(self) -> None:
        # Release the memory in a later reactor iteration, because Python's garbage
        # collector may call this while the clients' memory counters are being updated.
        self._clock.callLater(0, self._reservation.release)


class MemoryHoldingIterator[T]:
    """
    Iterates over items, and keeps memory reserved until it is exhausted or dropped.

    The memory is an attribute, because native code may free an unused variable at once.
    """

    def __init__(self, items: Iterable[T], memory: AutoReleasedMemory) -> None:
        self._items = iter(items)
        self._memory: AutoReleasedMemory | None = memory

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        try:
            return next(self._items)
        except StopIteration:
            self._memory = None
            raise


class LongResponses:
    """
    Builds large responses, and counts their memory until they have been sent.

    The records are shared with the store, but a list may hold a million references.
    """

    def __init__(self, admission: AdmissionControl, clock: IReactorTime) -> None:
        self._scheduler: Final = admission.scheduler
        self._ledger: Final = admission.ledger
        self._clock: Final = clock

    def build(
        self,
        size: int,
        begin: Callable[[], Steps[Encoded]],
        track: Tracker[Encoded] | None = None,
        written: int | None = None,
    ) -> Encoded | Deferred[Encoded]:
        """
        Build a response: immediately if it is small, else once its memory is granted.

        :param size: the memory that the response retains, in bytes.
        :param begin: returns the generator of steps. It is called when the work starts.
        :param track: wraps the result of steps that have started but not completed.
        :param written: for a request that went through the Raft log, the revision that
            it created, or 0. It already pins a revision, so it does not wait for
            memory.
        :raises RequestRejected: or any other error from ``begin``, directly or via the
            Deferred.
        """
        if size <= SMALL_BYTES:
            result = self._run_incrementally(begin, track)
            if isinstance(result, Deferred):
                # Reserve memory even for a small response that has yielded, because
                # thousands of them can be in progress at once.
                error = unsendable_response_error(written or 0, SHED_ERROR)
                return self.reserve_or_abort(size, result, error)
            return result
        return self.evaluate_within_budget(size, begin, track, written).addCallback(
            attach_memory
        )

    def evaluate_within_budget[T](
        self,
        size: int,
        begin: Callable[[], Steps[T]],
        track: Tracker[T] | None = None,
        written: int | None = None,
    ) -> Deferred[tuple[T, AutoReleasedMemory]]:
        """
        Run a long computation within the client's memory budget, like :meth:`build`.

        The Deferred fires with the result and a :class:`AutoReleasedMemory`, which the
        caller must keep for as long as it keeps the result.
        """
        memory = self._ledger.reserve(
            self._scheduler.current_flow, None, stage=Stage.RESPONSE
        )
        # The size is only an upper bound. Cap it, so that one response cannot exceed
        # the client memory budget on its own.
        size = min(size, self._ledger.budget_bytes // 4)
        if written is None:
            memory.resize(_WAITING_BYTES)
            granted = memory.acquire(size)
        else:
            memory.resize(size)
            granted = succeed(None)
        result: Deferred[T] = granted.addCallback(
            lambda _: self._run_incrementally(begin, track)
        )
        _abort_on_memory_pressure(
            memory, result, unsendable_response_error(written or 0, SHED_ERROR)
        )
        return result.addCallbacks(
            partial(self._pair_result_with_memory, memory),
            memory.close_and_return,
        )

    def execute_within_budget[T](
        self, size: int, execute: Callable[[], T | Deferred[T]], error: Rejection
    ) -> Deferred[T]:
        """
        Execute a request once its ``size`` bytes of working memory are granted.

        :param execute: must not hold that memory yet, for example as a parsed request.
        :param error: the result if the request is canceled after it has started.
        """
        memory = self._ledger.reserve(
            self._scheduler.current_flow, None, stage=Stage.EXECUTION
        )
        memory.resize(_WAITING_BYTES)
        granted = memory.acquire(min(size, self._ledger.budget_bytes // 4))

        def start(_: None) -> T | Deferred[T]:
            result = execute()
            if isinstance(result, Deferred):
                _abort_on_memory_pressure(memory, result, error)
            return result

        _abort_on_memory_pressure(memory, granted, SHED_ERROR)
        executed: Deferred[T] = granted.addCallback(start)
        return executed.addBoth(memory.close_and_return)

    def reserve_or_abort[T](
        self, size: int, result: Deferred[T], error: Rejection
    ) -> Deferred[T]:
        """
        Count ``size`` bytes against the client's memory budget until ``result`` fires.

        If the memory must be freed earlier, ``result`` fails with ``error``.
        """
        memory = self._ledger.reserve(self._scheduler.current_flow, None)
        memory.resize(size)
        _abort_on_memory_pressure(memory, result, error)
        return result.addBoth(memory.close_and_return)

    def reserve_for_read(self, size: int, read: PendingRead[Encoded]) -> None:
        """Like :meth:`reserve_or_abort`, for a read that has no Deferred."""
        memory = self._ledger.reserve(self._scheduler.current_flow, None)
        memory.resize(size)
        memory.cancel = lambda _is_shed: read.abort(RequestRejected(SHED_ERROR))
        read.on_end = memory.close

    def _pair_result_with_memory[T](
        self, memory: MemoryReservation, result: T
    ) -> tuple[T, AutoReleasedMemory]:
        # The response is complete, so there is no computation left to cancel. From now
        # on, its memory can be reclaimed only by canceling the stream that sends it.
        memory.cancel = None
        return result, AutoReleasedMemory(memory, self._clock)

    def _run_incrementally[T](
        self, begin: Callable[[], Steps[T]], track: Tracker[T] | None
    ) -> T | Deferred[T]:
        result = self._scheduler.run_generator(begin())
        return track(result) if track and isinstance(result, Deferred) else result


def make_abortable(result: Deferred[Any], error: Rejection) -> Callable[[], None]:
    """Return a function that cancels ``result`` and makes it fail with ``error``."""
    is_aborted = False

    def replace_cancellation_with_error(failure: Failure) -> Failure:
        if is_aborted and isinstance(failure.value, CancelledError):
            raise RequestRejected(error)
        return failure

    def abort() -> None:
        nonlocal is_aborted
        is_aborted = True
        result.cancel()

    result.addErrback(replace_cancellation_with_error)
    return abort


def _abort_on_memory_pressure(
    memory: MemoryReservation, result: Deferred[Any], error: Rejection
) -> None:
    abort = make_abortable(result, error)
    memory.cancel = lambda _is_shed: abort()


def attach_memory(result: tuple[Encoded, AutoReleasedMemory]) -> Encoded:
    """Make a chunked response keep a memory reservation until it has been sent."""
    response, memory = result
    if isinstance(response, bytes):
        return response
    return response._replace(chunks=MemoryHoldingIterator(response.chunks, memory))
