"""Counts key changes per second and per directory, for the web UI."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

SECONDS_KEPT: Final = 300
BUSY_SECONDS: Final = 60
_SPAN_SECONDS: Final = 5
DIRECTORIES_MAX: Final = 500
"""
Maximum number of directories whose key changes are counted in one five-second period.
"""

NAME_MAX: Final = 200
"""Only this many leading characters of a path are used to identify its directory."""


class ChangeRates:
    """Counts the changes of one store, using the timestamps in the Raft log."""

    def __init__(self) -> None:
        self._seconds: dict[int, int] = {}
        self._spans: dict[int, dict[str, int]] = {}

    def add(self, time_ms: int, number: int) -> dict[str, int]:
        """
        Count ``number`` key changes that were made at the same time.

        :param time_ms: 0 for changes restored from a snapshot, which are not counted.
        :returns: the current counts per directory (at most two levels deep), which the
            caller increments. The caller keeps them within ``DIRECTORIES_MAX`` entries.
        """
        if not time_ms:
            return {}
        second = time_ms // 1000
        self._seconds[second] = self._seconds.get(second, 0) + number
        span = second // _SPAN_SECONDS
        return self._spans.get(span) or self._start_counting_period(span)

    def _start_counting_period(self, span: int) -> dict[str, int]:
        while len(self._seconds) > SECONDS_KEPT:
            del self._seconds[next(iter(self._seconds))]
        while len(self._spans) > BUSY_SECONDS // _SPAN_SECONDS:
            del self._spans[next(iter(self._spans))]
        counts = self._spans[span] = {}
        return counts

    def changes_by_second(self, now: int) -> list[tuple[int, int]]:
        """Return sorted (second, change count) pairs for the last five minutes."""
        return sorted(
            (second, count)
            for second, count in self._seconds.items()
            if second > now - SECONDS_KEPT
        )

    def changes_last_second(self, now: int) -> int:
        """Return the number of changes in the last complete second."""
        return self._seconds.get(now - 1, 0)

    def busiest_directories(self, now: int) -> Sequence[tuple[str, int]]:
        """Return the last minute's change count per directory, busiest first."""
        total: Counter[str] = Counter()
        for span, counts in self._spans.items():
            if span * _SPAN_SECONDS > now - BUSY_SECONDS:
                total.update(counts)
        return total.most_common()
