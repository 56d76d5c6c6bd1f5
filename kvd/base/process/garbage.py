"""
Bounds the memory in reference cycles, whatever creates them.

Twisted, Klein and every failed coroutine create cycles. A young collection that runs
during such a request moves its cycle to the oldest generation, which only a full
collection frees. A full collection does not visit the stores (see
:mod:`kvd.base.untracked`), so it takes a few milliseconds, plus some time for each
connection. Python's own schedule considers neither that time nor the size of the
garbage, so this module replaces it. See ``docs/design/garbage.rst``.
"""

import gc
import time
from collections.abc import Callable
from typing import Final

import attrs

from kvd.base.process.allocator import resident_bytes
from kvd.base.timers import Timers

YOUNG_MAX: Final = 5_000
"""The number of new containers after which Python collects the youngest generation."""

# Every second young collection includes the middle generation, and none the oldest.
_THRESHOLDS: Final = (YOUNG_MAX, 1, 1 << 30)
_CHECK_SECONDS: Final = 0.1

INTERVAL_SECONDS_MIN: Final = 0.25
"""The least CPU time between full collections, unless the process grows."""

GROWTH_BYTES_MIN: Final = 16 << 20
"""The least growth of the process that causes a full collection."""

_GROWTH_DIVISOR: Final = 8  # A large process may grow by an eighth.
# After a collection, the next one waits for at least this multiple of its duration.
_SPACING_MIN: Final = 10
# While there is little to free, the interval grows to this multiple of the duration.
# Beyond the duration of a short pause, the multiple grows too: a collection of 5 ms
# runs once a second, and one of 100 ms once in 100 seconds.
_SPACING: Final = 200
_SHORT_PAUSE_SECONDS: Final = 0.02
# A collection pays off if it frees old objects at this rate. It also frees the two
# young generations, whose garbage is no reason to run another one.
_PRODUCTIVE_OBJECTS_PER_SECOND: Final = 100_000
_YOUNG_OBJECTS: Final = 2 * YOUNG_MAX
# For each byte that clients are charged, the most real memory and the most time in a
# collection that their requests and watches are known to take.
_RESIDENT_PER_CLIENT_BYTE: Final = 3
_SECONDS_PER_CLIENT_BYTE: Final = 0.005 / (1 << 20)


def use_young_collections_only() -> None:
    """Make Python start only young collections by itself."""
    gc.set_threshold(*_THRESHOLDS)


def _longest_interval(pause_seconds: float) -> float:
    return _SPACING * pause_seconds * max(1.0, pause_seconds / _SHORT_PAUSE_SECONDS)


@attrs.define(eq=False, kw_only=True)
class FullCollections:
    """
    Runs a full collection after an interval of CPU time, or when the process has grown.

    The interval halves after a collection that pays off, and doubles after any other.
    Growth reveals large objects, of which too few may be freed to shorten the interval.

    A flood of requests or watches makes a collection slow, and grows the process with
    objects that are alive. The memory that clients are charged for therefore postpones
    both triggers.

    :ivar client_bytes: returns that memory.
    :param seconds: returns the reactor's time.
    :param trim_heap: returns free memory to the system.
    :param work_seconds: returns the CPU time of the reactor thread.
    :param resident: returns the resident size of the process in bytes, or 0.
    :param collect: runs a full collection, and returns the number of freed objects.
    """

    client_bytes: Callable[[], int] = lambda: 0
    _seconds: Callable[[], float]
    _trim_heap: Callable[[], None]
    _work_seconds: Callable[[], float] = time.thread_time
    _resident: Callable[[], int] = resident_bytes
    _collect: Callable[[], int] = gc.collect

    _interval_seconds: float = attrs.field(default=INTERVAL_SECONDS_MIN, init=False)
    _collected_at: float = attrs.field(default=0.0, init=False)  # in CPU time
    _not_before: float = attrs.field(default=0.0, init=False)  # in the reactor's time
    # The lowest resident size since the last collection, or None before the first look.
    _lowest_bytes: int | None = attrs.field(default=None, init=False)
    # The least client memory in that time. It is part of the lowest resident size, so
    # only what exceeds it explains any growth.
    _lowest_client_bytes: int = attrs.field(default=0, init=False)

    def start(self, timers: Timers) -> None:
        """Check regularly whether a collection is due."""
        timers.every(_CHECK_SECONDS, self.collect_if_due)

    def collect_if_due(self) -> None:
        """Run a full collection if one is due, and schedule the next."""
        client_bytes = self.client_bytes()
        has_grown = self._has_grown(client_bytes)
        postponed = _longest_interval(_SECONDS_PER_CLIENT_BYTE * client_bytes)
        started = self._work_seconds()
        waited = started - self._collected_at
        is_due = has_grown or waited >= max(self._interval_seconds, postponed)
        if not is_due or self._seconds() < self._not_before:
            return
        freed = self._collect()
        cost = self._work_seconds() - started
        if has_grown and freed:
            # Otherwise, the next garbage would fill that memory without any growth, and
            # each collection would leave the process larger.
            self._trim_heap()
        self._lowest_bytes = self._resident() or None
        self._lowest_client_bytes = client_bytes
        self._collected_at = self._work_seconds()
        self._not_before = self._seconds() + _SPACING_MIN * cost
        pays_off = freed - _YOUNG_OBJECTS >= _PRODUCTIVE_OBJECTS_PER_SECOND * cost
        wanted = waited / 2 if pays_off else 2 * self._interval_seconds
        longest = _longest_interval(cost)
        self._interval_seconds = max(INTERVAL_SECONDS_MIN, min(wanted, longest))

    def _has_grown(self, client_bytes: int) -> bool:
        resident = self._resident()
        if not resident:
            return False
        lowest = self._lowest_bytes = min(self._lowest_bytes or resident, resident)
        self._lowest_client_bytes = min(self._lowest_client_bytes, client_bytes)
        charged = client_bytes - self._lowest_client_bytes
        growth = resident - lowest - _RESIDENT_PER_CLIENT_BYTE * charged
        return growth >= max(GROWTH_BYTES_MIN, lowest // _GROWTH_DIVISOR)
