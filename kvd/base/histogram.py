"""Histograms: counts of values in a few ranges; cheap enough for every request."""

from __future__ import annotations

from bisect import bisect_left


class Histogram:
    """
    Counts of observed values, by the lowest bound that is not below them.

    One thread writes; another may read meanwhile, and misses the newest at most.

    :ivar counts: number of values for each bound, and at the end of those above all bounds.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Count a value."""
        bounds, counts = self.bounds, self.counts
        at = 0 if value <= bounds[0] else bisect_left(bounds, value)
        counts[at] = counts[at] + 1  # native code adds to an item by a generic call
        self.total += value


class Peak:
    """
    The highest value since it was last read.

    One thread writes; another may read meanwhile, and misses the newest at most.
    """

    __slots__ = ("_highest",)

    def __init__(self) -> None:
        self._highest: float | None = None

    def observe(self, value: float) -> None:
        """Note a value."""
        if self._highest is None or value > self._highest:
            self._highest = value

    def take(self) -> float | None:
        """Return the highest value, and begin anew; None if there was no value."""
        highest, self._highest = self._highest, None
        return highest


def exponential_bounds(first: float, count: int) -> tuple[float, ...]:
    """Make ``count`` bounds, each twice the one before."""
    return tuple(first * (1 << step) for step in range(count))
