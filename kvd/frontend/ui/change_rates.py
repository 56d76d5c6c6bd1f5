"""Counts of changes: how many in each second, and where most of them were."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

SECONDS_KEPT: Final = 300
BUSY_SECONDS: Final = 60
_SPAN_SECONDS: Final = 5
DIRECTORIES_MAX: Final = 500
"""Directories that are counted in one span."""

NAME_MAX: Final = 200
"""Characters of a path that tell directories from each other."""


class ChangeRates:
    """Counts the changes of a store, by the times in the log."""

    def __init__(self) -> None:
        self._seconds: dict[int, int] = {}
        self._spans: dict[int, dict[str, int]] = {}

    def add(self, time_ms: int, number: int) -> dict[str, int]:
        """
        Count changes that were made together, by their second.

        :param time_ms: 0: out of a snapshot, without a time; they are not counted.
        :returns: counts by directory, two names deep at most, to which theirs are to be added;
            at most ``DIRECTORIES_MAX``.
        """
        if not time_ms:
            return {}
        second = time_ms // 1000
        self._seconds[second] = self._seconds.get(second, 0) + number
        span = second // _SPAN_SECONDS
        return self._spans.get(span) or self._start_span(span)

    def _start_span(self, span: int) -> dict[str, int]:
        while len(self._seconds) > SECONDS_KEPT:
            del self._seconds[next(iter(self._seconds))]
        while len(self._spans) > BUSY_SECONDS // _SPAN_SECONDS:
            del self._spans[next(iter(self._spans))]
        counts = self._spans[span] = {}
        return counts

    def by_second(self, changes_last_second: int) -> list[tuple[int, int]]:
        """Seconds of the last five minutes with changes, and how many; ascending."""
        return sorted(
            item
            for item in self._seconds.items()
            if item[0] > changes_last_second - SECONDS_KEPT
        )

    def now(self, now: int) -> int:
        """Changes in the last whole second."""
        return self._seconds.get(now - 1, 0)

    def busiest(self, changes_last_second: int) -> Sequence[tuple[str, int]]:
        """Directories by their changes in the last minute, most first."""
        total: Counter[str] = Counter()
        for span, counts in self._spans.items():
            if span * _SPAN_SECONDS > changes_last_second - BUSY_SECONDS:
                total.update(counts)
        return total.most_common()
