"""Histograms and peak trackers that are cheap enough to update on every request."""

from bisect import bisect_left
from math import inf


class Histogram:
    """
    Counts observations in buckets with inclusive upper bounds.

    One thread may write while another reads. At worst, the reader misses the latest
    value.

    :ivar counts: the non-cumulative count for each bound, followed by the count of
        larger values.
    """

    __slots__ = ("_at", "_lower", "_upper", "bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0
        # The position and bounds of the latest value's bucket. The next value is
        # usually in the same one, which saves the search.
        self._at, self._lower, self._upper = 0, -inf, bounds[0]

    def observe(self, value: float) -> None:
        """Add a value to its bucket and to the total."""
        if not self._lower < value <= self._upper:
            self._find_bucket(value)
        counts, at = self.counts, self._at
        # Avoid "counts[at] += 1", for which mypyc generates slower code.
        counts[at] = counts[at] + 1
        self.total += value

    def _find_bucket(self, value: float) -> None:
        bounds = self.bounds
        at = self._at = bisect_left(bounds, value)
        self._lower = bounds[at - 1] if at else -inf
        self._upper = bounds[at] if at < len(bounds) else inf


class Peak:
    """
    Tracks the maximum value observed since it was last read.

    One thread may write while another reads. At worst, the reader misses the latest
    value.
    """

    __slots__ = ("_highest",)

    def __init__(self) -> None:
        self._highest: float | None = None

    def observe(self, value: float) -> None:
        """Update the maximum with a new value."""
        if self._highest is None or value > self._highest:
            self._highest = value

    def take(self) -> float | None:
        """Return the maximum, or None if nothing was observed, and reset it."""
        highest, self._highest = self._highest, None
        return highest


def exponential_bounds(first: float, count: int) -> tuple[float, ...]:
    """Return ``count`` bucket bounds that start at ``first`` and double each time."""
    return tuple(first * (1 << step) for step in range(count))
