"""Leadership transfer at shutdown, and when the leader's disk is full or stuck."""

import attrs
import pytest
from twisted.internet.defer import succeed

from kvd.raft.messages import Configuration, RaftRole
from kvd.raft.status import ProgressStatus, RaftStatus
from kvd.replica.interfaces import AppliedResult
from kvd.replica.node.peers.leadership_transfer import (
    choose_successor,
    choose_writable_successor,
)
from kvd.replica.node.periodic.disk_health import TRANSFER_PAUSE_ELECTIONS
from kvd.store.v2.commands import Command, Op, encode_command
from tests.support.sizes import sized
from tests.unit.replica.node.fakes import FakeCluster

FULL = 0
PLENTY = 1 << 40


def status_of(*progress):
    """Return the Raft status of leader 1, with voters 2 to 4 and learner 5."""
    return RaftStatus(
        member_id=1,
        role=RaftRole.LEADER,
        term=2,
        vote=1,
        leader=1,
        commit=9,
        applied=9,
        last_index=9,
        first_index=1,
        configuration=Configuration(frozenset((1, 2, 3, 4)), frozenset((5,))),
        transferring_to=0,
        progress=progress,
    )


def other(member_id, **fields):
    one = ProgressStatus(
        member_id=member_id,
        match=9,
        next=10,
        state="replicate",
        recently_active=True,
        writable=True,
        can_save=True,
    )
    return attrs.evolve(one, **fields)


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        ({"match": 8}, {}),
        ({"writable": False}, {"match": 8}),
        ({"state": "snapshot", "match": 1}, {"writable": False}),
        ({"recently_active": False}, {"writable": False, "match": 1}),
    ],
)
def test_leader_prefers_a_successor_with_free_disk_space_to_one_with_a_longer_log(
    worse, better
):
    assert choose_successor(status_of(other(2, **worse), other(3, **better))) == 3
    assert choose_successor(status_of(other(3, **worse), other(2, **better))) == 2


def test_member_with_a_full_disk_is_chosen_as_successor_unless_that_is_disallowed():
    status = status_of(other(2, writable=False), other(5))
    assert choose_successor(status) == 2
    assert choose_writable_successor(status, can_save=True) == 0
    assert choose_successor(status_of()) == 0


@pytest.mark.parametrize(
    ("others", "can_save", "expected"),
    [
        ([{}, {"match": 8}], False, 2),
        ([{}, {"writable": False}], False, 2),  # It is only low on disk space.
        ([{}, {"writable": False, "can_save": False}], False, 0),
        ([{}, {"writable": False, "can_save": False}], True, 2),
        ([{}, {"recently_active": False}], False, 0),
        ([{"writable": False}, {"writable": False}], True, 0),
    ],
)
def test_leader_resigns_only_if_a_quorum_can_save_its_votes(others, can_save, expected):
    status = attrs.evolve(
        status_of(other(2, **others[0]), other(3, **others[1]), other(5)),
        configuration=Configuration(frozenset((1, 2, 3)), frozenset((5,))),
    )
    assert choose_writable_successor(status, can_save=can_save) == expected


def record_leader_changes(cluster):
    """Return a list that collects the leader changes that member 1 sees."""
    leaders = []
    cluster[1].node.leadership.on_leader_changed(leaders.append)
    return leaders


def put(one, path="/k"):
    return one.node.propose("v2", encode_command(Command(Op.SET, path, "v")))


@pytest.mark.slow
def test_leader_keeps_leadership_and_warns_once_when_all_disks_are_full(log_lines):
    cluster = FakeCluster(3).start()
    leader, changes = cluster.leader, record_leader_changes(cluster)
    stays = "warn cannot transfer leadership, because too few other members"

    def output():
        return sum(line.startswith(stays) for line in log_lines)

    for times in (1, 2):
        for one in cluster.all():
            one.disk.free = FULL
        cluster.run(60.0)
        assert cluster.leader is leader
        assert changes == []
        assert output() == times, "one warning each time the disks fill up"
        for one in cluster.all():
            one.disk.free = PLENTY
        cluster.run(3.0)
    assert isinstance(cluster.result(put(leader)), AppliedResult)


def test_leader_with_a_full_disk_transfers_leadership_once_a_follower_has_space():
    cluster = FakeCluster(3).start()
    leader, roomy = cluster.leader, cluster.followers[0]
    for one in cluster.all():
        one.disk.free = one.disk.reserve_bytes - 1
    cluster.run(20.0)
    assert cluster.leader is leader
    roomy.disk.free = PLENTY
    cluster.run(3.0)
    assert cluster.leader is roomy
    assert isinstance(cluster.result(put(roomy)), AppliedResult)


def test_leader_keeps_leadership_when_the_disks_of_all_members_hang(log_lines):
    cluster = FakeCluster(3).start()
    leader, changes = cluster.leader, record_leader_changes(cluster)
    for one in cluster.all():
        one.disk.sync_seconds = 10_000.0
    result = put(leader)
    cluster.run(sized(60, small=20))
    assert cluster.result(result).may_take_effect
    assert cluster.leader is leader
    assert changes == []
    stuck = [line for line in log_lines if "has been in progress for" in line]
    assert len(stuck) == 3, "each member warns once"


def test_requested_leadership_transfer_succeeds_even_if_the_targets_disk_is_full():
    cluster = FakeCluster(3).start()
    leader, target = cluster.leader, cluster.followers[0]
    for one in cluster.all():
        one.disk.free = FULL
    cluster.run(3.0)
    assert cluster.result(leader.node.leadership.transfer(target.member_id)) is True
    cluster.run(20.0)
    assert cluster.leader is target


def test_full_disk_does_not_change_the_target_of_a_leadership_transfer_in_progress():
    cluster = FakeCluster(3).start()
    leader, (target, roomy) = cluster.leader, cluster.followers
    leader.disk.free = target.disk.free = FULL
    target.disk.sync_seconds = 0.5  # Delays the completion of the transfer.
    cluster.run_until(lambda: leader.node.status().out_of_space)
    # Start the transfer just before the leader checks its disk.
    leader.node.leadership.transfer(target.member_id)
    leader.node._disk_health._next_transfer = 0.0
    leader.node._disk_health.tick()
    assert leader.node.status().raft.transferring_to == target.member_id
    assert roomy.node.status().raft.leader == leader.member_id


@pytest.mark.slow
def test_reelected_leader_with_a_full_disk_transfers_leadership_again_after_a_delay():
    cluster = FakeCluster(3).start()
    leader, changes = cluster.leader, record_leader_changes(cluster)
    leader.disk.free = FULL
    cluster.run(3.0)
    roomy = cluster.leader
    assert roomy is not leader
    pause = TRANSFER_PAUSE_ELECTIONS * 1.0
    cluster.result(roomy.node.leadership.transfer(leader.member_id))
    cluster.run(pause / 2)
    assert cluster.leader is leader
    cluster.run(pause)
    assert cluster.leader is not leader
    cluster.run(60.0)
    assert len([one for one in changes if one]) == 3


def strand_follower(cluster, *, without_space):
    """Restart a follower that needs a snapshot, which some members cannot save."""
    late = cluster.followers[0]
    late.stop()
    cluster.run(3.0)
    for member in (cluster.leader, *cluster.followers):
        member.disk.is_wal_corrupt = True
    for one in without_space:
        one.disk.quota = True
    for n in range(200):
        cluster.result(put(cluster.leader, f"/k{n}"))
    late.start()
    return late


@pytest.mark.parametrize("has_space", [False, True])
def test_leader_resigns_only_if_it_cannot_save_the_snapshot_for_a_follower(has_space):
    cluster = FakeCluster(3, memory_log_bytes=2000).start()
    leader = cluster.leader
    late = strand_follower(cluster, without_space=[] if has_space else [leader])
    cluster.run(10.0)
    assert late.v2.index == leader.v2.index
    assert (cluster.leader is leader) is has_space


@pytest.mark.slow
def test_leader_without_space_for_a_snapshot_stays_if_no_follower_needs_one():
    cluster = FakeCluster(3, snapshot_count=20, memory_log_bytes=2000).start()
    leader = cluster.leader
    leader.disk.quota = True
    for n in range(200):
        cluster.result(put(leader, f"/k{n}"))
    cluster.run(30.0)
    assert leader.node.snapshots.is_waiting_for_space
    assert cluster.leader is leader


@pytest.mark.slow
def test_leadership_rarely_moves_if_no_member_can_save_the_snapshot_for_a_follower():
    cluster = FakeCluster(3, memory_log_bytes=2000).start()
    leader, peer = cluster.leader, cluster.followers[1]
    term = leader.node.status().raft.term
    late = strand_follower(cluster, without_space=[leader, peer])
    cluster.run(120.0)
    assert leader.node.status().raft.term == term + 2, "there and back"
    peer.disk.quota = False
    cluster.run(600.0)
    assert late.v2.index == leader.v2.index


def test_leader_does_not_resign_in_favor_of_the_follower_that_needs_the_snapshot():
    cluster = FakeCluster(3, memory_log_bytes=2000).start()
    leader, peer = cluster.leader, cluster.followers[1]
    peer.disk.free = FULL
    strand_follower(cluster, without_space=[leader])
    for _ in range(100):
        cluster.run(0.1)
        assert not leader.node.status().raft.transferring_to


@pytest.mark.slow
@pytest.mark.source_only("patches compiled code")
def test_failed_transfer_for_a_followers_snapshot_is_retried_soon(log_lines):
    cluster = FakeCluster(3, memory_log_bytes=2000).start()
    leader = cluster.leader
    leadership = leader.node.leadership
    transfer, leadership.transfer = leadership.transfer, lambda _: succeed(False)
    late = strand_follower(cluster, without_space=[leader])
    cluster.run(5.0)
    assert cluster.leader is leader
    leadership.transfer = transfer
    cluster.run(20.0)
    assert late.v2.index == leader.v2.index
    assert sum("a follower cannot catch up" in line for line in log_lines) == 1


@pytest.mark.parametrize(
    ("fields", "successor"),
    [
        ({}, 2),
        ({"match": 8}, 3),
        ({"writable": False}, 3),
        ({"state": "snapshot"}, 3),
        ({"recently_active": False}, 3),
    ],
)
def test_voter_that_avoids_leadership_yields_only_to_a_healthy_one(fields, successor):
    status = status_of(other(2, **fields), other(3), other(4, match=8), other(5))
    assert choose_successor(status, avoiding=[3, 4]) == successor
    assert choose_writable_successor(status, [3, 4], can_save=True) == successor


def test_only_a_leader_change_without_a_transfer_counts_as_unplanned():
    cluster = FakeCluster(3).start()
    old, (successor, _) = cluster.leader, cluster.followers
    cluster.result(old.node.leadership.transfer(successor.member_id))
    cluster.run(2.0)
    assert cluster.leader is successor
    assert [it.node.unplanned_leader_changes for it in cluster.all()] == [0, 0, 0]
    others = cluster.followers
    successor.stop()
    cluster.run(10.0)
    assert [it.node.unplanned_leader_changes for it in others] == [1, 1]
