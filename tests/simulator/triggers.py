"""The member states in which faults are most harmful, for targeted injection."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import attrs

from kvd.raft.messages import RaftRole
from tests.simulator.member import CheckedRun, OperatedMachine

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster


@attrs.frozen
class Trigger:
    """
    A member state that triggers a targeted fault.

    :ivar holds: returns whether a member is in the state, after a reactor iteration.
    :ivar cause: the fault that provokes the state, or empty if it occurs naturally.
    """

    holds: Callable[[CheckedRun], bool]
    cause: str = ""


def _is_starting(run: CheckedRun) -> bool:
    return not run.ready


def _is_restoring(run: CheckedRun) -> bool:
    """Return True while a member is receiving or installing a snapshot."""
    return run.ready and (run.core.is_installing_snapshot or run.receives_snapshot)


def _is_leaving(run: CheckedRun) -> bool:
    return run.ready and run.core.membership.leaving_index > 0


def _has_pending_change(run: CheckedRun) -> bool:
    return run.ready and run.core.has_unapplied_config_change


def _is_transferring(run: CheckedRun) -> bool:
    return run.ready and run.raft.is_transferring_leadership


def _holds_requests(run: CheckedRun) -> bool:
    """Return True if a member is holding requests for the next leader."""
    return run.ready and not run.raft.leader and run.node.proposals.has_queued_proposals


def _is_campaigning(run: CheckedRun) -> bool:
    return run.ready and run.raft.role is RaftRole.CANDIDATE


def _is_saving(run: CheckedRun) -> bool:
    return run.ready and run.machine.disk.job is not None


TRIGGERS: Mapping[str, Trigger] = {
    "while_booting": Trigger(_is_starting, "kill"),
    "while_restoring": Trigger(_is_restoring, "add_member"),
    "while_leaving": Trigger(_is_leaving, "remove_leader"),
    "while_changing_config": Trigger(_has_pending_change, "reconfigure"),
    "while_transferring": Trigger(_is_transferring, "transfer"),
    "while_holding_requests": Trigger(_holds_requests, "transfer"),
    "while_campaigning": Trigger(_is_campaigning, "kill"),
    "while_saving": Trigger(_is_saving),
}


class ArmedTriggers:
    """
    The triggers that the fault injector is currently waiting for.

    :param reached: called once per trigger, with its name and the first machine to
        reach it.
    """

    def __init__(
        self, cluster: CheckedCluster, reached: Callable[[str, OperatedMachine], object]
    ) -> None:
        self._cluster = cluster
        self._reached = reached
        self._names: set[str] = set()

    def add(self, name: str) -> None:
        """Arm the trigger with this name."""
        self._names.add(name)
        self._cluster.observer = self._check_triggers

    def clear(self) -> None:
        """Disarm all triggers."""
        self._names.clear()
        self._cluster.observer = None

    def _check_triggers(self, run: CheckedRun) -> None:
        for name in sorted(self._names):
            if TRIGGERS[name].holds(run):
                self._names.discard(name)
                self._reached(name, run.machine)
        if not self._names:
            self._cluster.observer = None
