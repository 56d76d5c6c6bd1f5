"""Which proposals a member accepts when its disk is nearly full."""

import struct
from functools import partial

import pytest

from kvd.errors import Unavailable, UnavailableReason
from kvd.raft.messages import ConfigChange, ConfigChangeKind, EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.replica.interfaces import AppliedResult
from kvd.replica.node.requests.disk_space import DiskSpaceGuard
from kvd.store.membership import codec
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import RequiredSpace
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from tests.unit.replica.node.fakes import FakeCluster, FakeMember, report_free_space
from tests.unit.replica.node.node_helpers import learner_9, put
from tests.unit.store.mvcc.request_helpers import MARKED, checkpoint, request_of

RESERVE = 64 << 20


def make_guard(reserve_bytes=RESERVE, measure=lambda: None) -> DiskSpaceGuard:
    return DiskSpaceGuard(
        reserve_bytes, Applier([V2(), V3()], ClusterMachine()), measure
    )


@pytest.mark.parametrize(
    ("machine", "body", "least"),
    [
        ("v3", request_of("put"), RequiredSpace.FULL),
        ("v2", encode_command(Command(Op.DELETE, "/a")), RequiredSpace.CLEANUP),
        ("v3", checkpoint(pb.LeaseCheckpoint(ID=7)), RequiredSpace.RECOVERY),
        (None, b"", RequiredSpace.RECOVERY),
        ("cluster", codec.encode_version_request("3.4.0"), RequiredSpace.NOTHING),
    ],
    ids=["put", "delete", "renewal", "membership change", "version"],
)
def test_proposal_is_accepted_only_if_the_disk_has_the_free_space_its_type_needs(
    machine, body, least
):
    guard = make_guard()
    if machine is None:
        entry, data = EntryKind.CHANGE, body
        reserve = guard.reserve_for_config_change
    else:
        entry = EntryKind.NORMAL
        data = encode_request(EntryRequest(machine, RequestId(2, 7), 0, body))
        reserve = partial(guard.reserve_for_proposal, machine)
    for free, passing in (
        (RESERVE, set(RequiredSpace)),
        (RESERVE - 1, set(RequiredSpace) - {RequiredSpace.FULL}),
        (RESERVE // 2 - 1, {RequiredSpace.RECOVERY, RequiredSpace.NOTHING}),
        (RESERVE // 4 - 1, {RequiredSpace.NOTHING}),
    ):
        report_free_space(guard, free)
        passes = least in passing
        assert (guard.reserve_for_forwarded(entry, data) is None) is passes
        report_free_space(guard, free)
        if passes:
            reserve(body)
            continue
        with pytest.raises(Unavailable) as rejected:
            reserve(body)
        assert not rejected.value.may_take_effect
        assert rejected.value.reason is (
            UnavailableReason.NO_SPACE
            if least is RequiredSpace.FULL
            else UnavailableReason.DISK_FULL
        )


def test_undecodable_forwarded_request_is_rejected_when_disk_space_is_low():
    guard = make_guard()
    report_free_space(guard, RESERVE - 1)
    assert guard.reserve_for_forwarded(EntryKind.NORMAL, b"")


@pytest.mark.slow
def test_proposals_between_disk_measurements_reduce_the_free_space_estimate():
    """Otherwise, a fast client could fill the disk before the next measurement."""
    guard = make_guard()
    report_free_space(guard, RESERVE + (1 << 20))
    put_ = pb.Request(put=pb.PutRequest(value=b"v" * 100_000)).SerializeToString()
    logins = 0
    with pytest.raises(Unavailable):
        for _ in range(20):
            guard.reserve_for_proposal("v3", put_)
    assert not guard.is_low, "only the next check sets the flag"
    with pytest.raises(Unavailable):
        while True:
            guard.reserve_for_proposal("v3", request_of("issue_token"))
            logins += 1
    assert 10_000 < logins < RESERVE // 2 // 100
    report_free_space(guard, RESERVE)
    guard.reserve_for_proposal("v3", put_)


def test_fast_writer_causes_measurements_instead_of_being_rejected_on_an_estimate():
    guard = make_guard(measure=lambda: report_free_space(guard, 2 * RESERVE))
    report_free_space(guard, 2 * RESERVE)
    for _ in range(200):
        guard.reserve_for_proposal("v3", bytes(1 << 20))


def test_essential_requests_need_little_free_space_even_with_a_huge_disk_reserve():
    guard = make_guard(1 << 50)
    report_free_space(guard, 1 << 30)
    assert guard.is_low
    guard.reserve_for_proposal("v3", request_of("issue_token"))
    report_free_space(guard, RESERVE // 2 - 1)
    with pytest.raises(Unavailable):
        guard.reserve_for_proposal("v3", request_of("issue_token"))


# -- Whole clusters --------------------------------------------------------------------


def set_free_space(cluster: FakeCluster, free: int = RESERVE - 1) -> None:
    for one in cluster.all():
        one.disk.free = free
    cluster.run(1.5)


def delete(one: FakeMember):
    return one.node.propose("v2", encode_command(Command(Op.DELETE, "/a")))


@pytest.mark.parametrize("free", [RESERVE - 1, 1000])
def test_restarted_members_serve_reads_although_all_disks_are_full(free):
    cluster = FakeCluster(3).start()
    cluster.result(put(cluster.leader, "/a", "1"))
    set_free_space(cluster, free)
    for one in cluster.all():
        one.stop()
    cluster.start()  # Waits until all members are ready.
    for one in cluster.all():
        assert one.node.status().out_of_space
        assert isinstance(cluster.result(one.node.read_index()), int)


def test_new_member_with_free_space_takes_over_from_a_leader_with_a_full_disk():
    cluster = FakeCluster(1).start()
    cluster.result(put(cluster[1], "/a", "1"))
    set_free_space(cluster)
    record, change = learner_9()
    assert (
        cluster.result(cluster[1].node.config_changes.propose(change)).value == record
    )
    spacious = cluster.network.members[9] = FakeMember(cluster, 9)
    spacious.remotes = cluster[1].cluster.members()
    spacious.start()
    cluster.run_until(lambda: cluster.leader is spacious)
    assert isinstance(cluster.result(put(spacious, "/a", "2")), AppliedResult)


def test_deletes_succeed_on_every_member_when_disk_space_is_low():
    cluster = FakeCluster(3).start()
    for one in cluster.all():
        cluster.result(put(cluster.leader, "/a", "1"))
        set_free_space(cluster)
        assert cluster.result(put(one, "/b", "1")).reason is UnavailableReason.NO_SPACE
        assert cluster.result(delete(one)).value.action == "delete"
        set_free_space(cluster, 1 << 40)


def test_below_half_the_disk_reserve_deletes_fail_but_a_member_can_be_removed():
    cluster = FakeCluster(3).start()
    set_free_space(cluster, RESERVE // 2 - 1)
    for one in cluster.all():
        assert cluster.result(delete(one)).reason is UnavailableReason.DISK_FULL
    change = ConfigChange(ConfigChangeKind.REMOVE, cluster.followers[0].member_id)
    assert isinstance(
        cluster.result(cluster.followers[1].node.config_changes.propose(change)),
        AppliedResult,
    )


def test_leader_with_a_full_disk_rejects_a_forwarded_membership_change():
    cluster = FakeCluster(3).start()
    leader, follower = cluster.leader, cluster.followers[0]
    report_free_space(leader.node.disk_space, 0)
    rejected = cluster.result(follower.node.config_changes.propose(learner_9()[1]))
    assert str(rejected) == "the leader is low on disk space"


def test_follower_with_a_full_disk_stops_appending_and_resumes_by_itself():
    cluster = FakeCluster(3).start()
    leader, full = cluster.leader, cluster.followers[0]
    full.disk.free = RESERVE // 2 - 1
    cluster.run(1.5)
    cluster.result(delete(leader))
    cluster.run(0.5)
    last = leader.node.last_index
    assert full.node.saved_index == last, "a deletion still fits"
    assert isinstance(cluster.result(put(leader, "/a", "1")), AppliedResult)
    cluster.run(5.0)
    assert (full.node.last_index, full.fatal, cluster.leader) == (last, [], leader)
    assert (
        cluster.result(full.node.read_index()).reason
        is UnavailableReason.FULL_DISK_STALLED
    )
    set_free_space(cluster, 1 << 40)
    assert isinstance(cluster.result(put(full, "/a", "2")), AppliedResult)


@pytest.mark.parametrize("is_other_follower_down", [False, True])
def test_puts_in_flight_when_the_followers_fill_up_do_not_block_deletions(
    is_other_follower_down,
):
    cluster = FakeCluster(3).start()
    leader, followers = cluster.leader, cluster.followers
    if is_other_follower_down:
        followers.pop().stop()
    for one in followers:
        one.disk.free = RESERVE // 4
        report_free_space(one.node.disk_space, RESERVE // 4)
    puts = [put(leader, "/a", str(number)) for number in range(3)]
    assert cluster.result(delete(leader)).value.action == "delete"
    assert all(isinstance(cluster.result(one), AppliedResult) for one in puts)
    cluster.run(3.0)
    assert cluster.result(put(leader, "/b", "1")).reason is UnavailableReason.NO_SPACE


def test_leader_accepts_only_deletions_while_its_quorum_needs_a_nearly_full_disk():
    """A put that no quorum stores would block the deletions behind it."""
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    for one in cluster.followers:
        assert isinstance(cluster.result(put(leader, "/a", "1")), AppliedResult)
        one.disk.free = RESERVE // 2 - 1
        cluster.run(1.5)
    assert cluster.result(put(leader, "/b", "1")).reason is UnavailableReason.NO_SPACE
    assert cluster.result(delete(leader)).value.action == "delete"
    set_free_space(cluster, 1 << 40)
    assert isinstance(cluster.result(put(leader, "/b", "1")), AppliedResult)


@pytest.mark.parametrize("has_successor", [False, True])
def test_put_that_reaches_a_low_leader_is_rejected_or_passed_to_the_next(has_successor):
    cluster = FakeCluster(3).start()
    cluster.run(2.0)
    leader, follower = cluster.leader, cluster.followers[0]
    set_free_space(cluster)
    if has_successor:
        cluster.followers[1].disk.free = 1 << 40
        report_free_space(cluster.followers[1].node.disk_space, 1 << 40)
        leader.node._disk_health._next_transfer = cluster.clock.seconds() + 1.0
        cluster.run(0.3)
    index = leader.v2.index
    # The follower has not noticed yet that its own disk is low.
    report_free_space(follower.node.disk_space, RESERVE)
    result = put(follower, "/a", "1")
    report_free_space(follower.node.disk_space, RESERVE - 1)
    result = cluster.result(result)
    if has_successor:
        assert isinstance(result, AppliedResult)
    else:
        assert result.reason is UnavailableReason.NO_SPACE
        assert not result.may_take_effect
    set_free_space(cluster, 1 << 40)
    assert leader.v2.index == index + has_successor


def test_rejection_from_an_earlier_term_does_not_fail_a_proposal():
    cluster = FakeCluster(3).start()
    node = cluster.followers[0].node
    result = put(cluster.followers[0], "/a", "1")
    sequence = node.proposals.next_request_id().sequence - 1
    node.peer_events.rpc_received(
        b"no-space", struct.pack(">QQ?", node.term - 1, sequence, False)
    )
    assert isinstance(cluster.result(result), AppliedResult)


def test_leader_only_proposals_such_as_lease_checkpoints_also_need_free_disk_space():
    cluster = FakeCluster(1)
    one = cluster[1]
    one.more_machines = [V3()]
    set_free_space(cluster.start())
    assert not one.node.propose_if_leader("v3", [checkpoint(MARKED)])
    assert one.node.propose_if_leader("v3", [request_of("lease_revoke")])
