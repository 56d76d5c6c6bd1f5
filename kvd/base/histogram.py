"""Histograms and peak trackers that are cheap enough to update on every request."""

from __future__ import annotations

from bisect import bisect_left


class Histogram:
    """
    Counts observations in buckets with inclusive upper bounds.

    One thread may write while another reads. At worst, the reader misses the latest
    value.

    :ivar counts: the non-cumulative count for each bound, followed by the count of
        larger values.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Add a value to its bucket and to the total."""
        bounds, counts = self.bounds, self.counts
        at = 0 if value <= bounds[0] else bisect_left(bounds, value)
        # mypyc compiles += on a list item to a slower generic call.
        counts[at] = counts[at] + 1
        self.total += value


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
