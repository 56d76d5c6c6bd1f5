"""Table of indexes and times, which tells when any key was changed."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from typing import Final

PAIRS_MAX: Final = 2048
"""Maximum number of pairs in a table, of 16 bytes each; the two stores take 64 KB."""

STEP_MS: Final = 60_000
# Old pairs are thinned out until they are their age divided by this number apart.
_AGE_DIVISOR: Final = 128


class IndexTimes:
    """
    Times of the indexes of a store: a pair a minute, fewer of them for what is long ago.

    A year takes about 1,200 pairs, ten years 300 more.
    """

    def __init__(self) -> None:
        self._indexes = array("q")
        self._times = array("q")

    @property
    def since(self) -> int | None:
        """The time from which on indexes are known, ms since the epoch; None: none is."""
        return self._times[0] if self._times else None

    def add(self, index: int, time_ms: int) -> None:
        """Note an index that is higher than all before, a minute after the last."""
        self._times.append(time_ms)
        self._indexes.append(index)
        if len(self._times) >= PAIRS_MAX:
            self._downsample(time_ms)

    def time_of(self, index: int) -> int | None:
        """
        Find out when an index was made, in ms since the epoch.

        It is right to a minute, or to three hundredths of what has passed since then. None: that
        was before :attr:`since`.
        """
        at = bisect_right(self._indexes, index)
        return self._times[at - 1] if at else None

    def _downsample(self, now_ms: int) -> None:
        """Forget pairs that are close to the one before, for their age."""
        indexes, times = array("q"), array("q")
        for index, time_ms in zip(self._indexes, self._times, strict=True):
            step = max(STEP_MS, (now_ms - time_ms) // _AGE_DIVISOR)
            if not times or time_ms >= times[-1] + step:
                indexes.append(index)
                times.append(time_ms)
        self._indexes, self._times = indexes, times
