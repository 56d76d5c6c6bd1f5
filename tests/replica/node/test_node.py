"""The node's guarantees and failure handling, in clusters on a fake clock."""

from itertools import pairwise
from types import SimpleNamespace

import attrs
import pytest
from twisted.internet.defer import Deferred, fail, succeed

from kvd.errors import (
    InvariantViolated,
    PeerError,
    ReconfigurationRejected,
    RequestError,
    StorageError,
    Unavailable,
    UnavailableReason,
    WatchersFailed,
)
from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.raft.codec import encode_config_change
from kvd.raft.messages import (
    AppendEntries,
    ConfigChange,
    ConfigChangeKind,
    ConfigChangeRejected,
    ConfigChangeRejection,
    EntryKind,
    InstallSnapshot,
    Propose,
    ReadIndexResponse,
    SnapshotMeta,
)
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    RequestId,
    add_request_id_to_change,
    encode_request,
)
from kvd.replica.node import driver, log_compaction
from kvd.replica.node.interfaces import AppliedResult
from kvd.replica.node.promotion import LearnerPromoter
from kvd.replica.node.snapshots import FINISH_SECONDS, IDLE_SECONDS, SHORT_BATCH_SECONDS
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import IncrementalApply
from kvd.store.v2.commands import Command, Op, encode_command
from tests.replica.node.fakes import SYNC_SECONDS, FakeMember, World, report_free_space
from tests.replica.node.node_helpers import learner_9, put, value_of, value_or_none
from tests.store.v2.states import state_of


def test_single_member_cluster_applies_a_write():
    world = World(1).start()
    applied = world.result(put(world[1], "/a", "1"))
    assert isinstance(applied, AppliedResult)
    assert applied.value.action == "set"
    assert applied.value.node.modified_index == 4, "etcd's first write is 4"
    assert world[1].node.applied_index == applied.index == world[1].node.commit_index
    assert world[1].node.applied_term == applied.term


def test_bootstrapping_three_members_leaves_the_v2_index_at_seven_like_etcd():
    world = World(3).start()
    world.run(2.0)
    applied = world.result(put(world.leader, "/a", "1"))
    assert applied.value.node.modified_index == 8


def test_follower_acknowledges_a_forwarded_write_after_applying_it():
    world = World(3).start()
    follower = world.followers[0]
    world.result(put(follower, "/a", "1"))
    assert value_of(follower, "/a") == "1"


def test_follower_holds_writes_while_its_link_to_the_leader_is_congested():
    world = World(3).start()
    follower = world.followers[0]
    follower.link.congested.add(world.leader.member_id)
    pending = put(follower, "/a", "1")
    world.run(1.0)
    assert not pending.called
    follower.link.congested.clear()
    world.result(pending)
    assert value_of(follower, "/a") == "1"


def test_a_write_through_a_follower_does_not_wait_for_a_heartbeat():
    world = World(3).start()
    before = world.clock.seconds()
    world.result(put(world.followers[0], "/a", "1"))
    assert world.clock.seconds() - before < 0.05


def test_concurrent_writes_share_an_fsync():
    world = World(1).start()
    before = world[1].disk.saves
    pending = [put(world[1], f"/k{n}", "v") for n in range(100)]
    world.result(pending[-1])
    assert world[1].disk.saves - before < 5


def test_entries_that_are_slow_to_apply_are_spread_over_several_reactor_iterations():
    world = World(1).start()
    world.run(1.0)
    one = world[1]
    apply_at_once = one.v2.apply

    def apply_slowly(**entry: object) -> object:
        world.clock.rightNow += 0.004
        return apply_at_once(**entry)

    one.v2.apply = apply_slowly
    responded = []
    for number in range(10):
        put(one, "/a", str(number)).addCallback(responded.append)
    first = one.node.applied_index
    seen = [first]
    while len(responded) < 10:
        world.step()
        if one.node.applied_index != seen[-1]:
            seen.append(one.node.applied_index)
    assert seen == [first + item for item in (0, 3, 6, 9, 10)]
    assert [applied.index for applied in responded] == list(
        range(first + 1, first + 11)
    )


def test_large_proposal_queue_is_forwarded_over_several_reactor_iterations():
    """After an election, the outbox may hold up to 256 MiB of requests."""
    world = World(3).start()
    one, taken = world.followers[0], []
    send = one.link.send

    def send_slowly(messages: list[object]) -> None:
        world.clock.rightNow += 0.004
        taken.extend(item for item in messages if isinstance(item, Propose))
        send(messages)

    one.link.send = send_slowly
    for number in range(8):  # Each value fills one message.
        put(one, f"/{number}", "v" * (600 << 10))
    while not taken:
        world.step()
    assert len(taken) == 3


def test_watchers_are_notified_of_a_write_in_batches_before_the_next_is_applied():
    world = World(1).start()
    world.run(1.0)
    one, notified = world[1], []
    for _ in range(1200):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch(
            "/a", callback=lambda event: notified.append(event.node.value), **how
        )
    world.result(put(one, "/b", "0"))
    put(one, "/a", "1")
    seen = [0]
    while len(notified) < 2400:
        if len(notified) == 500:
            put(one, "/a", "2")
        world.step()
        if len(notified) != seen[-1]:
            seen.append(len(notified))
    assert notified == ["1"] * 1200 + ["2"] * 1200
    assert seen == [0, 500, 1000, 1200, 1700, 2200, 2400]


def test_backlog_of_watch_events_is_delivered_without_waiting_for_raft_ticks():
    world = World(1).start()
    one, notified = world[1], []
    for _ in range(2400):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch("/a", callback=notified.append, **how)
    world.result(put(one, "/a", "1"))
    world.run(0.01)
    assert len(notified) == 2400


def test_streaming_watch_gets_every_event_of_a_write_burst():
    world = World(1).start()
    one, notified = world[1], []
    how = {"recursive": True, "stream": True, "since": 0}
    one.v2.watch("/", callback=notified.append, **how)
    world.result([put(one, f"/{number}", "") for number in range(3000)][-1])
    world.run(1.0)
    assert [event.node.key for event in notified] == [
        f"/{item}" for item in range(3000)
    ]


def test_writes_wait_at_most_one_second_for_slow_watcher_notifications():
    world = World(1).start()
    one, notified = world[1], []

    def take_long(event) -> None:
        world.clock.rightNow += 0.001
        notified.append(event.node.value)

    for _ in range(5000):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch("/a", callback=take_long, **how)
    put(one, "/a", "1")
    while not notified:
        world.step()
    notified_counts = []
    for _ in range(2):
        pending = [put(one, "/b", str(number)) for number in range(600)]
        while not pending[-1].called:
            world.step()
        notified_counts.append(len(notified))
    assert 1000 <= notified_counts[0] <= 3000
    assert notified_counts[1] >= 5000, "applying waits for the watchers"


def test_quorum_read_sees_every_write_acknowledged_before_it():
    world = World(3).start()
    world.result(put(world.leader, "/a", "1"))
    for one in world.all():
        index = world.result(one.node.read_index())
        assert index <= one.node.applied_index
        assert value_of(one, "/a") == "1"


def test_many_reads_are_served_over_several_reactor_iterations():
    world = World(1).start()
    responded = []

    def result(index):
        responded.append(index)
        world.clock.rightNow += QUANTUM_SECONDS / 2

    for _ in range(20):
        world[1].node.read_index().addCallback(result)
    while len(responded) < 20:
        before = len(responded)
        world.step()
        assert len(responded) <= before + 2


def test_read_index_request_is_retried_if_its_response_is_lost():
    world = World(3).start()
    lost = []

    def lose_first(message) -> bool:
        if isinstance(message, ReadIndexResponse) and not lost:
            lost.append(message)
            return True
        return False

    world.network.lost = lose_first
    assert isinstance(world.result(world.followers[0].node.read_index()), int)
    assert lost


def test_data_survives_a_restart_of_all_members():
    world = World(3).start()
    world.result(put(world.leader, "/a", "1"))
    term = world.leader.node.status().raft.term
    for one in world.all():
        one.stop()
    world.run(1.0)
    world.start()
    assert all(value_of(one, "/a") == "1" for one in world.all())
    assert world.leader.node.status().raft.term > term


def test_write_without_quorum_times_out_with_an_unknown_outcome():
    world = World(3).start()
    leader = world.leader
    for one in world.followers:
        one.stop()
    started_at = world.clock.seconds()
    error = world.result(put(leader, "/a", "1"))
    assert isinstance(error, Unavailable)
    assert error.may_take_effect
    assert error.reason is UnavailableReason.TIMED_OUT
    assert 6.9 < world.clock.seconds() - started_at < 7.3


def test_write_without_a_leader_times_out_with_no_effect():
    world = World(3).start()
    follower, *others = world.followers
    world.leader.stop()
    others[0].stop()
    world.run(5.0)
    assert follower.node.status().leader == 0
    error = world.result(put(follower, "/a", "1"))
    assert error.reason is UnavailableReason.TIMED_OUT
    assert not error.may_take_effect


def test_write_queued_without_a_leader_is_applied_after_the_election():
    world = World(3).start()
    follower, other = world.followers
    world.leader.stop()
    other.stop()
    world.run(3.0)
    result = put(follower, "/a", "1")
    world.run(1.0)
    assert not result.called
    other.start()
    assert isinstance(world.result(result), AppliedResult)


def test_request_timeout_during_a_failover_is_reported_as_a_leader_failure():
    world = World(3).start()
    follower = world.followers[0]
    leader = world.leader
    world.network.lost = lambda message: isinstance(message, Propose)
    result = put(follower, "/a", "1")
    leader.stop()
    error = world.result(result)
    assert error.reason is UnavailableReason.LEADER_FAILURE


def test_request_timeout_while_disconnected_is_reported_as_a_lost_connection():
    world = World(3).start()
    follower = world.followers[0]
    world.run(3.0)
    pair = (follower.member_id, world.leader.member_id)
    world.network.cut.add(pair)
    error = world.result(put(follower, "/a", "1"))
    assert error.reason in (
        UnavailableReason.CONNECTION_LOST,
        UnavailableReason.LEADER_FAILURE,
    )


def test_request_timeout_with_a_healthy_leader_is_reported_as_a_plain_timeout():
    world = World(3).start()
    follower = world.followers[0]
    world.run(3.0)
    world.network.lost = lambda message: isinstance(message, Propose)
    error = world.result(put(follower, "/a", "1"))
    assert error.reason is UnavailableReason.TIMED_OUT


def test_a_read_without_quorum_times_out():
    world = World(3).start()
    leader = world.leader
    for one in world.followers:
        one.stop()
    error = world.result(leader.node.read_index())
    assert isinstance(error, Unavailable)
    assert not error.may_take_effect


def test_forwarded_write_is_never_proposed_twice():
    """R26: a message that is delivered twice does not execute a request twice."""
    world = World(3).start()
    follower, leader = world.followers[0], world.leader
    kept = []

    def keep(message) -> bool:
        if isinstance(message, Propose):
            kept.append(message)
        return False

    world.network.lost = keep
    world.result(
        follower.node.propose(
            "v2", encode_command(Command(Op.CREATE_IN_ORDER, "/queue", "job"))
        )
    )
    leader.node.message_received(kept[0])
    world.run(1.0)
    queue = leader.v2.get("/queue", recursive=False, sorted=True).node.nodes
    assert len(list(queue)) == 1


def test_forwarded_membership_change_is_deduplicated():
    world = World(3).start()
    leader = world.leader
    change = add_request_id_to_change(
        ConfigChange(ConfigChangeKind.REMOVE, 99), NO_REQUEST._replace(sequence=5)
    )
    message = Propose(
        leader.member_id, 2, 0, ((EntryKind.CHANGE, encode_config_change(change)),)
    )
    before = leader.node.status().raft.last_index
    leader.node.message_received(message)
    leader.node.message_received(message)
    world.run(1.0)
    assert leader.node.status().raft.last_index == before + 2  # With its barrier.


def test_cache_of_request_ids_for_deduplicating_forwarded_proposals_is_bounded():
    world = World(3, forwarded_ids_max=3).start()
    for n in range(10):
        world.result(put(world.followers[0], f"/k{n}", "v"))
    assert len(world.leader.node._forwarded) <= 3


def test_oversized_request_is_rejected_immediately():
    world = World(1, request_bytes_max=500).start()
    error = world.result(put(world[1], "/a", "x" * 1000))
    assert isinstance(error, RequestError)


def test_waiting_reads_do_not_keep_a_leader_from_confirming_its_leadership():
    """Reads pile up while apply lags, and lease renewals must not fail with them."""
    world = World(1, proposals_pending_max=2).start()
    node = world[1].node
    reads = [node.read_index() for _ in range(3)]
    confirmed = node.confirm_leadership()
    assert world.result(reads[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    assert world.result(confirmed) == node.commit_index


def test_request_is_rejected_immediately_when_too_many_are_pending():
    world = World(1, proposals_pending_max=2).start()
    pending = [put(world[1], "/a", "1") for _ in range(3)]
    assert world.result(pending[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    reads = [world[1].node.read_index() for _ in range(3)]
    assert world.result(reads[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    assert isinstance(world.result(pending[0]), AppliedResult)
    change = ConfigChange(ConfigChangeKind.REMOVE, 9)
    put(world[1], "/a", "1")
    put(world[1], "/a", "1")
    error = world.result(world[1].node.reconfigure(change))
    assert error.reason is UnavailableReason.TOO_MANY_REQUESTS


def test_writes_that_wait_for_a_leader_are_bounded_in_bytes():
    world = World(3, outbox_bytes_max=1000).start()
    follower, other = world.followers
    world.leader.stop()
    other.stop()
    world.run(5.0)
    first = put(follower, "/a", "x" * 600)
    error = world.result(put(follower, "/a", "x" * 600))
    assert error.reason is UnavailableReason.TOO_MANY_REQUESTS
    assert not error.may_take_effect
    other.start()
    assert isinstance(world.result(first), AppliedResult)


def test_failed_wal_write_stops_the_member_and_acknowledges_nothing():
    world = World(1).start()
    one = world[1]
    one.disk.broken = StorageError("fdatasync failed")
    error = world.result(put(one, "/a", "1"))
    assert isinstance(error, Unavailable)
    assert error.may_take_effect
    assert one.fatal == [one.disk.broken]
    for send_request in (one.node.propose("v2", b""), one.node.read_index()):
        assert world.result(send_request).reason is UnavailableReason.STOPPED
    change = ConfigChange(ConfigChangeKind.REMOVE, 9)
    assert world.result(one.node.reconfigure(change)).reason is (
        UnavailableReason.STOPPED
    )


def test_stop_waits_for_the_wal_write_in_flight():
    world = World(1).start()
    one = world[1]
    waiting = put(one, "/a", "1")
    world.run(SYNC_SECONDS / 2)
    assert one.node.driver.wal_write_seconds
    saves = one.disk.saves
    stopped = [one.node.stop(), one.node.stop()]
    assert isinstance(world.result(waiting), Unavailable)
    assert one.disk.saves == saves
    for item in stopped:
        world.result(item)
    assert one.disk.saves == saves + 1


def test_exception_in_raft_core_is_fatal(logged_failures):
    """T03: a member never keeps running with partly updated Raft state."""
    world = World(3).start()
    follower = world.followers[0]

    def boom(_message) -> None:
        raise InvariantViolated("planted")

    follower.node._raft.step = boom
    world.run(1.0)
    assert len(follower.fatal) == 1, "reported once"
    assert isinstance(follower.fatal[0], InvariantViolated)
    assert world.result(follower.node.read_index()).reason is UnavailableReason.STOPPED
    logged_failures.clear()


def test_exception_in_a_state_machine_is_fatal(logged_failures):
    world = World(1).start()

    def boom(**_) -> None:
        raise ZeroDivisionError

    world[1].v2.apply = boom
    world.result(put(world[1], "/a", "1"))
    assert isinstance(world[1].fatal[0], ZeroDivisionError)
    logged_failures.clear()


def test_exception_while_notifying_watchers_is_not_fatal(logged_failures):
    world = World(1).start()
    publish = world[1].v2.publish
    failures = [WatchersFailed(), WatchersFailed()]

    def fail_at_first(is_paused: bool) -> bool:
        if failures:
            raise failures.pop()
        return publish(is_paused)

    received = []
    world[1].v2.watch(
        "/a", recursive=False, stream=True, since=0, callback=received.append
    )
    world[1].v2.publish = fail_at_first
    world.result(put(world[1], "/a", "1"))
    world.run(0.1)
    assert len(received) == 1
    assert world[1].fatal == []
    assert len(logged_failures) == 2
    logged_failures.clear()


def test_low_disk_space_rejects_writes_but_serves_reads():
    world = World(1).start()
    one = world[1]
    world.result(put(one, "/a", "1"))
    one.disk.free = 1000
    world.run(1.5)
    error = world.result(put(one, "/a", "2"))
    assert error.reason is UnavailableReason.NO_SPACE
    assert not error.may_take_effect
    assert one.node.status().out_of_space
    assert isinstance(world.result(one.node.read_index()), int)
    assert value_of(one, "/a") == "1"
    one.disk.free = 1 << 40
    world.run(1.5)
    assert isinstance(world.result(put(one, "/a", "3")), AppliedResult)


def test_leader_with_a_full_disk_steps_down_and_drops_forwarded_writes():
    world = World(3).start()
    leader = world.leader
    leader.disk.free = 0
    world.run(3.0)
    assert world.leader is not leader
    assert isinstance(world.result(put(world.leader, "/a", "1")), AppliedResult)
    before = leader.node.status().raft.last_index
    request = EntryRequest("v2", RequestId(2, 77), 0, b"")
    proposal = ((EntryKind.NORMAL, encode_request(request)),)
    leader.node.message_received(Propose(leader.member_id, 2, 0, proposal))
    world.run(1.0)
    assert leader.node.status().raft.last_index == before


def test_leader_with_a_stuck_disk_transfers_leadership():
    """
    Its heartbeats continue, so it would otherwise stay leader, and block membership
    changes.
    """
    world = World(3).start()
    leader = world.leader
    leader.disk.sync_seconds = 6.0
    result = put(leader, "/a", "1")
    world.run(6.5)
    assert world.leader is leader
    assert isinstance(world.result(result), AppliedResult)
    leader.disk.sync_seconds = 10_000.0
    result = put(leader, "/a", "2")
    world.run(9.5)
    assert world.leader is not leader
    for one in world.followers:
        if one is not leader:
            assert isinstance(world.result(put(one, "/a", "3")), AppliedResult)
    assert isinstance(world.result(result), AppliedResult)


def test_single_member_stays_leader_with_a_stuck_disk():
    world = World(1).start()
    world[1].disk.sync_seconds = 20.0
    result = put(world[1], "/a", "1")
    assert world.result(result, 10.0).may_take_effect
    world.run(20.0)
    assert world[1].node.is_leader
    assert isinstance(world.result(world[1].node.read_index()), int)


def test_snapshot_is_postponed_until_there_is_disk_space():
    world = World(1, snapshot_count=50, disk_reserve_bytes=1000).start()
    one = world[1]
    for n in range(100):
        world.result(put(one, f"/k{n}", str(n)))
    world.run(1.0)
    first, content = one.disk.snapshot
    one.disk.free = 1000 + len(content) - 1
    world.run(1.5)
    for n in range(100):
        world.result(put(one, f"/k{n}", str(n)))
    world.run(1.0)
    assert one.disk.snapshot[0] == first
    one.disk.free = 1 << 40
    world.run(1.5)
    world.result(put(one, "/a", "1"))
    world.run(1.0)
    assert one.disk.snapshot[0].index > first.index


def test_snapshots_are_still_taken_when_free_disk_space_is_below_the_reserve():
    """Otherwise, the WAL of the requests that are still allowed would fill the disk."""
    world = World(1, snapshot_count=20, disk_reserve_bytes=100_000).start()
    one = world[1]
    one.disk.free, one.disk.applied_wal_bytes = 99_999, 10_000
    world.run(1.5)
    for _ in range(25):
        deletion = encode_command(Command(Op.DELETE, "/a"))
        world.result(one.node.propose("v2", deletion))
    world.run(1.0)
    assert one.disk.snapshot is not None


def test_snapshot_is_abandoned_when_the_disk_fills_up():
    world = World(1, snapshot_count=50).start()
    one = world[1]
    one.disk.write_seconds = 2.0
    for n in range(60):
        put(one, f"/k{n}", str(n))
    world.run_until(lambda: one.node.snapshots._running is not None)
    one.disk.free = 0
    world.run(3.0)
    assert one.disk.snapshot is None
    assert one.node.snapshots.is_out_of_space
    assert one.fatal == []


def test_snapshot_that_ran_out_of_space_is_retried_with_backoff(log_lines):
    """The free space does not reflect a quota, so only a write can detect one."""
    world = World(1, snapshot_count=50).start()
    one = world[1]
    one.disk.quota = True
    for n in range(60):
        world.result(put(one, f"/k{n}", str(n)))
    world.run(70.0)
    assert one.disk.writers == 7, "after 0, 1, 3, 7, 15, 31 and 63 seconds"
    world.run(180.0)
    assert one.disk.writers == 10, "and then once a minute"
    assert len([line for line in log_lines if "postponing a snapshot" in line]) == 1
    one.disk.quota = False
    world.run(61.0)
    assert one.disk.snapshot is not None
    assert not one.node.snapshots.is_out_of_space
    one.disk.quota = True
    for n in range(60):
        world.result(put(one, f"/k{n}", str(n)))
    world.run_until(lambda: one.node.snapshots.is_out_of_space)
    one.disk.quota = False
    world.run(2.0)
    assert not one.node.snapshots.is_out_of_space, "a success resets the delay"


def test_restarted_member_knows_the_size_of_its_newest_snapshot():
    world = World(1, snapshot_count=50).start()
    one = world[1]
    for n in range(100):
        world.result(put(one, f"/k{n}", str(n)))
    world.run(1.0)
    one.stop()
    world.start()
    assert one.node.snapshots.newest_bytes == len(one.disk.snapshot[1])


def test_restarted_single_member_is_ready_within_a_tick():
    world = World(1, snapshot_count=50).start()
    one = world[1]
    for n in range(100):
        world.result(put(one, f"/k{n}", str(n)))
    world.run(1.0)
    one.stop()
    stopped = world.clock.seconds()
    world.start()
    assert world.clock.seconds() - stopped < one.node._settings.tick_seconds


def test_forwarded_proposal_without_a_request_id_is_a_peer_error():
    world = World(3).start()
    leader = world.leader
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 9))
    cut = encode_request(EntryRequest("v2", RequestId(9, 1), 0, b""))[:-1]
    for proposal in (
        (EntryKind.NORMAL, b""),
        (EntryKind.NORMAL, cut),
        (EntryKind.CHANGE, change),
    ):
        with pytest.raises(PeerError):
            leader.node.message_received(Propose(leader.member_id, 2, 0, (proposal,)))
    assert leader.fatal == []


def test_snapshot_received_from_a_leader_of_an_earlier_term_is_deleted():
    world = World(3).start()
    one, leader = world.followers[0], world.leader.member_id
    meta = SnapshotMeta(999, 1, one.node.driver.raft.configuration)
    one.disk.received[meta.index] = (meta, b"")
    one.node.message_received(InstallSnapshot(one.member_id, leader, 0, meta))
    assert one.disk.received == {}


def test_snapshot_compacts_the_raft_log_and_the_wal():
    world = World(1, snapshot_count=50, catchup_entries=10).start()
    one = world[1]
    for n in range(200):
        world.result(put(one, f"/k{n % 7}", str(n)))
    world.run(1.0)
    assert one.disk.snapshot is not None
    assert one.disk.snapshot[0].index > 150
    assert one.disk.compacted, "the WAL before the previous snapshot is released"
    assert one.disk.compacted[-1] < one.disk.snapshot[0].index
    assert one.node.status().raft.first_index > 100
    digest = state_of(one.v2)
    one.stop()
    world.start()
    assert value_of(one, "/k0") == "196"
    assert digest != state_of(one.v2), "republishing consumes one index"


@pytest.mark.parametrize(("count", "kept"), [(1, 0), (3, 10)])
def test_entries_before_a_snapshot_stay_in_memory_so_that_followers_can_catch_up(
    count, kept
):
    world = World(count, snapshot_count=50, catchup_entries=10).start()
    for n in range(100):
        world.result(put(world.leader, f"/k{n}", "v"))
    world.run(1.0)
    first = world.leader.node.status().raft.first_index
    assert world.leader.disk.snapshot[0].index - first + 1 == kept


def log_bytes_in_memory(one: FakeMember) -> int:
    """Return the size of the entries in a member's in-memory Raft log."""
    log = one.node._raft.log
    return log.bytes_between(log.offset, log.last)


def test_large_entries_trigger_a_snapshot_and_log_compaction():
    world = World(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one = world[1]
    for n in range(200):
        world.result(put(one, f"/{n % 2}", "x" * 400 * (n % 2)))
    assert one.disk.writers == 0
    for _ in range(20):
        world.result(put(one, "/k", "x" * 40_000))
        assert log_bytes_in_memory(one) < 1_000_000
    world.run(1.0)
    assert one.disk.writers > 1
    last, first = one.node.applied_index, one.node.status().raft.first_index
    assert last - first < 20, "large entries are compacted early"


def test_long_raft_log_is_freed_over_several_reactor_iterations(monkeypatch):
    monkeypatch.setattr(log_compaction, "COMPACTED_BYTES_MAX", 25_000)
    world = World(1, snapshot_log_bytes=100_000).start()
    one = world[1]
    firsts = [one.node.status().raft.first_index]
    one.node.on_log_compacted(lambda: firsts.append(one.node.status().raft.first_index))
    while not one.disk.writers:
        world.result(put(one, "/k", "x" * 10_000))
    world.run(1.0)  # Compaction must continue without requests.
    assert firsts[-1] == one.disk.snapshot[0].index + 1
    assert [later - first for first, later in pairwise(firsts[1:-1])] == [2, 2, 2]


def overwrite_large_store(world: World, keys: int = 40) -> None:
    """Write ``keys`` of the 40 values of a store that holds about 800 kB."""
    for n in range(keys):
        world.result(put(world.leader, f"/{n % 40}", "x" * 20_000))


def write_until_next_snapshot(world: World) -> None:
    before = world.leader.node.snapshots.newest
    while world.leader.node.snapshots.newest == before:
        overwrite_large_store(world, 1)


@pytest.fixture
def large_world():
    world = World(3, snapshot_log_bytes=100_000, catchup_entries=1).start()
    overwrite_large_store(world)
    write_until_next_snapshot(world)
    return world


@pytest.mark.parametrize("small_writes", [0, 6000])
def test_follower_needs_one_snapshot_although_the_leader_takes_another(
    large_world, small_writes
):
    world, leader, follower = large_world, large_world.leader, large_world.followers[0]
    follower.stop()
    world.run(3.0)
    write_until_next_snapshot(world)
    write_until_next_snapshot(world)
    sent = []
    world.network.lost = lambda m: isinstance(m, InstallSnapshot) and not sent.append(m)
    follower.start()
    world.run_until(lambda: bool(sent))
    follower.disk.received[sent[0].meta.index] = leader.disk.snapshot
    for _ in range(small_writes):
        put(leader, "/0/below-a-key", "x")
    write_until_next_snapshot(world)  # The transfer takes this long.
    world.run(1.0)
    leader.node.snapshot_sent(follower.member_id, ok=True)
    follower.node.message_received(sent[0])
    world.run(2.0)
    assert len(sent) == 1
    assert follower.node.applied_index == leader.node.applied_index
    assert log_bytes_in_memory(leader) < 100_000


@pytest.mark.parametrize(
    ("count", "size", "needs_snapshot"),
    [(0, 0, False), (1500, 1, True), (1, 3_000_000, True)],
)
def test_lagging_follower_gets_entries_from_the_wal_unless_a_snapshot_is_cheaper(
    large_world, count, size, needs_snapshot
):
    world, leader, follower = large_world, large_world.leader, large_world.followers[0]
    follower.stop()
    before, needed = leader.node.snapshots.newest, leader.node.applied_index + 1
    world.result(put(leader, "/small", "v"))
    for _ in range(count):
        # These writes fail, so they grow the log but not the store.
        put(leader, "/0/below-a-key", "x" * size)
    world.run(1.0)
    if leader.node.snapshots.newest == before:
        write_until_next_snapshot(world)
    assert max(leader.disk.compacted) < needed < leader.node.status().raft.first_index
    sent = set()
    world.network.lost = lambda message: sent.add(type(message))
    follower.start()
    world.run_until(lambda: follower.node.applied_index == leader.node.applied_index)
    assert (InstallSnapshot in sent) is needs_snapshot
    assert state_of(follower.v2) == state_of(leader.v2)


def test_large_store_takes_no_snapshot_until_its_log_is_replayed(monkeypatch):
    world = World(1, snapshot_log_bytes=100_000).start()
    one = world[1]
    overwrite_large_store(world)
    one.disk.quota = True  # Snapshots fail, so the log grows.
    overwrite_large_store(world, 120)
    one.stop()
    world.run(1.0)
    one.disk.quota = False
    made, commit = one.disk.writers, one.disk.hard_state.commit
    monkeypatch.setattr(driver, "APPLY_SECONDS", 0)  # One entry per iteration.
    one.start()
    world.run(3.0)
    assert one.disk.writers == made + 1
    assert one.disk.snapshot[0].index >= commit


def test_snapshots_become_less_frequent_as_the_store_grows():
    world = World(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one = world[1]
    for n in range(400):
        world.result(put(one, f"/{n}", "x" * 10_000))
    made = one.disk.writers
    assert made < 20, "one snapshot per 50% growth of the store"
    assert log_bytes_in_memory(one) < len(one.disk.snapshot[1])
    for n in range(400):
        world.result(put(one, f"/{n}", "y" * 10_000))
    assert 1 <= one.disk.writers - made <= 3


@pytest.mark.parametrize("snapshot_count", [1, 10])
def test_low_snapshot_count_does_not_make_a_large_store_take_snapshots_constantly(
    snapshot_count,
):
    world = World(1, snapshot_count=snapshot_count).start()
    one = world[1]
    for number in range(30):
        world.result(put(one, f"/{number}", "x" * 100_000))
    world.run(1.0)
    made = one.disk.writers
    for _ in range(200):
        world.result(put(one, "/small", "x"))
    assert one.disk.writers == made
    for number in range(30):
        world.result(put(one, f"/{number}", "y" * 100_000))
    assert 1 <= one.disk.writers - made <= 5


def test_idle_member_takes_a_snapshot_before_the_log_size_threshold_is_reached():
    """A few small writes count as idle, but the gaps between large writes do not."""
    world = World(1, snapshot_log_bytes=8_000_000).start()
    one = world[1]
    for n in range(7):
        world.result(put(one, f"/{n}", "x" * 1_100_000))
        world.run(IDLE_SECONDS - 1)
    assert one.disk.writers == 0
    for _ in range(3):
        world.result(put(one, "/k", "x"))
        world.run(1.0)
    assert one.disk.writers == 1
    for n in range(2):
        world.result(put(one, f"/{n}", "y" * 900_000))
    world.run(2 * IDLE_SECONDS)
    assert one.disk.writers == 1, "a snapshot at a quarter of the usual threshold"


def test_snapshot_writing_keeps_pace_with_a_rapidly_growing_raft_log():
    world = World(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one = world[1]
    for n in range(200):
        world.result(put(one, f"/{n}", "x" * 10_000))
    world.run(1.0)
    # Each reactor iteration then writes one snapshot batch.
    one.disk.write_seconds = one.disk.sync_seconds = 0.1
    made = one.disk.writers
    while one.disk.writers == made:
        world.result(put(one, "/k", "x" * 300_000))
    before, first = log_bytes_in_memory(one), one.disk.snapshot[0]
    while one.disk.snapshot[0] == first:
        world.result(put(one, "/k", "x" * 300_000))
    assert log_bytes_in_memory(one) - before < len(one.disk.snapshot[1]) + 600_000


@pytest.mark.parametrize(
    ("chunk_seconds", "chunks_per_write"), [(0.0, 8), (0.6 * SHORT_BATCH_SECONDS, 2)]
)
def test_quickly_encoded_snapshot_chunks_are_batched_into_one_write(
    chunk_seconds, chunks_per_write
):
    world = World(1, snapshot_write_bytes=8_000).start()
    snapshots = world[1].node.snapshots

    def chunks():
        while True:
            world.clock.rightNow += chunk_seconds
            yield bytes(1_000)

    assert len(snapshots._encode_next_batch(chunks(), 0)) == chunks_per_write * 1_000


def test_snapshot_that_pins_compacted_history_is_written_in_larger_batches():
    snapshots = World(1, snapshot_write_bytes=1_000).start()[1].node.snapshots
    snapshots._applier = SimpleNamespace(has_compacted_history=lambda: True)
    assert len(snapshots._encode_next_batch(iter([bytes(1_000)] * 99), 0)) == 16_000


def test_leader_sends_entries_before_writing_them_to_its_wal():
    world = World(3).start()
    world.run(1.0)
    leader, order = world.leader, []
    send, save_for = leader.link.send, leader.disk.save_with_callback
    leader.link.send = lambda messages: (order.append("queued"), send(messages))
    leader.link.flush = lambda: order.append("sent")
    leader.disk.save_with_callback = lambda *what: (
        order.append("saved"),
        save_for(*what),
    )
    world.result(put(leader, "/k", "v"))
    assert order[order.index("sent") - 1 :][:3] == ["queued", "sent", "saved"]


def test_follower_that_is_far_behind_catches_up_from_a_snapshot():
    world = World(3, snapshot_count=20, catchup_entries=5).start()
    follower = world.followers[0]
    follower.stop()
    for n in range(100):
        world.result(put(world.leader, f"/k{n}", "v"))
    world.run(1.0)
    follower.start()
    world.run_until(lambda: value_or_none(follower, "/k99") == "v")
    world.run(2.0)
    assert state_of(follower.v2) == state_of(world.leader.v2)
    assert follower.node.status().raft.configuration.voters == {1, 2, 3}


def test_log_in_memory_is_bounded_without_a_snapshot():
    world = World(3, memory_log_bytes=20_000).start()
    for n in range(100):
        world.result(put(world.leader, f"/k{n}", "v" * 1000))
    world.run(1.0)
    for member in (world.leader, *world.followers):
        assert member.node.snapshots.newest is None
        assert 10_000 < log_bytes_in_memory(member) <= 20_000
    follower = world.followers[0]
    follower.stop()
    follower.start()
    world.run_until(lambda: value_or_none(follower, "/k99"))
    assert state_of(follower.v2) == state_of(world.leader.v2)


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_leader_takes_a_snapshot_for_a_follower_only_if_its_wal_is_corrupt(
    is_corrupt, log_lines
):
    world = World(3, memory_log_bytes=5000).start()
    world.leader.disk.is_wal_corrupt = is_corrupt
    follower = world.followers[0]
    follower.stop()
    world.run(3.0)
    for n in range(50):
        world.result(put(world.leader, f"/k{n}", "v" * 1000))
    assert world.leader.node.snapshots.newest is None
    follower.start()
    world.run_until(lambda: value_or_none(follower, "/k49"))
    assert world.leader.disk.writers == is_corrupt
    assert sum("cannot read the WAL" in line for line in log_lines) == is_corrupt
    assert state_of(follower.v2) == state_of(world.leader.v2)


def test_every_member_records_its_fsynced_wal_position_shortly_after_a_write():
    world = World(3).start()
    put(world.leader, "/k", "v")
    world.run(0.5)
    for member in (world.leader, *world.followers):
        assert member.disk.sealed_saves == member.disk.saves > 0


def test_node_exposes_proposal_read_and_snapshot_metrics():
    world = World(3, snapshot_count=20, catchup_entries=5)
    before = world[1].start().node
    assert before.disk_space.free_bytes is None
    assert before.snapshots.newest is None
    world = World(3, snapshot_count=20, catchup_entries=5).start()
    leader, follower = world.leader, world.followers[0]
    node = leader.node
    assert node.timeout_reasons.leaders_seen == 1
    assert node.disk_space.free_bytes == leader.disk.free
    world.run(1.0)
    waiting = put(leader, "/k", "v")
    leader.node.read_index()
    assert len(node.proposals) == 1
    assert node.proposals.queue_size[0] == 1
    assert node.proposals.queue_size[1] > len("/kv")
    assert len(node.reads) == 1
    assert node.driver.wal_write_seconds == 0
    world.run(SYNC_SECONDS / 2)
    assert node.proposals.queue_size == (0, 0)
    assert 0 < node.driver.wal_write_seconds < SYNC_SECONDS
    world.result(waiting)
    assert len(node.reads) == len(node.proposals) == 0
    follower.stop()
    for n in range(100):
        world.result(put(leader, f"/k{n}", "v"))
    world.run(1.0)
    made = node.snapshots
    assert made.newest.index == leader.disk.snapshot[0].index
    assert made.newest_bytes == len(leader.disk.snapshot[1])
    assert made.newest_since < world.clock.seconds()
    assert sum(made.save_seconds.counts) > 1
    follower.start()
    taken = follower.node
    open_snapshot, slow = follower.disk.open_snapshot, Deferred()
    follower.disk.open_snapshot = lambda: slow
    world.run_until(lambda: taken.driver.is_restoring_snapshot)
    open_snapshot().chainDeferred(slow)
    world.run_until(lambda: not taken.driver.is_restoring_snapshot)
    assert taken.snapshots.newest.index == made.newest.index
    assert taken.snapshots.newest_since is not None
    assert sum(taken.snapshots.save_seconds.counts) == 0
    leader.stop()
    leader.start()
    world.run(0.05)
    assert leader.node.snapshots.newest_since is None


def follower_restoring_snapshot() -> tuple[World, FakeMember]:
    """Return a cluster, and a follower that has just started to restore a snapshot."""
    world = World(3, snapshot_count=20, catchup_entries=5).start()
    leader, follower = world.leader, world.followers[0]
    follower.stop()
    for n in range(1_000):
        put(leader, f"/k{n}", "v")
    world.result(put(leader, "/last", "v"))
    world.run(1.0)
    follower.start()
    while not follower.node.driver.is_restoring_snapshot:
        world.step()
    return world, follower


def test_snapshot_restore_yields_to_the_reactor():
    world, follower = follower_restoring_snapshot()
    iterations = 0
    while follower.node.driver.is_restoring_snapshot:
        assert value_or_none(follower, "/last") is None
        iterations += 1
        world.step()
    assert iterations > 4
    assert value_or_none(follower, "/last") == "v"
    world.run(2.0)
    assert state_of(follower.v2) == state_of(world.leader.v2)


def test_stopping_a_member_aborts_its_snapshot_restore():
    world, follower = follower_restoring_snapshot()
    restored = follower.node.driver
    for _ in range(3):
        world.step()
    assert restored.is_restoring_snapshot
    world.result(follower.node.stop())
    assert value_or_none(follower, "/last") is None


def test_timed_out_proposals_and_reads_are_counted():
    world = World(3).start()
    leader = world.leader
    for follower in world.followers:
        follower.stop()
    put(leader, "/k", "v").addErrback(lambda _: None)
    leader.node.read_index().addErrback(lambda _: None)
    world.run(10.0)
    assert leader.node.proposals.expired == 1
    assert leader.node.reads.expired == 1


def test_leader_expires_keys_on_all_members_through_the_log():
    world = World(3).start()
    now = int((1_700_000_000 + world.clock.seconds()) * 1e9)
    command = Command(Op.SET, "/a", "1", expiration_ns=now + 2 * 10**9)
    world.result(world.leader.node.propose("v2", encode_command(command)))
    world.run(1.5)
    assert value_or_none(world.leader, "/a") == "1"
    world.run(1.5)
    assert all(value_or_none(one, "/a") is None for one in world.all())


def test_leadership_transfer_elects_the_target():
    world = World(3).start()
    leader = world.leader
    target = leader.node.best_leadership_successor()
    assert target not in (0, leader.member_id)
    assert world.result(leader.node.transfer_leadership(target)) is True
    assert world.leader.member_id == target
    assert world.result(leader.node.transfer_leadership(target)) is False
    assert world.result(world.leader.node.transfer_leadership(99)) is False


def test_write_forwarded_during_a_leadership_transfer_is_applied_once():
    world = World(3).start()
    leader, follower = world.leader, world.followers[0]
    target = next(o for o in world.followers if o is not follower)
    # A slow disk on the target prolongs the transfer.
    target.disk.sync_seconds = 0.3
    put(leader, "/first", "1")
    world.run(0.01)
    transferring = leader.node.transfer_leadership(target.member_id)
    command = Command(Op.CREATE_IN_ORDER, "/queue", "job")
    result = follower.node.propose("v2", encode_command(command))
    world.run(0.05)
    assert not transferring.called
    assert leader.node.proposals.has_queued_proposals
    change = encode_config_change(
        add_request_id_to_change(ConfigChange(ConfigChangeKind.REMOVE, 9), NO_REQUEST)
    )
    leader.node.message_received(
        Propose(leader.member_id, 2, 0, ((EntryKind.CHANGE, change),))
    )
    assert world.result(transferring) is True
    leader.stop()
    assert isinstance(world.result(result, seconds=3.0), AppliedResult)
    world.run(1.0)
    queue = target.v2.get("/queue", recursive=False, sorted=True).node.nodes
    assert len(list(queue)) == 1


def test_leadership_transfer_to_a_stopped_member_fails():
    world = World(3).start()
    leader = world.leader
    target = world.followers[0]
    target.stop()
    assert world.result(leader.node.transfer_leadership(target.member_id)) is False


def test_leader_change_callbacks_receive_the_new_leader():
    world = World(3).start()
    follower = world.followers[0]
    seen = []
    follower.node.on_leader_changed(seen.append)
    world.leader.stop()
    world.run(5.0)
    assert 0 in seen
    assert seen[-1] == world.leader.member_id


def test_a_learner_joins_and_is_promoted_by_the_leader():
    # M14, M15: promotion is automatic, and does not advance the etcd index.
    world = World(3).start()
    leader = world.leader
    record, change = learner_9()
    applied = world.result(world.followers[0].node.reconfigure(change))
    assert applied.value == record
    world.run(3.0)
    assert leader.node.status().raft.configuration.learners == {9}
    index = leader.v2.index
    newcomer = FakeMember(world, 9)
    world.network.members[9] = newcomer
    newcomer.start()
    world.run_until(
        lambda: leader.node.status().raft.configuration.voters == {1, 2, 3, 9}
    )
    world.run(1.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert newcomer.node.status().ready_to_serve
    assert leader.v2.index == index + 1, "only its own publish request"
    assert isinstance(world.result(put(newcomer, "/a", "1")), AppliedResult)


def test_learner_that_has_not_published_its_client_urls_is_not_promoted():
    # If it lost its disk now, it would be readmitted empty, without its votes and the
    # entries that it acknowledged.
    world = World(3).start()
    leader = world.leader
    _, change = learner_9()
    world.result(leader.node.reconfigure(change))
    world.network.lost = lambda message: (
        isinstance(message, Propose) and message.sender == 9
    )
    newcomer = FakeMember(world, 9)
    world.network.members[9] = newcomer
    newcomer.start()
    world.run(5.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert leader.node.status().raft.configuration.learners == {9}
    world.network.lost = lambda message: False
    world.run_until(
        lambda: leader.node.status().raft.configuration.voters == {1, 2, 3, 9}
    )
    assert leader.cluster.member(9).client_urls


def test_permanent_learner_becomes_a_voter_only_by_explicit_promotion():
    world = World(3).start()
    leader = world.leader
    record, change = learner_9(stays_learner=True)
    assert world.result(leader.node.reconfigure(change)).value == record
    promotion = ConfigChange(ConfigChangeKind.ADD_VOTER, 9)
    # A learner that never started (T35) could still return with an empty disk and vote.
    rejection = world.result(leader.node.reconfigure(promotion))
    assert str(rejection) == ConfigChangeRejection.NOT_CAUGHT_UP.value
    newcomer = world.network.members[9] = FakeMember(world, 9).start()
    world.run_until(lambda: leader.cluster.member(9).client_urls)
    world.run(5.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert leader.node.status().raft.configuration.learners == {9}
    assert isinstance(world.result(newcomer.node.reconfigure(promotion)), AppliedResult)
    assert leader.node.status().raft.configuration.voters == {1, 2, 3, 9}


def test_learner_serves_reads_and_writes():
    world = World(3, promote_learners=False).start()
    _, change = learner_9()
    world.result(world.leader.node.reconfigure(change))
    newcomer = FakeMember(world, 9, promote_learners=False)
    world.network.members[9] = newcomer
    newcomer.start()
    world.run_until(lambda: newcomer.node.status().ready_to_serve)
    assert world.leader.node.status().raft.configuration.learners == {9}
    assert world.leader.cluster.member(9).name == "m9"
    assert isinstance(world.result(put(newcomer, "/a", "1")), AppliedResult)
    assert isinstance(world.result(newcomer.node.read_index()), int)
    assert value_of(newcomer, "/a") == "1"


def test_rejected_learner_promotion_is_retried():
    world = World(3).start()
    leader = world.leader
    requested = []
    learner = attrs.evolve(learner_9()[0], learner=True, client_urls=("http://c:1",))
    context = SimpleNamespace(
        raft=SimpleNamespace(
            commit=1, promotable_learner=lambda among: min(among, default=0)
        ),
        cluster=SimpleNamespace(
            members=lambda: [learner], is_promotable=lambda _: True
        ),
        clock=world.clock,
        settings=SimpleNamespace(election_timeout_seconds=1.0),
    )
    promotion = LearnerPromoter(
        context,
        lambda change: (requested.append(change), pending[len(requested) - 1])[1],
    )
    first: Deferred = Deferred()
    pending = [
        first,
        fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True)),
        succeed(AppliedResult(1, 1, None)),
        Deferred(),
    ]
    promotion.tick()
    promotion.tick()
    assert requested == [ConfigChange(ConfigChangeKind.ADD_VOTER, 9)], "one at a time"
    first.errback(ReconfigurationRejected("another one is on its way"))
    promotion.tick()
    assert len(requested) == 1, "retried after a pause"
    world.run(1.0)
    promotion.tick()
    assert len(requested) == 2
    world.run(1.0)
    promotion.tick()
    promotion.tick()
    assert len(requested) == 4
    assert leader.running


def test_leaders_rejection_of_a_membership_change_reaches_the_follower():
    """M02: the client gets the reason immediately instead of a timeout."""
    world = World(3).start()
    one, two = world.followers
    _, change = learner_9()
    pending = [
        one.node.reconfigure(change),
        two.node.reconfigure(ConfigChange(ConfigChangeKind.REMOVE, 77)),
    ]
    started_at = world.clock.seconds()
    results = [world.result(result) for result in pending]
    assert world.clock.seconds() - started_at < 1.0
    (rejected,) = [item for item in results if not isinstance(item, AppliedResult)]
    assert isinstance(rejected, ReconfigurationRejected)
    assert "another membership change" in str(rejected)


def test_membership_change_during_a_leadership_transfer_is_rejected():
    world = World(3).start()
    leader, (asker, target) = world.leader, world.followers
    world.network.cut.add((leader.member_id, target.member_id))
    put(leader, "/a", "1")
    world.run(0.01)
    leader.node.transfer_leadership(target.member_id)
    _, change = learner_9()
    rejected = world.result(asker.node.reconfigure(change))
    assert isinstance(rejected, ReconfigurationRejected)
    assert "transferred" in str(rejected)


def test_duplicate_of_a_rejected_membership_change_is_never_applied():
    # R26, R27: a client that got a rejection must be able to rely on it.
    world = World(3).start()
    leader = world.leader
    report_free_space(leader.node.disk_space, 0)
    _, change = learner_9()
    tagged = add_request_id_to_change(change, RequestId(2, 5))
    message = Propose(
        leader.member_id, 2, 0, ((EntryKind.CHANGE, encode_config_change(tagged)),)
    )
    leader.node.message_received(message)
    report_free_space(leader.node.disk_space, 1 << 40)
    leader.node.message_received(message)
    world.run(1.0)
    assert leader.cluster.member(9) is None


def test_undecodable_rejection_of_a_forwarded_membership_change_is_a_peer_error():
    world = World(1).start()
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 9, b"short"))
    rejected = ConfigChangeRejected(1, 2, 0, ConfigChangeRejection.PENDING, change)
    with pytest.raises(PeerError):
        world[1].node.message_received(rejected)
    # A rejection for another member or for a completed request is ignored.
    for request_id in (RequestId(2, 1), RequestId(1, 1)):
        tagged = add_request_id_to_change(
            ConfigChange(ConfigChangeKind.REMOVE, 9), request_id
        )
        world[1].node.message_received(
            rejected._replace(change=encode_config_change(tagged))
        )


def test_only_one_membership_change_can_be_in_flight():
    """M02: the second change is rejected with an error, not dropped."""
    world = World(3).start()
    leader = world.leader
    first = leader.node.reconfigure(
        ConfigChange(
            ConfigChangeKind.ADD_LEARNER,
            9,
            encode_record(MemberRecord(9, "", ("http://peer-9:1",), ())),
        )
    )
    second = leader.node.reconfigure(ConfigChange(ConfigChangeKind.REMOVE, 9))
    assert isinstance(world.result(second), ReconfigurationRejected)
    assert isinstance(world.result(first), AppliedResult)


def test_rejected_membership_change_leaves_the_voters_unchanged():
    world = World(3).start()
    applied = world.result(
        world.leader.node.reconfigure(ConfigChange(ConfigChangeKind.REMOVE, 77))
    )
    assert not isinstance(applied.value, MemberRecord)
    assert world.leader.node.status().raft.configuration.voters == {1, 2, 3}
    assert isinstance(world.result(put(world.leader, "/a", "1")), AppliedResult)


def test_removed_member_stays_connected_until_it_is_told_that_its_removal_committed():
    # M07: the commit of its removal is sent in the iteration after it was applied.
    world = World(3).start()
    leader, victim = world.leader, world.followers[0]
    notified = []
    keep = leader.link.set_peers

    def set_peers(peer_urls):
        notified.append(set(peer_urls))
        keep(peer_urls)

    leader.link.set_peers = set_peers
    rest = {1, 2, 3} - {leader.member_id, victim.member_id}
    world.result(
        leader.node.reconfigure(ConfigChange(ConfigChangeKind.REMOVE, victim.member_id))
    )
    assert notified == [rest | {victim.member_id}]
    world.run(0.2)
    assert notified == [rest | {victim.member_id}, rest]


def test_callback_for_this_members_removal_from_the_cluster_is_called_only_once():
    world = World(3).start()
    victim = world.followers[0]
    world.result(
        world.leader.node.reconfigure(
            ConfigChange(ConfigChangeKind.REMOVE, victim.member_id)
        )
    )
    world.run(2.0)
    victim.node.removal_reported(world.leader.member_id, "again")
    assert len(victim.removed) == 1
    assert victim.member_id not in world.leader.link.peers


def test_remaining_member_becomes_leader_after_the_leader_removes_itself():
    world = World(2).start()
    leader, other = world.leader, world.followers[0]
    world.result(
        leader.node.reconfigure(ConfigChange(ConfigChangeKind.REMOVE, leader.member_id))
    )
    world.run_until(lambda: bool(leader.removed))
    leader.stop()
    world.run_until(lambda: other.node.is_leader)
    assert isinstance(world.result(put(other, "/a", "1")), AppliedResult)


def test_status_reports_leader_readiness_and_connected_peers():
    world = World(3).start()
    status = world.leader.node.status()
    assert status.is_leader
    assert status.ready_to_serve
    assert status.leader == world.leader.member_id
    assert status.connected == {o.member_id for o in world.followers}
    assert len(world.leader.node.proposals) == 0


def test_readiness_deferred_fires_once_the_member_has_published_its_attributes():
    world = World(1)
    one = world[1].start()
    ready = one.node.when_ready()
    assert not ready.called
    world.result(ready)
    assert one.cluster.member(1).name == "m1"
    assert one.node.when_ready().called


def test_stop_fails_pending_proposals_and_waits_for_the_disk():
    world = World(1).start()
    result = put(world[1], "/a", "1")
    world.clock.advance(0)
    stopped = world[1].node.stop()
    assert world.result(result).reason is UnavailableReason.STOPPED
    assert not stopped.called
    world.result(stopped)


def member_writing_snapshot(write_seconds):
    """Return a single-member cluster that has started writing its second snapshot."""
    world = World(1, snapshot_count=5).start()
    one = world[1]
    for n in range(10):
        world.result(put(one, f"/k{n}", "v"))
    world.run(1.0)
    one.disk.write_seconds = write_seconds
    for n in range(10):
        put(one, f"/k{n}", "w")
    world.run_until(lambda: one.node.snapshots._running is not None)
    return world, one, one.disk.snapshot[0].index


def test_graceful_stop_finishes_the_snapshot_that_is_being_written():
    world, one, before = member_writing_snapshot(write_seconds=0.1)
    world.result(one.node.stop())
    assert one.disk.aborted == 0
    assert one.disk.snapshot[0].index > before
    assert one.disk.snapshot[0].index == one.node.applied_index
    assert one.fatal == []
    assert world.clock.getDelayedCalls() == []


def test_stop_abandons_a_snapshot_that_takes_too_long():
    world, one, before = member_writing_snapshot(write_seconds=FINISH_SECONDS + 1)
    started_at = world.clock.seconds()
    world.result(one.node.stop())
    assert world.clock.seconds() - started_at < FINISH_SECONDS + 1.1
    assert one.disk.aborted == 1
    assert one.disk.snapshot[0].index == before
    assert one.fatal == []


def test_snapshot_in_progress_is_aborted_when_a_member_stops_after_a_fatal_error():
    world, one, before = member_writing_snapshot(write_seconds=0.1)
    one.node.driver.fail(StorageError("the disk is gone"))
    world.result(one.node.stop())
    assert one.disk.aborted == 1
    assert one.disk.snapshot[0].index == before


def test_raft_traffic_statistics_are_recorded():
    world = World(3).start()
    for n in range(10):
        world.result(put(world.leader, f"/k{n}", "v"))
    traffic = world.leader.node.traffic
    assert traffic.sent_appends.count > 10
    assert set(traffic.followers) == {o.member_id for o in world.followers}
    follower = world.followers[0]
    assert follower.node.traffic.received_appends.count > 10
    world.leader.node.peer_unreachable(follower.member_id)
    assert traffic.followers[follower.member_id].fail == 1


def test_a_slow_disk_does_not_stop_the_heartbeats():
    """S19: the leader keeps its term although an fsync takes two seconds."""
    world = World(3).start()
    leader = world.leader
    term = leader.node.status().raft.term
    leader.disk.sync_seconds = 2.0
    result = put(leader, "/a", "1")
    assert isinstance(world.result(result), AppliedResult)
    world.run(3.0)
    assert world.leader is leader
    assert leader.node.status().raft.term == term


def test_follower_acknowledges_an_append_only_once_it_is_durable():
    """R04 at member level: the leader's commit waits for the followers' disks."""
    world = World(3).start()
    leader = world.leader
    for one in world.followers:
        one.disk.sync_seconds = 1.0
    sent = []

    def watch(message) -> bool:
        if isinstance(message, AppendEntries) and message.entries:
            sent.append(world.clock.seconds())
        return False

    world.network.lost = watch
    world.result(put(leader, "/a", "1"))
    assert world.clock.seconds() - sent[0] >= 1.0


def test_long_running_apply_does_not_delay_heartbeats():
    world = World(3).start()
    leader = world.leader
    term = leader.node.status().raft.term
    apply = leader.v2.apply

    def slow(body):
        for _ in range(1000):  # 4 s in total, which is four election timeouts.
            world.clock.rightNow += 0.004
            yield
        return apply(index=1, time_ns=0, body=body)

    def long_once(*, index, time_ns, body):
        leader.v2.apply = apply
        return IncrementalApply(slow(body))

    leader.v2.apply = long_once
    pending = [put(leader, "/a", "1"), put(leader, "/a", "2")]
    done = [world.result(result).value for result in pending]
    assert [(event.node.value, event.prev) for event in done[:1]] == [("1", None)]
    assert done[1].prev.value == "1", "in the order of the log"
    assert leader.node.is_leader
    assert leader.node.status().raft.term == term


class RecordingListener:
    def __init__(self):
        self.notified = []

    def proposal_applied(self, applied):
        self.notified.append(applied.value.node.value)

    def proposal_failed(self, error):
        self.notified.append(error.reason)


def propose_with_listener(
    one: FakeMember, listener: RecordingListener, value: str
) -> int:
    body = encode_command(Command(Op.SET, "/a", value))
    return one.node.propose_with_listener(listener, "v2", body)


def test_proposal_listener_receives_the_result_unless_it_was_unregistered():
    world = World(3).start()
    listener, nobody = RecordingListener(), RecordingListener()
    follower = world.followers[0]
    propose_with_listener(follower, listener, "1")
    follower.node.abandon_proposal(propose_with_listener(follower, nobody, "2"))
    assert listener.notified == [], "in a later reactor iteration"
    world.run(1.0)
    assert listener.notified == ["1"]
    assert nobody.notified == []
    assert value_of(follower, "/a") == "2", "a forgotten write is applied"


def test_proposal_listener_gets_a_timeout_but_an_immediate_rejection_is_raised():
    world = World(3, request_timeout_seconds=2.0).start()
    late, stopped = RecordingListener(), RecordingListener()
    for one in world.followers:
        one.stop()
    propose_with_listener(world.leader, late, "1")
    world.run(3.0)
    assert len(late.notified) == 1
    assert isinstance(late.notified[0], UnavailableReason)
    one = next(item for item in world.all() if item.running)
    one.stop()
    with pytest.raises(Unavailable):
        propose_with_listener(one, stopped, "1")
    assert stopped.notified == []


def test_result_callback_runs_even_if_the_caller_stopped_waiting_for_the_proposal():
    world = World(3).start()
    node, results = world.followers[0].node, []
    body = encode_command(Command(Op.SET, "/a", "1"))
    node.abandon_proposal(
        node.propose_with_listener(RecordingListener(), "v2", body, results.append)
    )
    removal = ConfigChange(
        ConfigChangeKind.REMOVE, world.followers[1].node.member_id, b""
    )
    for waiter in (
        node.propose("v2", body, results.append),
        node.reconfigure(removal, results.append),
    ):
        waiter.addErrback(lambda _: None).cancel()
    world.run(2.0)
    kinds = sorted(type(result).__name__ for result in results)
    assert kinds == ["Event", "Event", "MemberRecord"]


def test_snapshot_is_not_committed_before_its_entries_are_in_the_wal():
    world = World(3, snapshot_count=10).start()
    slow = world.followers[0]
    slow.disk.sync_seconds = 5.0
    for number in range(20):
        assert isinstance(world.result(put(slow, "/a", str(number))), AppliedResult)
    world.run(1.0)
    assert world.leader.node.snapshots.newest is not None
    assert slow.node.snapshots.newest is None
    world.run(10.0)
    assert slow.node.snapshots.newest is not None
