"""A compact table that maps a store index to the approximate time of that write."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from typing import Final

PAIRS_MAX: Final = 2048
"""
Maximum number of (store index, time) pairs in a table. At 16 bytes each, the tables of
the v2 and v3 stores take 64 KB together.
"""

STEP_MS: Final = 60_000
# Controls downsampling: entries of a given age are kept about age / this number apart,
# so older entries are sparser.
_AGE_DIVISOR: Final = 128


class IndexTimes:
    """
    Maps a store's indexes to the approximate times at which they were written.

    It keeps one (index, time) pair per minute, and fewer for old writes.

    One year takes about 1,200 pairs, and ten years take 300 more.
    """

    def __init__(self) -> None:
        self._indexes = array("q")
        self._times = array("q")

    @property
    def oldest_time_ms(self) -> int | None:
        """
        The oldest time in the table in ms since the epoch, or None if it is empty.
        """
        return self._times[0] if self._times else None

    def add(self, index: int, time_ms: int) -> None:
        """
        Append an (index, time) pair, about a minute later than the previous one.

        Indexes must increase.
        """
        self._times.append(time_ms)
        self._indexes.append(index)
        if len(self._times) >= PAIRS_MAX:
            self._downsample(time_ms)

    def time_of_index(self, index: int) -> int | None:
        """
        Return the time at which an index was written, in ms since the epoch.

        The result is accurate to one minute or to 3 % of its age. It is None for writes
        before :attr:`oldest_time_ms`.
        """
        at = bisect_right(self._indexes, index)
        return self._times[at - 1] if at else None

    def _downsample(self, now_ms: int) -> None:
        """Thin out the table, keeping fewer (index, time) pairs the older they are."""
        indexes, times = array("q"), array("q")
        for index, time_ms in zip(self._indexes, self._times, strict=True):
            step = max(STEP_MS, (now_ms - time_ms) // _AGE_DIVISOR)
            if not times or time_ms >= times[-1] + step:
                indexes.append(index)
                times.append(time_ms)
        self._indexes, self._times = indexes, times
