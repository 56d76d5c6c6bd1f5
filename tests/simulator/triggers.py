"""The member states in which faults are most harmful, for targeted injection."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import attrs

from kvd.raft.messages import Role
from tests.simulator.member import JudgedRun, OperatedMachine

if TYPE_CHECKING:
    from tests.simulator.cluster import JudgedCluster


@attrs.frozen
class Trigger:
    """
    A member state that triggers a targeted fault.

    :ivar holds: returns whether a member is in the state, after a reactor iteration.
    :ivar cause: the fault that provokes the state, or empty if it occurs naturally.
    """

    holds: Callable[[JudgedRun], bool]
    cause: str = ""


def _begins(run: JudgedRun) -> bool:
    return not run.ready


def _restores(run: JudgedRun) -> bool:
    """Return True while a member is receiving or installing a snapshot."""
    return run.ready and (run.core.is_installing or run.receives_snapshot)


def _leaves(run: JudgedRun) -> bool:
    return run.ready and run.core.leaving_at > 0


def _changes(run: JudgedRun) -> bool:
    return run.ready and run.core.has_unapplied_change


def _hands_over(run: JudgedRun) -> bool:
    return run.ready and run.raft.is_transferring


def _holds_requests(run: JudgedRun) -> bool:
    """Return True if a member is holding requests for the next leader."""
    return run.ready and not run.raft.leader and run.node.proposals.has_outgoing


def _campaigns(run: JudgedRun) -> bool:
    return run.ready and run.raft.role is Role.CANDIDATE


def _saves(run: JudgedRun) -> bool:
    return run.ready and run.machine.disk.job is not None


TRIGGERS: Mapping[str, Trigger] = {
    "while_beginning": Trigger(_begins, "kill"),
    "while_restoring": Trigger(_restores, "add_member"),
    "while_leaving": Trigger(_leaves, "remove_leader"),
    "while_changing": Trigger(_changes, "reconfigure"),
    "while_transferring": Trigger(_hands_over, "transfer"),
    "while_holding": Trigger(_holds_requests, "transfer"),
    "while_campaigning": Trigger(_campaigns, "kill"),
    "while_saving": Trigger(_saves),
}


class Armed:
    """
    The triggers that the fault injector is currently waiting for.

    :param reached: called once per trigger, with its name and the first machine to
        reach it.
    """

    def __init__(
        self, cluster: JudgedCluster, reached: Callable[[str, OperatedMachine], object]
    ) -> None:
        self._cluster = cluster
        self._reached = reached
        self._names: set[str] = set()

    def add(self, name: str) -> None:
        """Arm the trigger with this name."""
        self._names.add(name)
        self._cluster.observer = self._look

    def clear(self) -> None:
        """Disarm all triggers."""
        self._names.clear()
        self._cluster.observer = None

    def _look(self, run: JudgedRun) -> None:
        for name in sorted(self._names):
            if TRIGGERS[name].holds(run):
                self._names.discard(name)
                self._reached(name, run.machine)
        if not self._names:
            self._cluster.observer = None
