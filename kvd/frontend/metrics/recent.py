"""Reports how much counters have risen recently, for :mod:`kvd.health.trends`."""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.frontend.metrics.exposition import Sample
from kvd.health.trends import INCREASE_METRIC, PERIOD_MINUTES

_log: Final = Logger(__name__)
_READINGS_PER_MINUTE: Final = 4
_MINUTES_MAX: Final = max(map(max, PERIOD_MINUTES.values()))

type Reading = Mapping[tuple[str, str], float]
"""The value of each counter, by its name and the ID of its peer or else ""."""


class RecentIncreases:
    """
    Keeps half an hour of readings of the counters in ``PERIOD_MINUTES``.

    :param read: returns the counters, which were 0 when the member started.
    """

    def __init__(self, clock: IReactorTime, read: Callable[[], Reading]) -> None:
        self._read = read
        self._readings: deque[Reading] = deque(
            [{}], _MINUTES_MAX * _READINGS_PER_MINUTE + 1
        )
        failed = partial(_log.failure, "internal error while reading counters")
        self._timers = Timers(clock, failed)

    def start(self) -> None:
        """Start reading the counters periodically."""
        self._timers.every(60 / _READINGS_PER_MINUTE, self._keep_reading)

    def stop(self) -> None:
        """Stop reading the counters."""
        self._timers.stop()

    def _keep_reading(self) -> None:
        self._readings.append(self._read())

    def samples(self) -> Iterator[Sample]:
        """Yield the increases that are not 0. A period can be 15 seconds too long."""
        for (counter, peer), value in self._read().items():
            for minutes in PERIOD_MINUTES[counter]:
                age = min(minutes * _READINGS_PER_MINUTE + 1, len(self._readings))
                increase = value - self._readings[-age].get((counter, peer), 0)
                if increase > 0:
                    labels = counter, str(minutes), peer
                    yield Sample(INCREASE_METRIC, increase, labels)
