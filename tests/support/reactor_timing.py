"""
Measures the duration of reactor iterations, independently of machine speed.

An iteration's thread CPU time is divided by that of a fixed reference workload, which a
busy or slow machine slows down equally.

For pure Python work, :func:`count_executed_lines` counts executed lines instead, which
is the same on every machine.
"""

import contextlib
import functools
import gc
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import NoReturn

from kvd.base.process.logs import is_compiled

IterationRunner = Callable[[Callable[[], object]], None]
"""Runs and times a function that represents one reactor iteration."""

# No reactor iteration may take 50 ms, whatever a client or peer sends. The limit allows
# as much again for noise on a shared machine. Real violations take many times longer.
ITERATION_MAX_MS = 100
_ATTEMPTS = 12  # a result above the limit is measured again
_REFERENCE_MS = 5.0  # the duration of _reference() on the reference machine
_ENDLESS_SECONDS = 30  # the CPU time after which an iteration is considered hung


class HungIterationError(Exception):
    """Raised if a measured iteration is still running after 30 seconds of CPU time."""


ITERATION_MAX_LINES = 500_000
"""The lines of Python that one iteration may execute, which take about 50 ms."""


def count_executed_lines(iteration: Callable[[], object]) -> int:
    """
    Count the lines of Python that a function executes, including repetitions.

    C code is not counted. The garbage collector is paused, because its callbacks and
    the finalizers of earlier tests' objects would be.

    :raises RuntimeError: kvd is compiled. Its lines would be missing from the count, so
        any limit would hold.
    """
    if is_compiled():
        raise RuntimeError(
            "compiled code has no lines to count; mark the test with "
            'pytest.mark.source_only("counts lines of Python")'
        )
    count = 0

    def trace(_frame: object, event: str, _: object) -> Callable[..., object]:
        nonlocal count
        count += event == "line"
        return trace

    before, was_collecting = sys.gettrace(), gc.isenabled()
    gc.disable()
    sys.settrace(trace)
    try:
        iteration()
    finally:
        sys.settrace(before)
        if was_collecting:
            gc.enable()
    return count


def iteration_ms(
    iteration: Callable[[], object], *, limit: float = ITERATION_MAX_MS
) -> float:
    """
    Return a function's best CPU time, in milliseconds on the reference machine.

    :param iteration: the function. It may be called up to 12 times, and must do the
        same work each time.
    :param limit: results at or above this are measured again.
    :raises HungIterationError: after 30 seconds of CPU time.
    """
    return longest_iteration_ms(lambda take: take(iteration), limit=limit)


def longest_iteration_ms(
    run: Callable[[IterationRunner], object], *, limit: float = ITERATION_MAX_MS
) -> float:
    """
    Return the longest of several iterations, in milliseconds on the reference machine.

    :param run: called with a function through which it runs each iteration. It may be
        called up to 12 times, and must do the same work each time.
    :param limit: results at or above this are measured again.
    :raises HungIterationError: after 30 seconds of CPU time.
    """
    shortest: list[float] = []
    for _ in range(_ATTEMPTS):
        unit = _reference_seconds()
        iterations: list[float] = []
        with _interrupt_if_hung():
            run(
                lambda iteration: iterations.append(
                    _seconds(iteration) / unit * _REFERENCE_MS
                )
            )
        shortest = [
            min(same) for same in zip(iterations, shortest or iterations, strict=True)
        ]
        if max(shortest) < limit:
            break
        _reference_seconds.cache_clear()
    return max(shortest)


@functools.cache
def _reference_seconds() -> float:
    """Time the reference workload. The cache is cleared when a result seems slow."""
    return min(_seconds(_reference) for _ in range(6))


def _seconds(work: Callable[[], object]) -> float:
    """Return a function's CPU time, with coverage tracing disabled as it is slow."""
    tracer = sys.gettrace()
    sys.settrace(None)
    begin = time.thread_time()
    try:
        work()
        return time.thread_time() - begin
    finally:
        sys.settrace(tracer)


def _reference() -> int:
    """Run a reference workload of small objects, dicts and bytes, like the server's."""
    known: dict[bytes, int] = {}
    for number in range(12_000):
        known[b"%d" % number] = number
    text = b",".join(known)
    return sum(map(len, text.split(b","))) + len(text.replace(b"1", b"one"))


@contextlib.contextmanager
def _interrupt_if_hung() -> Iterator[None]:
    """Interrupt a hung regular expression or Python loop with a CPU-time signal."""

    def end(_number: int, _frame: object) -> NoReturn:
        raise HungIterationError

    before = signal.signal(signal.SIGPROF, end)
    signal.setitimer(signal.ITIMER_PROF, _ENDLESS_SECONDS)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)
