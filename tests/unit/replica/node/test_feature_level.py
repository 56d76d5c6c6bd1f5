"""How the leader raises the cluster's feature level."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from kvd.raft.messages import NO_MEMBER
from kvd.replica.node.periodic.promotion import LearnerPromoter
from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord

from .fakes import FakeCluster


def releases(*levels, founded_level=FIRST):
    cluster = FakeCluster(len(levels), founded_level=founded_level)
    for one, level in zip(cluster.all(), levels, strict=True):
        one.feature_level_max = level
    return cluster


def levels(cluster):
    return {one.cluster.feature_level for one in cluster.all() if one.running}


def test_cluster_starts_at_the_highest_feature_level_that_all_members_support():
    cluster = releases(3, 2, 3).start()
    assert levels(cluster) == {2}
    assert [item.feature_level for item in cluster[1].cluster.members()] == [3, 2, 3]


def test_new_cluster_reaches_its_initial_feature_level_although_a_member_is_down():
    cluster = releases(2, 2, 2, founded_level=2)
    here = cluster.all()[:2]
    for one in here:
        one.start()
    cluster.run_until(lambda: all(item.node.status().ready_to_serve for item in here))
    assert levels(cluster) == {2}


def raises(one):
    """Count the entries on a member's disk that raise the feature level to 2."""
    return sum(b'{"level":2}' in entry.data for entry in one.disk.entries.values())


def test_proposal_to_raise_the_feature_level_is_retried_one_at_a_time():
    cluster = releases(2, 2, 1).start()
    assert levels(cluster) == {1}
    leader, last = cluster.leader, cluster[3]
    last.stop()
    last.feature_level_max = 2
    last.start()
    cluster.run_until(lambda: cluster.leader.cluster.supported_feature_level == 2)
    leader = cluster.leader
    others = {1, 2, 3} - {leader.member_id}
    cluster.network.cut = {(leader.member_id, other) for other in others}
    cluster.run(0.9)
    assert levels(cluster) == {1}
    assert raises(leader) == 1
    cluster.run(10.0)
    cluster.network.cut.clear()
    cluster.run_until(lambda: levels(cluster) == {2})
    assert max(map(raises, cluster.all())) <= 2


@pytest.mark.source_only("fakes a compiled class")
def test_learner_below_the_cluster_feature_level_is_not_promoted():
    cluster = ClusterMachine()
    cluster.feature_level = 2
    cluster._members = {
        id_: MemberRecord(
            id_, "", (), ("http://c:1",), learner=True, feature_level=level
        )
        for id_, level in enumerate((1, 2, 3), 1)
    }
    requested = []
    context = SimpleNamespace(
        raft=SimpleNamespace(
            commit=7,
            promotable_learner=lambda among: requested.append(among) or NO_MEMBER,
        ),
        cluster=cluster,
        clock=Clock(),
        settings=SimpleNamespace(election_timeout_seconds=1.0),
    )
    promotion = LearnerPromoter(context, None)
    promotion.tick()
    context.raft.commit = 9
    promotion.tick()
    assert requested == [{2: 7, 3: 7}] * 2, "the required indexes stay fixed"
