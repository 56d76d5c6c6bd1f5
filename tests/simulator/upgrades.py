"""A simulated operator who performs a rolling upgrade."""

from random import Random
from typing import TYPE_CHECKING

from tests.simulator.ledger import NEW

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import OperatedMachine

PAUSE_SECONDS = 0.4
BACK_SHARE = 0.25


LOWEST_LEVEL = 4
"""The lowest feature level at which the simulator holds a cluster."""


class Upgrades:
    """
    Upgrades one machine after the other, and now and then downgrades one.

    A member that finds out that its release is too old is given the newer one by
    :meth:`CheckedCluster.failed`.

    :param old: the feature level of the older release.
    """

    def __init__(self, cluster: CheckedCluster, random: Random, old: int) -> None:
        self._old = old
        self._cluster = cluster
        self._random = random
        self.stopped = False

    def start(self) -> None:
        """Install the newer release on some stopped machines, and start upgrading."""
        self._cluster.upgrades = True
        for machine in self._cluster.machines.values():
            if machine.run is None:
                machine.feature_level_max = self._random.choice((self._old, NEW, NEW))
        self._wait()

    def finish(self) -> None:
        """Upgrade all remaining machines at once."""
        self.stopped = True
        for machine in self._cluster.machines.values():
            self._install(machine, NEW)

    def _wait(self) -> None:
        seconds = self._random.expovariate(1 / PAUSE_SECONDS)
        self._cluster.virtual_time.after(seconds, self._next)

    def _next(self) -> None:
        if self.stopped:
            return
        machines = [
            machine for machine in self._cluster.machines.values() if machine.up
        ]
        level = self._old if self._random.random() < BACK_SHARE else NEW
        others = [machine for machine in machines if machine.feature_level_max != level]
        if others:
            self._install(self._random.choice(others), level)
        self._wait()

    def _install(self, machine: OperatedMachine, level: int) -> None:
        if machine.removed or machine.feature_level_max == level:
            return
        self._cluster.counts["upgrade" if level == NEW else "downgrade"] += 1
        machine.feature_level_max = level
        if machine.up:
            self._cluster.kill(machine)
