"""Measures how long Python's garbage collector stops the process, and keeps that short."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvd.base.histogram import Histogram, exponential_bounds

PAUSE_SECONDS = exponential_bounds(0.0005, 13)
_GENERATIONS = 3
LONG_SECONDS: Final = 0.008
"""Duration of a collection from which on the next one comes sooner."""

YOUNG_MAX: Final = 5_000
"""Upper bound of the collector's first threshold, the number of new containers that starts it."""

_YOUNG_MIN: Final = 300

WORK_SECONDS: Final = 0.15
"""Processor time after which new containers are looked at, although they are few."""


class GcPauses:
    """
    Measures each collection by the two calls that the collector makes around it, and brings the
    next one forward where it would take long.

    The collector looks at new containers whenever there are so many more of them. With small ones
    that takes a millisecond. But while a million keys are loaded, most are lists with hundreds of
    keys, and it looks at each key: 30 ms and more. So it has to come sooner as long as it takes
    long. A restore or a compaction makes only 2,000 such lists, too few to start a collection; the
    next one would take 100 ms. :meth:`collect_if_overdue` prevents that.

    :param work_seconds: returns the processor time of the event loop's thread.
    :ivar seconds: durations of the collections of each generation.
    """

    def __init__(
        self,
        seconds: Callable[[], float] = time.perf_counter,
        work_seconds: Callable[[], float] = time.thread_time,
    ) -> None:
        self._clock = seconds
        self._work_seconds = work_seconds
        # Processor time from which catch_up counts; None after a collection: from its next call.
        self._collected_at: float | None = None
        self._started_at = 0.0
        self.seconds = tuple(Histogram(PAUSE_SECONDS) for _ in range(_GENERATIONS))

    def begin(self) -> None:
        """Begin to measure, for the whole process."""
        gc.callbacks.append(self._observe)

    def collect_if_overdue(self) -> None:
        """
        Collect, if much was computed without a collection; to be called a few times a second.

        To look at a container takes a small part of the time that it took to fill it, so that this
        bounds a pause. Under a load of small requests the collector comes as often by itself.
        """
        now = self._work_seconds()
        if self._collected_at is None:
            self._collected_at = now
        elif now - self._collected_at >= WORK_SECONDS:
            # Python asks this only in a collection of its own, of which there may be none now.
            is_oldest_due = gc.get_count()[2] > gc.get_threshold()[2]
            gc.collect(2 if is_oldest_due else 1)
            self._collected_at = now

    def _observe(self, phase: str, info: Mapping[str, Any]) -> None:  # Any: gc's own
        if phase == "start":
            self._started_at = self._clock()
        else:
            seconds = self._clock() - self._started_at
            self.seconds[info["generation"]].observe(seconds)
            if info["generation"]:  # else the survivors are looked at once more
                self._collected_at = None
            young, *older = gc.get_threshold()
            if seconds > LONG_SECONDS:
                gc.set_threshold(max(young // 2, _YOUNG_MIN), *older)
            elif seconds < LONG_SECONDS / 4:
                gc.set_threshold(min(young * 2, YOUNG_MAX), *older)
