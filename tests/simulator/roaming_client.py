"""A client of a simulated cluster that watches one member after the other."""

from random import Random
from typing import TYPE_CHECKING

from tests.simulator.event_log import HOP_SECONDS

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import CheckedRun


class RoamingClient:
    """The base class of watching clients that move to another member periodically."""

    def __init__(self, cluster: CheckedCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._generation = (
            0  # identifies the current watch, so that stale events are ignored
        )
        self.stopped = False

    def start(self) -> None:
        self._hop()

    def stop(self) -> None:
        self.stopped = True

    def _hop(self) -> None:
        """Cancel the current watch, and start one at a random member."""
        self._generation += 1
        self._cancel_watch()
        if self.stopped:
            return
        runs = self._cluster.serving()
        if runs:
            run = self._random.choice(runs)
            run.process.after(HOP_SECONDS, self._start_watch, run, self._generation)
        self._cluster.virtual_time.after(0.2 + self._random.random(), self._hop)

    def _cancel_watch(self) -> None:
        """Cancel the current watch, if there is one."""
        raise NotImplementedError

    def _start_watch(self, run: CheckedRun, generation: int) -> None:
        """Start a watch at a member, unless the client has already moved on."""
        raise NotImplementedError
