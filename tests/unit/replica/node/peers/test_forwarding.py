"""A leader accepts a resent write only if it has dropped the first copy silently."""

import attrs
import pytest

from kvd.raft.messages import EntryKind, Propose
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.store.v2.commands import Command, Op, encode_command
from tests.unit.replica.node.fakes import FakeCluster, report_free_space

LOW_BYTES = (64 << 20) - 1
PLENTY_BYTES = 1 << 40


@pytest.fixture
def cluster():
    cluster = FakeCluster(3).start()
    cluster.run(1.0)
    return cluster


def forward(cluster, sequence, *, is_resent=False):
    """Deliver a follower's write to the leader, and return whether it is appended."""
    node, origin = cluster.leader.node, cluster.followers[0].member_id
    body = encode_command(Command(Op.SET, "/a", "1"))
    request = EntryRequest("v2", RequestId(origin, sequence), 0, body)
    proposals = ((EntryKind.NORMAL, encode_request(request)),)
    last_index = node.last_index
    node.peer_events.message_received(
        Propose(node.member_id, origin, node.term, proposals, is_resent)
    )
    return node.last_index > last_index


def test_write_that_raft_dropped_is_appended_once_when_it_is_resent(cluster):
    raft = cluster.leader.node.driver.raft
    raft.config = attrs.evolve(raft.config, uncommitted_bytes_max=1)
    assert forward(cluster, 1)
    assert not forward(cluster, 2)
    cluster.run(0.1)
    assert forward(cluster, 2, is_resent=True)
    cluster.run(0.1)
    assert not forward(cluster, 2, is_resent=True)


def test_write_that_was_dropped_for_lack_of_space_is_appended_when_it_is_resent(
    cluster,
):
    """The leader does not reject the write, since a successor could accept it."""
    disk_space = cluster.leader.node.disk_space
    report_free_space(disk_space, LOW_BYTES)
    assert not forward(cluster, 1)
    report_free_space(disk_space, PLENTY_BYTES)
    assert forward(cluster, 1, is_resent=True)


def test_write_that_was_rejected_for_lack_of_space_is_not_appended_when_it_is_resent(
    cluster,
):
    """The rejection promises the client that the write will never take effect."""
    for member in cluster.all():
        member.disk.free = LOW_BYTES
    cluster.run(1.5)
    assert not forward(cluster, 1)
    report_free_space(cluster.leader.node.disk_space, PLENTY_BYTES)
    assert not forward(cluster, 1, is_resent=True)
    assert forward(cluster, 2)
