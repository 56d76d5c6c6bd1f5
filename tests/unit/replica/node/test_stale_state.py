"""A member that has missed writes does not serve its outdated state."""

import pytest

from kvd.errors import Unavailable
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put, value_of


@pytest.fixture
def cluster():
    cluster = FakeCluster(3).start()
    cluster.result(put(cluster.leader, "/a", "old"))
    cluster.run(0.5)
    return cluster


def restart_behind(cluster, **settings):
    """Restart a follower that has missed a write and still receives no messages."""
    behind = cluster.followers[0]
    behind.stop()
    cluster.result(put(cluster.leader, "/a", "new"))
    cluster.network.lost = lambda message: message.to == behind.member_id
    behind.settings |= settings
    return behind.start()


def test_restarted_member_is_ready_only_once_it_has_caught_up(cluster):
    behind = restart_behind(cluster)
    ready = behind.node.when_ready()
    cluster.run(1.0)
    assert not ready.called

    cluster.network.lost = lambda _: False
    cluster.result(ready)
    assert value_of(behind, "/a") == "new"


@pytest.mark.parametrize("is_read_replica", [False, True])
def test_linearizable_read_fails_without_the_leaders_confirmation(
    cluster, is_read_replica
):
    behind = restart_behind(cluster, is_read_replica=is_read_replica)
    assert isinstance(cluster.result(behind.node.read_index()), Unavailable)
