"""Measures the pauses of Python's garbage collector, and keeps them short."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvd.base.histogram import Histogram, exponential_bounds

_OLDEST: Final = 2  # The garbage collector's oldest generation.

PAUSE_SECONDS = exponential_bounds(0.0005, 13)
_GENERATIONS = 3
LONG_SECONDS: Final = 0.008
"""If a garbage collection takes longer than this, later ones are made more frequent."""

YOUNG_MAX: Final = 5_000
"""Upper bound for the GC's generation 0 threshold (allocations between collections)."""

_YOUNG_MIN: Final = 300

WORK_SECONDS: Final = 0.075
"""Force a garbage collection after this many seconds of CPU time without one."""


class GcPauseMonitor:
    """
    Times each garbage collection, and adapts the threshold to keep pauses short.

    The collector runs after a fixed number of new containers, which takes a millisecond
    if they are small. While a million keys are being loaded, however, most containers
    are lists of hundreds of keys, and a collection takes 30 ms or more. The threshold
    is therefore lowered while collections are slow. A restore or a compaction creates
    only 2,000 such lists, too few to trigger a collection, so the next one would take
    100 ms. :meth:`collect_if_overdue` prevents that.

    :param work_seconds: returns the CPU time of the reactor thread.
    :ivar seconds: a histogram of pause durations for each generation.
    """

    def __init__(
        self,
        seconds: Callable[[], float] = time.perf_counter,
        work_seconds: Callable[[], float] = time.thread_time,
    ) -> None:
        self._clock = seconds
        self._work_seconds = work_seconds
        # The thread's CPU time at the last garbage collection. None means that one has
        # just run, and that the next periodic check records the time.
        self._collected_at: float | None = None
        self._started_at = 0.0
        self.seconds = tuple(Histogram(PAUSE_SECONDS) for _ in range(_GENERATIONS))

    def start(self) -> None:
        """Register the garbage collector callback, for the life of the process."""
        gc.callbacks.append(self._on_gc_phase)

    def collect_if_overdue(self) -> None:
        """
        Run a garbage collection if none has run for ``WORK_SECONDS`` of CPU time.

        Call this a few times per second. Scanning new objects takes a fraction of the
        CPU time that creating them did, so this bounds the pause. With many small
        requests, the collector runs this often anyway.
        """
        now = self._work_seconds()
        if self._collected_at is None:
            self._collected_at = now
        elif now - self._collected_at >= WORK_SECONDS:
            # Python escalates to a full collection only during automatic collections,
            # which these forced ones may preempt. So run a full one here when it is
            # due.
            is_oldest_due = gc.get_count()[_OLDEST] > gc.get_threshold()[_OLDEST]
            gc.collect(_OLDEST if is_oldest_due else 1)
            self._collected_at = now

    # Any is required by the signature of gc's callbacks.
    def _on_gc_phase(self, phase: str, info: Mapping[str, Any]) -> None:
        if phase == "start":
            self._started_at = self._clock()
        else:
            seconds = self._clock() - self._started_at
            self.seconds[info["generation"]].observe(seconds)
            # Only a collection of generation 1 or 2 postpones the next forced
            # collection, because objects that survive a generation 0 collection must be
            # scanned again.
            if info["generation"]:
                self._collected_at = None
            young, *older = gc.get_threshold()
            if seconds > LONG_SECONDS:
                gc.set_threshold(max(young // 2, _YOUNG_MIN), *older)
            elif seconds < LONG_SECONDS / 4:
                gc.set_threshold(min(young * 2, YOUNG_MAX), *older)
