"""A membership change waits until the disks that it needs have saved its barrier."""

import pytest

from kvd.errors import ReconfigurationRejected
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    EntryKind,
)
from kvd.replica.interfaces import AppliedResult
from tests.unit.bootstrap.growing_cluster import GrowingCluster
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put

FROZEN_SECONDS = 1000.0


@pytest.fixture
def cluster():
    cluster = FakeCluster(3).start()
    cluster.run(6.0)
    return cluster


def remove(origin, member):
    change = ConfigChange(ConfigChangeKind.REMOVE, member.member_id)
    return origin.node.config_changes.propose(change)


def has_stored_a_change(member, after_index):
    entries = member.disk.entries.values()
    return any(it.index > after_index and it.kind is EntryKind.CHANGE for it in entries)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_removal_that_would_leave_a_frozen_disk_in_the_quorum_is_rejected(
    cluster, is_forwarded
):
    leader, (frozen, healthy) = cluster.leader, cluster.followers
    frozen.disk.sync_seconds = FROZEN_SECONDS
    last_index = leader.node.last_index

    outcome = cluster.result(remove(healthy if is_forwarded else leader, healthy))

    assert isinstance(outcome, ReconfigurationRejected)
    assert not has_stored_a_change(leader, last_index)
    assert isinstance(cluster.result(put(leader, "/a", "1")), AppliedResult)


@pytest.mark.parametrize("is_leader_slow", [False, True])
def test_change_is_proposed_once_a_slow_disk_has_saved_the_barrier(
    cluster, is_leader_slow
):
    leader, (staying, leaving) = cluster.leader, cluster.followers
    slow = leader if is_leader_slow else staying
    slow.disk.sync_seconds = 0.08
    last_index = leader.node.last_index

    removal = remove(leader, leaving)
    cluster.run(0.04)
    assert not has_stored_a_change(leaving, last_index)

    assert isinstance(cluster.result(removal), AppliedResult)
    assert has_stored_a_change(staying, last_index)


def test_member_with_a_frozen_disk_can_be_removed(cluster):
    frozen = cluster.followers[0]
    frozen.disk.sync_seconds = FROZEN_SECONDS
    assert isinstance(cluster.result(remove(cluster.leader, frozen)), AppliedResult)


@pytest.mark.parametrize("writes", [5, 0])
@pytest.mark.parametrize("is_resumed", [True, False])
def test_promotion_in_a_new_cluster_waits_for_a_learner_that_had_caught_up(
    writes, is_resumed
):
    cluster = GrowingCluster()
    first, learner, _ = cluster.hosts
    cluster.add_learner(learner)
    cluster.members[1].pause()
    promotion = cluster.http.post(
        f"{first.url}/v3/cluster/member/promote",
        json={"ID": str(learner.parts.node.member_id)},
    )
    cluster.advance(0.05)
    for _ in range(writes):
        cluster.result_of(cluster.at(first).set("/key", "value"))
    if is_resumed:
        cluster.members[1].resume()

    text = cluster.result_of(cluster.result_of(promotion).text())

    assert ("in sync with leader" not in text) == is_resumed
    assert len(first.parts.raft.configuration.voters) == 1 + is_resumed
