"""A simulated client that sends requests to random members at random times."""

from random import Random
from typing import TYPE_CHECKING, ClassVar

from tests.simulator.event_log import HOP_SECONDS

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import CheckedRun


class RandomClient:
    """
    The base class of clients that send one kind of request at random times.

    :cvar think_seconds: the mean delay between two requests.
    """

    think_seconds: ClassVar[float]

    def __init__(self, number: int, cluster: CheckedCluster, random: Random) -> None:
        self._number = number
        self._cluster = cluster
        self._random = random
        self._count = 0
        self.stopped = False

    def start(self) -> None:
        self._schedule_next()

    def stop(self) -> None:
        self.stopped = True

    def _schedule_next(self) -> None:
        seconds = self._random.expovariate(1 / self.think_seconds)
        self._cluster.virtual_time.after(seconds, self._next)

    def _next(self) -> None:
        if self.stopped:
            return
        runs = self._cluster.serving()
        if runs:
            run = self._random.choice(runs)
            run.process.after(HOP_SECONDS, self._send_request, run)
        self._schedule_next()

    def _send_request(self, run: CheckedRun) -> None:
        raise NotImplementedError
