"""A simulated operator who performs a rolling upgrade."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from kvd.raft.messages import AppendReceipt, Message, Propose
from kvd.replica.node.peers.events import PeerEvents
from tests.simulator.ledger import NEW

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import OperatedMachine

PAUSE_SECONDS = 0.4
BACK_SHARE = 0.25


FIRST_RELEASE = 4
"""The feature level of kvd 1.0."""


SECOND_RELEASE = 5
"""The feature level of kvd 2.0."""


class SecondReleaseEvents:
    """Makes a node react to its transport as kvd 2.0 does."""

    def __init__(self, events: PeerEvents) -> None:
        self._events = events

    def __getattr__(self, name: str) -> object:
        return getattr(self._events, name)

    def message_received(self, message: Message) -> None:
        """Drop receipts and resent proposals, which kvd 2.0 cannot decode."""
        is_resent = type(message) is Propose and message.is_resent
        if type(message) is not AppendReceipt and not is_resent:
            self._events.message_received(message)


class FirstReleaseEvents(SecondReleaseEvents):
    """Makes a node react to its transport as kvd 1.0 does."""

    def message_received(self, message: Message) -> None:
        """Drop a proposal that is bound to a term, which kvd 1.0 cannot decode."""
        if type(message) is not Propose or not message.term:
            super().message_received(message)

    def peer_down(self, member_id: int) -> None:
        """Do nothing, because kvd 1.0 does not detect crashes."""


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
