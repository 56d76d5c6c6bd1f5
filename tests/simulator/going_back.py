"""
Starts a majority of the voters on older copies of their disks, and then the others.

The restored members form a second cluster with checkers of its own. The members that
were not restored, the *survivors*, stay in the original one. They return once the two
histories differ in a way that kvd promises to detect (``docs/design/raft.rst``).
"""

from random import Random
from typing import TYPE_CHECKING

from kvd.errors import Unavailable
from kvd.raft.messages import Configuration
from kvd.raft.quorum import majority
from tests.simulator.disks import FaultyDisk, copy_disk
from tests.simulator.invariants import Violated

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import CheckedRun, OperatedMachine
    from tests.simulator.operators import Operator

POLL_SECONDS = 0.2
APART_SECONDS = 3.0
"""How long the survivors run before the restored cluster replaces them."""

RESTORE_SHARE = 0.3
"""The chance to restore at each opportunity, so that the copies have various ages."""


def _has_recorded_commit(cluster: CheckedCluster, member_id: int, after: int) -> bool:
    return cluster.invariants.logs[member_id].hard_state.commit > after


def settled_members(cluster: CheckedCluster, leader: CheckedRun) -> list[CheckedRun]:
    """Return the running members whose logs end with the leader's configuration."""
    return [
        run
        for run in cluster.serving()
        if run.raft.configuration == leader.raft.configuration
        and run.raft.is_member(run.member_id)
        and not run.raft.has_unapplied_config_change
        and not run.machine.disk.flips
    ]


class DiskCopies:
    """
    Copies of the disks of some voters, all taken at one instant.

    :ivar leaders: the leader of each term so far.
    :ivar v3_changes: the changes of each revision so far, which a majority has saved.
    :ivar last_index: no copy has a later Raft entry.
    """

    def __init__(self, runs: list[CheckedRun]) -> None:
        self.configuration: Configuration = runs[0].raft.configuration
        self.leaders = dict(runs[0].invariants.leaders)
        self.v3_changes = dict(runs[0].owner.v3_history.changes)
        self.last_index = max(
            max(run.core.log.last, run.invariants.logs[run.member_id].last)
            for run in runs
        )
        self.disks = {run.member_id: FaultyDisk(Random(0)) for run in runs}
        for run in runs:
            copy_disk(self.disks[run.member_id], run.machine.disk)


class MajorityRestore:
    """Copies the disks of a majority, and restores them at a later attempt."""

    def __init__(self, cluster: CheckedCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._copies: DiskCopies | None = None

    def attempt(self, leader: CheckedRun) -> bool:
        """Take the next step if it is possible, and return True after the restore."""
        cluster, copies = self._cluster, self._copies
        if copies is None or copies.configuration != leader.raft.configuration:
            self._copies = self._copy_disks(leader)
            return False
        survivors = [
            run.machine
            for run in settled_members(cluster, leader)
            if run.member_id not in copies.disks
            and _has_recorded_commit(cluster, run.member_id, after=copies.last_index)
        ]
        if not survivors or self._random.random() > RESTORE_SHARE:
            return False
        branch = cluster.restore_disks(copies)
        for machine in cluster.machines.values():
            cluster.destroy(machine)
        cluster.is_lost = True
        branch.survivors = Survivors(cluster, survivors, branch, copies)
        branch.start_all(within_seconds=0.5)
        return True

    def _copy_disks(self, leader: CheckedRun) -> DiskCopies | None:
        configuration = leader.raft.configuration
        settled = settled_members(self._cluster, leader)
        voters = [run for run in settled if run.raft.is_voter]
        least = majority(len(configuration.voters))
        most = min(len(voters), len(configuration.voters | configuration.learners) - 1)
        if most < least:
            return None
        count = self._random.randint(least, most)
        return DiskCopies(self._random.sample(voters, count))


class Survivors:
    """
    Starts the survivors beside the restored cluster, and checks that they stay apart.

    The restored cluster then removes them, which they must not believe.
    """

    def __init__(
        self,
        original: CheckedCluster,
        machines: list[OperatedMachine],
        restored: CheckedCluster,
        copies: DiskCopies,
    ) -> None:
        self._original = original
        self._machines = machines
        self._restored = restored
        self._copies = copies
        self._later = original.virtual_time.after

    def start(self, operator: Operator) -> None:
        """Start them as soon as all restored members have recorded a new commit."""
        operator.unfinished.add("survivors")
        if not all(
            _has_recorded_commit(self._restored, id_, after=self._copies.last_index)
            for id_ in self._copies.disks
        ):
            self._later(POLL_SECONDS, self.start, operator)
            return
        self._original.leaving = lambda run: self._violated(run, "gives up its data")
        for machine in self._machines:
            machine.removed = False
            self._original.start(machine)
        self._original.counts["survivor_returned"] += len(self._machines)
        self._check()
        self._later(APART_SECONDS, self._replace, operator)

    def _replace(self, operator: Operator) -> None:
        operator.unfinished.remove("survivors")
        for member_id, machine in tuple(self._restored.machines.items()):
            if machine.removed and member_id in self._original.machines:
                operator.replace_dead(machine)

    def _check(self) -> None:
        self._later(POLL_SECONDS, self._check)
        for run in self._original.serving():
            if run.raft.leader:
                self._violated(run, f"accepts {run.raft.leader} as its leader")
            run.process.after(0, self._read, run)

    def _read(self, run: CheckedRun) -> None:
        run.node.read_index().addCallbacks(
            lambda _: self._violated(run, "serves a linearizable read"),
            lambda failure: failure.trap(Unavailable),
        )

    def _violated(self, run: CheckedRun, what: str) -> None:
        problem = f"two histories: the survivor {run.member_id} {what}"
        self._original.report_problem(Violated(problem))
