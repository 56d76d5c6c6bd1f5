"""A simulated client that sends requests to random members at random times."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, ClassVar

from tests.simulator.chronicle import HOP_SECONDS

if TYPE_CHECKING:
    from tests.simulator.cluster import JudgedCluster
    from tests.simulator.member import JudgedRun


class RandomClient:
    """
    The base class of clients that send one kind of request at random times.

    :cvar think_seconds: the mean delay between two requests.
    """

    think_seconds: ClassVar[float]

    def __init__(self, number: int, cluster: JudgedCluster, random: Random) -> None:
        self._number = number
        self._cluster = cluster
        self._random = random
        self._count = 0
        self.stopped = False

    def start(self) -> None:
        self._think()

    def stop(self) -> None:
        self.stopped = True

    def _think(self) -> None:
        seconds = self._random.expovariate(1 / self.think_seconds)
        self._cluster.timeline.after(seconds, self._next)

    def _next(self) -> None:
        if self.stopped:
            return
        runs = self._cluster.serving()
        if runs:
            run = self._random.choice(runs)
            run.process.after(HOP_SECONDS, self._ask, run)
        self._think()

    def _ask(self, run: JudgedRun) -> None:
        raise NotImplementedError
