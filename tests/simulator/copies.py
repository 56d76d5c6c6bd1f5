"""
Starts members on copies of their data directories, as ``tar`` makes them.

Such a copy differs from a disk snapshot (``going_back.py``) in the birth times of its
files. The members notice it, and must not issue any revision for a second time.
"""

from random import Random
from typing import TYPE_CHECKING

from kvd.raft.messages import RaftRole
from tests.simulator.going_back import DiskCopies, settled_members
from tests.simulator.simulated_member import EPOCH_NS

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import CheckedRun

RESTORE_SHARE = 0.3
"""The chance to restore at each opportunity, so that the copies have various ages."""

CRASHES_MAX = 3
CRASH_SHARE = 0.15
"""The chance of a crash after each change of a leader's log or commit index."""


class CopiesRestore:
    """Copies the files of all voters, and puts them back at a later attempt."""

    def __init__(self, cluster: CheckedCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._copies: DiskCopies | None = None

    def attempt(self, leader: CheckedRun) -> bool:
        """Take the next step if it is possible, and return True after the restore."""
        cluster, copies = self._cluster, self._copies
        configuration = leader.raft.configuration
        if copies is None or copies.configuration != configuration:
            runs = settled_members(cluster, leader)
            # Until a new cluster is ready, its feature level may allow no bump.
            ready = {run.member_id for run in runs if run.node.status().ready_to_serve}
            is_complete = ready == configuration.voters | configuration.learners
            self._copies = DiskCopies(runs) if is_complete else None
            return False
        has_progressed = leader.raft.applied_index > copies.last_index
        if not has_progressed or self._random.random() > RESTORE_SHARE:
            return False
        # Recoveries are ordered only if the clock is not behind that of the last one
        # (docs/design/restore.rst), and a move may have bumped by a fast clock.
        if EPOCH_NS + int(cluster.virtual_time.now * 1e9) < cluster.bumped_at_ns:
            return False
        branch = cluster.restore_disks(copies)
        for machine in cluster.machines.values():
            cluster.destroy(machine)
        cluster.is_lost = True
        branch.observer = BumpCrashes(branch).after_iteration
        branch.start_all(within_seconds=0.5)
        return True


class BumpCrashes:
    """Cuts the power of a leader that still counts as a copy, or of all members."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._random = Random(f"{cluster.seed} bump crashes")
        self._crashes_left = self._random.randint(0, CRASHES_MAX)
        self._state: object = None

    def after_iteration(self, run: CheckedRun) -> None:
        if not (self._crashes_left and run.ready and run.raft.role is RaftRole.LEADER):
            return
        state = run.raft.term, run.core.log.stable, run.raft.commit
        if run.node.driver.copy_bump is None or state == self._state:
            return
        self._state = state
        if self._random.random() < CRASH_SHARE:
            self._crashes_left -= 1
            cluster = self._cluster
            for crashed in self._random.choice(([run], cluster.serving())):
                cluster.virtual_time.after(0, cluster.power_cut, crashed.machine)
