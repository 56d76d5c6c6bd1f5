"""Each recovery ends above all earlier ones, whichever tool and copy each one uses."""

import copy
from itertools import permutations

import pytest

from kvd.features.backup.archive.replay import ReplayedState
from kvd.store.membership.history import History
from tests.unit.bootstrap.disaster_recovery.restored_cluster import RestoredCluster
from tests.unit.bootstrap.growing_cluster import listed

YEAR_NS = 365 * 86_400 * 10**9


def edited(backup, **cluster_attributes):
    state = ReplayedState()
    state.load_snapshot(backup)
    for name, value in cluster_attributes.items():
        setattr(state.cluster, name, value)
    return list(state.applier.snapshot())


class Recoveries(RestoredCluster):
    """Copies of a cluster that was created in 2027, and the ways to recover it."""

    def __init__(self):
        super().__init__()
        for host in self.hosts:
            host.clock._epoch_ns += 4 * YEAR_NS
        self.start(self.first, initial_cluster=listed(self.first))
        self.result_of(self.at(self.first).set("/old", "value"))
        self.backup = list(self.first.parts.applier.snapshot())
        self.first.kill()
        self.survivor = self.first.disk

    def restore_alone(self):
        self.restore(self.first, is_alone=True)
        self.run(self.first, seconds=2)

    def restore_without_ceiling(self):
        """Restore data that has no ceiling of its own, such as an etcd snapshot."""
        backup = edited(self.backup, ceiling_offset=None)
        self.restore(*self.hosts, backup=backup)
        self.run(*self.hosts, seconds=5)

    def force_survivor(self):
        self.first.disk = copy.deepcopy(self.survivor)
        self.force_first()


WAYS = ["restore_alone", "restore_without_ceiling", "force_survivor"]


@pytest.mark.parametrize("ways", [*permutations(WAYS, 2)], ids="-".join)
def test_second_recovery_ends_above_the_first(ways):
    with Recoveries() as cluster:
        seen = []
        for way in ways:
            getattr(cluster, way)()
            cluster.result_of(cluster.at(cluster.first).set("/new", "value"))
            seen.append((cluster.first.parts.v2.index, cluster.first.parts.v3.revision))
            for host in cluster.hosts:
                host.kill()
            cluster.advance(1)
        (first_index, first_revision), (second_index, second_revision) = seen
        assert second_index > first_index
        assert second_revision > first_revision


def test_copies_that_know_different_marks_are_restored_as_one_cluster():
    with RestoredCluster() as cluster:
        without_marks = edited(cluster.backup, history=History())
        assert without_marks != cluster.backup
        cluster.restore(cluster.first, backup=without_marks)
        cluster.restore(*cluster.others)
        assert cluster.run(*cluster.hosts, seconds=5) == cluster.hosts
