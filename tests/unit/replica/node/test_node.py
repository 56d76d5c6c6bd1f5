"""The node's guarantees and failure handling, in clusters on a fake clock."""

from itertools import pairwise
from types import SimpleNamespace

import attrs
import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import deferLater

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
from kvd.replica.interfaces import AppliedResult, Withdraw
from kvd.replica.node.loop import driver, log_compaction
from kvd.replica.node.loop.snapshots import (
    FINISH_SECONDS,
    IDLE_SECONDS,
    SHORT_BATCH_SECONDS,
)
from kvd.replica.node.periodic.promotion import LearnerPromoter
from kvd.store.membership.codec import encode_record
from kvd.store.membership.feature_level import BOUND_PROPOSALS, NEWEST
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import IncrementalApply
from kvd.store.v2 import snapshot as v2_snapshot
from kvd.store.v2.commands import Command, Op, encode_command
from tests.support.sizes import sized
from tests.support.slots import replace_method
from tests.unit.replica.node.fakes import (
    SYNC_SECONDS,
    FakeCluster,
    FakeMember,
    MemoryReader,
    report_free_space,
)
from tests.unit.replica.node.node_helpers import learner_9, put, value_of, value_or_none
from tests.unit.store.v2.states import state_of


def test_single_member_cluster_applies_a_write():
    cluster = FakeCluster(1).start()
    applied = cluster.result(put(cluster[1], "/a", "1"))
    assert isinstance(applied, AppliedResult)
    assert applied.value.action == "set"
    assert applied.value.node.modified_index == 4, "etcd's first write is 4"
    assert (
        cluster[1].node.applied_index == applied.index == cluster[1].node.commit_index
    )
    assert cluster[1].node.applied_term == applied.term


def test_bootstrapping_three_members_leaves_the_v2_index_at_seven_like_etcd():
    cluster = FakeCluster(3).start()
    cluster.run(2.0)
    applied = cluster.result(put(cluster.leader, "/a", "1"))
    assert applied.value.node.modified_index == 8


def test_follower_acknowledges_a_forwarded_write_after_applying_it():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    cluster.result(put(follower, "/a", "1"))
    assert value_of(follower, "/a") == "1"


def test_follower_holds_writes_while_its_link_to_the_leader_is_congested():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    follower.link.congested.add(cluster.leader.member_id)
    pending = put(follower, "/a", "1")
    cluster.run(1.0)
    assert not pending.called
    follower.link.congested.clear()
    cluster.result(pending)
    assert value_of(follower, "/a") == "1"


def test_a_write_through_a_follower_does_not_wait_for_a_heartbeat():
    cluster = FakeCluster(3).start()
    before = cluster.clock.seconds()
    cluster.result(put(cluster.followers[0], "/a", "1"))
    assert cluster.clock.seconds() - before < 0.05


def test_concurrent_writes_share_an_fsync():
    cluster = FakeCluster(1).start()
    before = cluster[1].disk.saves
    pending = [put(cluster[1], f"/k{n}", "v") for n in range(100)]
    cluster.result(pending[-1])
    assert cluster[1].disk.saves - before < 5


@pytest.mark.source_only("patches compiled code")
def test_entries_that_are_slow_to_apply_are_spread_over_several_reactor_iterations():
    cluster = FakeCluster(1).start()
    cluster.run(1.0)
    one = cluster[1]
    apply_at_once = one.v2.apply

    def apply_slowly(**entry: object) -> object:
        cluster.clock.rightNow += 0.004
        return apply_at_once(**entry)

    one.v2.apply = apply_slowly
    responded = []
    for number in range(10):
        put(one, "/a", str(number)).addCallback(responded.append)
    first = one.node.applied_index
    seen = [first]
    while len(responded) < 10:
        cluster.step()
        if one.node.applied_index != seen[-1]:
            seen.append(one.node.applied_index)
    assert seen == [first + item for item in (0, 3, 6, 9, 10)]
    assert [applied.index for applied in responded] == list(
        range(first + 1, first + 11)
    )


def test_large_proposal_queue_is_forwarded_over_several_reactor_iterations():
    """After an election, the outbox may hold up to 256 MiB of requests."""
    cluster = FakeCluster(3).start()
    one, taken = cluster.followers[0], []
    send = one.link.send

    def send_slowly(messages: list[object]) -> None:
        cluster.clock.rightNow += 0.004
        taken.extend(item for item in messages if isinstance(item, Propose))
        send(messages)

    one.link.send = send_slowly
    for number in range(8):  # Each value fills one message.
        put(one, f"/{number}", "v" * (600 << 10))
    while not taken:
        cluster.step()
    assert len(taken) == 3


def test_watchers_are_notified_of_a_write_in_batches_before_the_next_is_applied():
    cluster = FakeCluster(1).start()
    cluster.run(1.0)
    one, notified = cluster[1], []
    for _ in range(1200):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch(
            "/a", callback=lambda event: notified.append(event.node.value), **how
        )
    cluster.result(put(one, "/b", "0"))
    put(one, "/a", "1")
    seen = [0]
    while len(notified) < 2400:
        if len(notified) == 500:
            put(one, "/a", "2")
        cluster.step()
        if len(notified) != seen[-1]:
            seen.append(len(notified))
    assert notified == ["1"] * 1200 + ["2"] * 1200
    assert seen == [0, 500, 1000, 1200, 1700, 2200, 2400]


def test_backlog_of_watch_events_is_delivered_without_waiting_for_raft_ticks():
    cluster = FakeCluster(1).start()
    one, notified = cluster[1], []
    for _ in range(2400):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch("/a", callback=notified.append, **how)
    cluster.result(put(one, "/a", "1"))
    cluster.run(0.01)
    assert len(notified) == 2400


def test_streaming_watch_gets_every_event_of_a_write_burst():
    cluster = FakeCluster(1).start()
    one, notified = cluster[1], []
    how = {"recursive": True, "stream": True, "since": 0}
    one.v2.watch("/", callback=notified.append, **how)
    cluster.result([put(one, f"/{number}", "") for number in range(3000)][-1])
    cluster.run(1.0)
    assert [event.node.key for event in notified] == [
        f"/{item}" for item in range(3000)
    ]


def test_writes_wait_at_most_one_second_for_slow_watcher_notifications():
    cluster = FakeCluster(1).start()
    one, notified = cluster[1], []

    def take_long(event) -> None:
        cluster.clock.rightNow += 0.001
        notified.append(event.node.value)

    for _ in range(5000):
        how = {"recursive": False, "stream": True, "since": 0}
        one.v2.watch("/a", callback=take_long, **how)
    put(one, "/a", "1")
    while not notified:
        cluster.step()
    notified_counts = []
    for _ in range(2):
        pending = [put(one, "/b", str(number)) for number in range(600)]
        while not pending[-1].called:
            cluster.step()
        notified_counts.append(len(notified))
    assert 1000 <= notified_counts[0] <= 3000
    assert notified_counts[1] >= 5000, "applying waits for the watchers"


def test_quorum_read_sees_every_write_acknowledged_before_it():
    cluster = FakeCluster(3).start()
    cluster.result(put(cluster.leader, "/a", "1"))
    for one in cluster.all():
        index = cluster.result(one.node.read_index())
        assert index <= one.node.applied_index
        assert value_of(one, "/a") == "1"


def test_many_reads_are_served_over_several_reactor_iterations():
    cluster = FakeCluster(1).start()
    responded = []

    def result(index):
        responded.append(index)
        cluster.clock.rightNow += QUANTUM_SECONDS / 2

    for _ in range(20):
        cluster[1].node.read_index().addCallback(result)
    while len(responded) < 20:
        before = len(responded)
        cluster.step()
        assert len(responded) <= before + 2


def test_read_index_request_is_retried_if_its_response_is_lost():
    cluster = FakeCluster(3).start()
    lost = []

    def lose_first(message) -> bool:
        if isinstance(message, ReadIndexResponse) and not lost:
            lost.append(message)
            return True
        return False

    cluster.network.lost = lose_first
    assert isinstance(cluster.result(cluster.followers[0].node.read_index()), int)
    assert lost


def test_data_survives_a_restart_of_all_members():
    cluster = FakeCluster(3).start()
    cluster.result(put(cluster.leader, "/a", "1"))
    term = cluster.leader.node.status().raft.term
    for one in cluster.all():
        one.stop()
    cluster.run(1.0)
    cluster.start()
    assert all(value_of(one, "/a") == "1" for one in cluster.all())
    assert cluster.leader.node.status().raft.term > term


def test_write_without_quorum_times_out_with_an_unknown_outcome():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    for one in cluster.followers:
        one.stop()
    started_at = cluster.clock.seconds()
    error = cluster.result(put(leader, "/a", "1"))
    assert isinstance(error, Unavailable)
    assert error.may_take_effect
    assert error.reason is UnavailableReason.TIMED_OUT
    assert 6.9 < cluster.clock.seconds() - started_at < 7.3


def test_write_without_a_leader_times_out_with_no_effect():
    cluster = FakeCluster(3).start()
    follower, *others = cluster.followers
    cluster.leader.stop()
    others[0].stop()
    cluster.run(5.0)
    assert follower.node.status().leader == 0
    error = cluster.result(put(follower, "/a", "1"))
    assert error.reason is UnavailableReason.TIMED_OUT
    assert not error.may_take_effect


def test_write_queued_without_a_leader_is_applied_after_the_election():
    cluster = FakeCluster(3).start()
    follower, other = cluster.followers
    cluster.leader.stop()
    other.stop()
    cluster.run(3.0)
    result = put(follower, "/a", "1")
    cluster.run(1.0)
    assert not result.called
    other.start()
    assert isinstance(cluster.result(result), AppliedResult)


def test_request_timeout_during_a_failover_is_reported_as_a_leader_failure():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    leader = cluster.leader
    cluster.network.lost = lambda message: isinstance(message, Propose)
    result = put(follower, "/a", "1")
    leader.stop()
    error = cluster.result(result)
    assert error.reason is UnavailableReason.LEADER_FAILURE


def test_request_timeout_while_disconnected_is_reported_as_a_lost_connection():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    cluster.run(3.0)
    pair = (follower.member_id, cluster.leader.member_id)
    cluster.network.cut.add(pair)
    error = cluster.result(put(follower, "/a", "1"))
    assert error.reason in (
        UnavailableReason.CONNECTION_LOST,
        UnavailableReason.LEADER_FAILURE,
    )


def test_request_timeout_with_a_healthy_leader_is_reported_as_a_plain_timeout():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    cluster.run(3.0)
    cluster.network.lost = lambda message: isinstance(message, Propose)
    error = cluster.result(put(follower, "/a", "1"))
    assert error.reason is UnavailableReason.TIMED_OUT


def test_a_read_without_quorum_times_out():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    for one in cluster.followers:
        one.stop()
    error = cluster.result(leader.node.read_index())
    assert isinstance(error, Unavailable)
    assert not error.may_take_effect


def test_forwarded_write_is_never_proposed_twice():
    """A message that is delivered twice does not execute a request twice."""
    cluster = FakeCluster(3).start()
    follower, leader = cluster.followers[0], cluster.leader
    kept = []

    def keep(message) -> bool:
        if isinstance(message, Propose):
            kept.append(message)
        return False

    cluster.network.lost = keep
    cluster.result(
        follower.node.propose(
            "v2", encode_command(Command(Op.CREATE_IN_ORDER, "/queue", "job"))
        )
    )
    leader.node.peer_events.message_received(kept[0])
    cluster.run(1.0)
    queue = leader.v2.get("/queue", recursive=False, sorted=True).node.nodes
    assert len(list(queue)) == 1


def test_forwarded_membership_change_is_deduplicated():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    change = add_request_id_to_change(
        ConfigChange(ConfigChangeKind.REMOVE, 99), NO_REQUEST._replace(sequence=5)
    )
    message = Propose(
        leader.member_id, 2, 0, ((EntryKind.CHANGE, encode_config_change(change)),)
    )
    before = leader.node.status().raft.last_index
    leader.node.peer_events.message_received(message)
    leader.node.peer_events.message_received(message)
    cluster.run(1.0)
    assert leader.node.status().raft.last_index == before + 2  # With its barrier.


def test_cache_of_request_ids_for_deduplicating_forwarded_proposals_is_bounded():
    cluster = FakeCluster(3, forwarded_ids_max=3).start()
    for n in range(10):
        cluster.result(put(cluster.followers[0], f"/k{n}", "v"))
    assert len(cluster.leader.node._forwarding.leader) <= 3


def test_oversized_request_is_rejected_immediately():
    cluster = FakeCluster(1, request_bytes_max=500).start()
    error = cluster.result(put(cluster[1], "/a", "x" * 1000))
    assert isinstance(error, RequestError)


def test_waiting_reads_do_not_keep_a_leader_from_confirming_its_leadership():
    """Reads pile up while apply lags, and lease renewals must not fail with them."""
    cluster = FakeCluster(1, proposals_pending_max=2).start()
    node = cluster[1].node
    reads = [node.read_index() for _ in range(3)]
    confirmed = node.confirm_leadership()
    assert cluster.result(reads[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    assert cluster.result(confirmed) == node.commit_index


def test_request_is_rejected_immediately_when_too_many_are_pending():
    cluster = FakeCluster(1, proposals_pending_max=2).start()
    pending = [put(cluster[1], "/a", "1") for _ in range(3)]
    assert cluster.result(pending[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    reads = [cluster[1].node.read_index() for _ in range(3)]
    assert cluster.result(reads[2]).reason is UnavailableReason.TOO_MANY_REQUESTS
    assert isinstance(cluster.result(pending[0]), AppliedResult)
    change = ConfigChange(ConfigChangeKind.REMOVE, 9)
    put(cluster[1], "/a", "1")
    put(cluster[1], "/a", "1")
    error = cluster.result(cluster[1].node.config_changes.propose(change))
    assert error.reason is UnavailableReason.TOO_MANY_REQUESTS


def test_writes_that_wait_for_a_leader_are_bounded_in_bytes():
    cluster = FakeCluster(3, outbox_bytes_max=1000).start()
    follower, other = cluster.followers
    cluster.leader.stop()
    other.stop()
    cluster.run(5.0)
    first = put(follower, "/a", "x" * 600)
    error = cluster.result(put(follower, "/a", "x" * 600))
    assert error.reason is UnavailableReason.TOO_MANY_REQUESTS
    assert not error.may_take_effect
    other.start()
    assert isinstance(cluster.result(first), AppliedResult)


def test_failed_wal_write_stops_the_member_and_acknowledges_nothing():
    cluster = FakeCluster(1).start()
    one = cluster[1]
    one.disk.broken = StorageError("fdatasync failed")
    error = cluster.result(put(one, "/a", "1"))
    assert isinstance(error, Unavailable)
    assert error.may_take_effect
    assert one.fatal == [one.disk.broken]
    for send_request in (one.node.propose("v2", b""), one.node.read_index()):
        assert cluster.result(send_request).reason is UnavailableReason.STOPPED
    change = ConfigChange(ConfigChangeKind.REMOVE, 9)
    assert cluster.result(one.node.config_changes.propose(change)).reason is (
        UnavailableReason.STOPPED
    )


def test_stop_waits_for_the_wal_write_in_flight():
    cluster = FakeCluster(1).start()
    one = cluster[1]
    waiting = put(one, "/a", "1")
    cluster.run(SYNC_SECONDS / 2)
    assert one.node.driver.wal_write_seconds
    saves = one.disk.saves
    stopped = [one.node.stop(), one.node.stop()]
    assert isinstance(cluster.result(waiting), Unavailable)
    assert one.disk.saves == saves
    for item in stopped:
        cluster.result(item)
    assert one.disk.saves == saves + 1


def test_exception_in_raft_core_is_fatal(logged_failures):
    """A member never keeps running with partly updated Raft state."""
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]

    def boom(_message) -> None:
        raise InvariantViolated("planted")

    replace_method(follower.node._raft, "step", boom)
    cluster.run(1.0)
    assert len(follower.fatal) == 1, "reported once"
    assert isinstance(follower.fatal[0], InvariantViolated)
    assert (
        cluster.result(follower.node.read_index()).reason is UnavailableReason.STOPPED
    )
    logged_failures.clear()


@pytest.mark.source_only("patches compiled code")
def test_exception_in_a_state_machine_is_fatal(logged_failures):
    cluster = FakeCluster(1).start()

    def boom(**_) -> None:
        raise ZeroDivisionError

    cluster[1].v2.apply = boom
    cluster.result(put(cluster[1], "/a", "1"))
    assert isinstance(cluster[1].fatal[0], ZeroDivisionError)
    logged_failures.clear()


@pytest.mark.source_only("patches compiled code")
def test_exception_while_notifying_watchers_is_not_fatal(logged_failures):
    cluster = FakeCluster(1).start()
    publish = cluster[1].v2.publish
    failures = [WatchersFailed(), WatchersFailed()]

    def fail_at_first(is_paused: bool) -> bool:
        if failures:
            raise failures.pop()
        return publish(is_paused)

    received = []
    cluster[1].v2.watch(
        "/a", recursive=False, stream=True, since=0, callback=received.append
    )
    cluster[1].v2.publish = fail_at_first
    cluster.result(put(cluster[1], "/a", "1"))
    cluster.run(0.1)
    assert len(received) == 1
    assert cluster[1].fatal == []
    assert len(logged_failures) == 2
    logged_failures.clear()


def test_low_disk_space_rejects_writes_but_serves_reads():
    cluster = FakeCluster(1).start()
    one = cluster[1]
    cluster.result(put(one, "/a", "1"))
    one.disk.free = 1000
    cluster.run(1.5)
    error = cluster.result(put(one, "/a", "2"))
    assert error.reason is UnavailableReason.NO_SPACE
    assert not error.may_take_effect
    assert one.node.status().out_of_space
    assert isinstance(cluster.result(one.node.read_index()), int)
    assert value_of(one, "/a") == "1"
    one.disk.free = 1 << 40
    cluster.run(1.5)
    assert isinstance(cluster.result(put(one, "/a", "3")), AppliedResult)


def test_leader_with_a_full_disk_steps_down_and_drops_forwarded_writes():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    leader.disk.free = 0
    cluster.run(3.0)
    assert cluster.leader is not leader
    assert isinstance(cluster.result(put(cluster.leader, "/a", "1")), AppliedResult)
    before = leader.node.status().raft.last_index
    request = EntryRequest("v2", RequestId(2, 77), 0, b"")
    proposal = ((EntryKind.NORMAL, encode_request(request)),)
    leader.node.peer_events.message_received(Propose(leader.member_id, 2, 0, proposal))
    cluster.run(1.0)
    assert leader.node.status().raft.last_index == before


def test_leader_with_a_stuck_disk_transfers_leadership():
    """
    Its heartbeats continue, so it would otherwise stay leader, and block membership
    changes.
    """
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    leader.disk.sync_seconds = 6.0
    result = put(leader, "/a", "1")
    cluster.run(6.5)
    assert cluster.leader is leader
    assert isinstance(cluster.result(result), AppliedResult)
    leader.disk.sync_seconds = 10_000.0
    result = put(leader, "/a", "2")
    cluster.run(9.5)
    assert cluster.leader is not leader
    for one in cluster.followers:
        if one is not leader:
            assert isinstance(cluster.result(put(one, "/a", "3")), AppliedResult)
    assert isinstance(cluster.result(result), AppliedResult)


def test_single_member_stays_leader_with_a_stuck_disk():
    cluster = FakeCluster(1).start()
    cluster[1].disk.sync_seconds = 20.0
    result = put(cluster[1], "/a", "1")
    assert cluster.result(result, 10.0).may_take_effect
    cluster.run(20.0)
    assert cluster[1].node.is_leader
    assert isinstance(cluster.result(cluster[1].node.read_index()), int)


def test_snapshot_is_postponed_until_there_is_disk_space():
    cluster = FakeCluster(1, snapshot_count=50, disk_reserve_bytes=1000).start()
    one = cluster[1]
    for n in range(100):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run(1.0)
    first, content = one.disk.snapshot
    one.disk.free = 1000 + len(content) - 1
    cluster.run(1.5)
    for n in range(100):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run(1.0)
    assert one.disk.snapshot[0] == first
    one.disk.free = 1 << 40
    cluster.run(1.5)
    cluster.result(put(one, "/a", "1"))
    cluster.run(1.0)
    assert one.disk.snapshot[0].index > first.index


def test_snapshots_are_still_taken_when_free_disk_space_is_below_the_reserve():
    """Otherwise, the WAL of the requests that are still allowed would fill the disk."""
    cluster = FakeCluster(1, snapshot_count=20, disk_reserve_bytes=100_000).start()
    one = cluster[1]
    one.disk.free, one.disk.applied_wal_bytes = 99_999, 10_000
    cluster.run(1.5)
    for _ in range(25):
        deletion = encode_command(Command(Op.DELETE, "/a"))
        cluster.result(one.node.propose("v2", deletion))
    cluster.run(1.0)
    assert one.disk.snapshot is not None


def test_snapshot_is_abandoned_when_the_disk_fills_up():
    cluster = FakeCluster(1, snapshot_count=50).start()
    one = cluster[1]
    one.disk.write_seconds = 2.0
    for n in range(60):
        put(one, f"/k{n}", str(n))
    cluster.run_until(lambda: one.node.snapshots._running is not None)
    one.disk.free = 0
    cluster.run(3.0)
    assert one.disk.snapshot is None
    assert one.node.snapshots.is_waiting_for_space
    assert one.fatal == []


def test_unfinished_snapshot_does_not_replace_a_newer_one_from_the_leader():
    cluster = FakeCluster(3, snapshot_count=10, catchup_entries=1).start()
    leader, follower = cluster.leader, cluster.followers[0]
    follower.disk.write_seconds = 2.0
    while follower.node.snapshots._running is None:
        cluster.result(put(leader, "/key", "old"))
    follower.disk.write_seconds = 0.0
    cluster.network.cut.add((leader.member_id, follower.member_id))
    for _ in range(30):
        cluster.result(put(leader, "/key", "new"))
    cluster.network.cut.clear()
    cluster.run_until(lambda: value_or_none(follower, "/key") == "new")
    installed, snapshots = follower.disk.snapshot, follower.node.snapshots
    assert snapshots._running is not None
    cluster.run_until(lambda: snapshots._running is None)
    assert follower.disk.snapshot == installed
    assert snapshots.newest == installed[0]


def test_later_snapshot_also_waits_until_the_wal_has_its_entries():
    cluster = FakeCluster(3, snapshot_count=10).start()
    leader, follower = cluster.leader, cluster.followers[0]
    while follower.disk.snapshot is None:
        cluster.result(put(leader, "/key", "old"))
    follower.disk.sync_seconds = 5.0
    for _ in range(15):
        cluster.result(put(leader, "/key", "new"))
    cluster.run(1.0)
    assert value_of(follower, "/key") == "new"
    assert follower.node.snapshots.newest.index <= follower.node.driver.raft.log.stable


@pytest.mark.slow
def test_snapshot_that_ran_out_of_space_is_retried_with_backoff(log_lines):
    """The free space does not reflect a quota, so only a write can detect one."""
    cluster = FakeCluster(1, snapshot_count=50).start()
    one = cluster[1]
    one.disk.quota = True
    for n in range(60):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run(70.0)
    assert one.disk.writers == 7, "after 0, 1, 3, 7, 15, 31 and 63 seconds"
    cluster.run(180.0)
    assert one.disk.writers == 10, "and then once a minute"
    assert len([line for line in log_lines if "postponing a snapshot" in line]) == 1
    one.disk.quota = False
    cluster.run(61.0)
    assert one.disk.snapshot is not None
    assert not one.node.snapshots.is_waiting_for_space
    one.disk.quota = True
    for n in range(60):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run_until(lambda: one.node.snapshots.is_waiting_for_space)
    one.disk.quota = False
    cluster.run(2.0)
    assert not one.node.snapshots.is_waiting_for_space, "a success resets the delay"


def test_restarted_member_knows_the_size_of_its_newest_snapshot():
    cluster = FakeCluster(1, snapshot_count=50).start()
    one = cluster[1]
    for n in range(100):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run(1.0)
    one.stop()
    cluster.start()
    assert one.node.snapshots.newest_bytes == len(one.disk.snapshot[1])


def test_restarted_single_member_is_ready_within_a_tick():
    cluster = FakeCluster(1, snapshot_count=50).start()
    one = cluster[1]
    for n in range(100):
        cluster.result(put(one, f"/k{n}", str(n)))
    cluster.run(1.0)
    one.stop()
    stopped = cluster.clock.seconds()
    cluster.start()
    assert cluster.clock.seconds() - stopped < one.node._settings.tick_seconds


def test_forwarded_proposal_without_a_request_id_is_a_peer_error():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 9))
    cut = encode_request(EntryRequest("v2", RequestId(9, 1), 0, b""))[:-1]
    for proposal in (
        (EntryKind.NORMAL, b""),
        (EntryKind.NORMAL, cut),
        (EntryKind.CHANGE, change),
    ):
        with pytest.raises(PeerError):
            leader.node.peer_events.message_received(
                Propose(leader.member_id, 2, 0, (proposal,))
            )
    assert leader.fatal == []


@pytest.mark.source_only("patches a constant")
def test_write_that_is_committed_but_not_applied_is_not_proposed_again(monkeypatch):
    """It arrives in one batch with an earlier write and an entry of a later term."""
    cluster = FakeCluster(3).start()
    leader, (origin, successor) = cluster.leader, cluster.followers
    cluster.run(1.0)
    cluster.network.lost = lambda message: message.to == origin.member_id
    cluster.result(put(leader, "/earlier", "1"))
    write = put(origin, "/a", "1")
    cluster.run_until(lambda: value_or_none(successor, "/a") == "1")
    index = successor.v2.index
    cluster.result(leader.node.leadership.transfer(successor.member_id))
    cluster.run(0.05)
    monkeypatch.setattr(driver, "APPLY_SECONDS", 0)  # One entry per iteration.
    cluster.network.lost = lambda _: False
    assert isinstance(cluster.result(write), AppliedResult)
    cluster.run(1.0)
    assert successor.v2.index == index


def test_write_that_is_resent_during_a_leadership_transfer_is_applied_once():
    cluster = FakeCluster(3).start()
    leader, (origin, target) = cluster.leader, cluster.followers
    cluster.run(1.0)
    cluster.network.cut.add((leader.member_id, target.member_id))
    transfer = leader.node.leadership.transfer(target.member_id)
    cluster.run_until(lambda: leader.node.driver.raft.is_transferring_leadership)
    body = encode_command(Command(Op.SET, "/a", "1"))
    request = EntryRequest("v2", RequestId(origin.member_id, 1), 0, body)
    proposals = ((EntryKind.NORMAL, encode_request(request)),)
    index = leader.v2.index
    for is_resent in (False, True):
        leader.node.peer_events.message_received(
            Propose(
                leader.member_id,
                origin.member_id,
                leader.node.term,
                proposals,
                is_resent,
            )
        )
    cluster.result(transfer)
    cluster.run(1.0)
    assert leader.v2.index == index + 1


def test_snapshot_received_from_a_leader_of_an_earlier_term_is_deleted():
    cluster = FakeCluster(3).start()
    one, leader = cluster.followers[0], cluster.leader.member_id
    meta = SnapshotMeta(999, 1, one.node.driver.raft.configuration)
    one.disk.received[meta.index] = (meta, b"")
    one.node.peer_events.message_received(
        InstallSnapshot(one.member_id, leader, 0, meta)
    )
    assert one.disk.received == {}


def test_snapshot_compacts_the_raft_log_and_the_wal():
    cluster = FakeCluster(1, snapshot_count=50, catchup_entries=10).start()
    one = cluster[1]
    for n in range(200):
        cluster.result(put(one, f"/k{n % 7}", str(n)))
    cluster.run(1.0)
    assert one.disk.snapshot is not None
    assert one.disk.snapshot[0].index > 150
    assert one.disk.compacted, "the WAL before the previous snapshot is released"
    assert one.disk.compacted[-1] < one.disk.snapshot[0].index
    assert one.node.status().raft.first_index > 100
    digest = state_of(one.v2)
    one.stop()
    cluster.start()
    assert value_of(one, "/k0") == "196"
    assert digest != state_of(one.v2), "republishing consumes one index"


@pytest.mark.parametrize(("count", "kept"), [(1, 0), (3, 10)])
def test_entries_before_a_snapshot_stay_in_memory_so_that_followers_can_catch_up(
    count, kept
):
    cluster = FakeCluster(count, snapshot_count=50, catchup_entries=10).start()
    for n in range(100):
        cluster.result(put(cluster.leader, f"/k{n}", "v"))
    cluster.run(1.0)
    first = cluster.leader.node.status().raft.first_index
    assert cluster.leader.disk.snapshot[0].index - first + 1 == kept


def log_bytes_in_memory(one: FakeMember) -> int:
    """Return the size of the entries in a member's in-memory Raft log."""
    log = one.node._raft.log
    return log.bytes_between(log.offset, log.last)


def test_large_entries_trigger_a_snapshot_and_log_compaction():
    cluster = FakeCluster(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one = cluster[1]
    for n in range(200):
        cluster.result(put(one, f"/{n % 2}", "x" * 400 * (n % 2)))
    assert one.disk.writers == 0
    for _ in range(20):
        cluster.result(put(one, "/k", "x" * 40_000))
        assert log_bytes_in_memory(one) < 1_000_000
    cluster.run(1.0)
    assert one.disk.writers > 1
    last, first = one.node.applied_index, one.node.status().raft.first_index
    assert last - first < 20, "large entries are compacted early"


@pytest.mark.source_only("patches compiled code")
def test_long_raft_log_is_freed_over_several_reactor_iterations(monkeypatch):
    monkeypatch.setattr(log_compaction, "COMPACTED_BYTES_MAX", 25_000)
    cluster = FakeCluster(1, snapshot_log_bytes=100_000).start()
    one = cluster[1]
    firsts = []
    one.node.before_log_compaction(
        lambda: firsts.append(one.node.status().raft.first_index)
    )
    while not one.disk.writers:
        cluster.result(put(one, "/k", "x" * 10_000))
    cluster.run(1.0)  # Compaction must continue without requests.
    assert firsts[0] == 1, "the callback precedes the compaction"
    assert one.node.status().raft.first_index == one.disk.snapshot[0].index + 1
    assert [later - first for first, later in pairwise(firsts[1:])] == [2, 2, 2]


def overwrite_large_store(cluster: FakeCluster, keys: int = 40) -> None:
    """Write ``keys`` of the 40 values of a store that holds about 800 kB."""
    for n in range(keys):
        cluster.result(put(cluster.leader, f"/{n % 40}", "x" * 20_000))


def write_until_next_snapshot(cluster: FakeCluster) -> None:
    before = cluster.leader.node.snapshots.newest
    while cluster.leader.node.snapshots.newest == before:
        overwrite_large_store(cluster, 1)


@pytest.fixture
def large_cluster():
    cluster = FakeCluster(3, snapshot_log_bytes=100_000, catchup_entries=1).start()
    overwrite_large_store(cluster)
    write_until_next_snapshot(cluster)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("small_writes", [0, 6000])
def test_follower_needs_one_snapshot_although_the_leader_takes_another(
    large_cluster, small_writes
):
    cluster, leader, follower = (
        large_cluster,
        large_cluster.leader,
        large_cluster.followers[0],
    )
    follower.stop()
    cluster.run(3.0)
    write_until_next_snapshot(cluster)
    write_until_next_snapshot(cluster)
    sent = []
    cluster.network.lost = lambda m: (
        isinstance(m, InstallSnapshot) and not sent.append(m)
    )
    follower.start()
    cluster.run_until(lambda: bool(sent))
    follower.disk.received[sent[0].meta.index] = leader.disk.snapshot
    for _ in range(small_writes):
        put(leader, "/0/below-a-key", "x")
    write_until_next_snapshot(cluster)  # The transfer takes this long.
    cluster.run(1.0)
    leader.node.peer_events.snapshot_sent(follower.member_id, ok=True)
    follower.node.peer_events.message_received(sent[0])
    cluster.run(2.0)
    assert len(sent) == 1
    assert follower.node.applied_index == leader.node.applied_index
    assert log_bytes_in_memory(leader) < 100_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "size", "needs_snapshot"),
    [(0, 0, False), (2500, 1, True), (1, 3_000_000, True)],
)
def test_lagging_follower_gets_entries_from_the_wal_unless_a_snapshot_is_cheaper(
    large_cluster, count, size, needs_snapshot
):
    cluster, leader, follower = (
        large_cluster,
        large_cluster.leader,
        large_cluster.followers[0],
    )
    follower.stop()
    before, needed = leader.node.snapshots.newest, leader.node.applied_index + 1
    cluster.result(put(leader, "/small", "v"))
    for _ in range(count):
        # These writes fail, so they grow the log but not the store.
        put(leader, "/0/below-a-key", "x" * size)
    cluster.run(1.0)
    if leader.node.snapshots.newest == before:
        write_until_next_snapshot(cluster)
    assert max(leader.disk.compacted) < needed < leader.node.status().raft.first_index
    sent = set()
    cluster.network.lost = lambda message: sent.add(type(message))
    follower.start()
    cluster.run_until(lambda: follower.node.applied_index == leader.node.applied_index)
    assert (InstallSnapshot in sent) is needs_snapshot
    assert state_of(follower.v2) == state_of(leader.v2)


@pytest.mark.source_only("patches compiled code")
def test_large_store_takes_no_snapshot_until_its_log_is_replayed(monkeypatch):
    cluster = FakeCluster(1, snapshot_log_bytes=100_000).start()
    one = cluster[1]
    overwrite_large_store(cluster)
    one.disk.quota = True  # Snapshots fail, so the log grows.
    overwrite_large_store(cluster, 120)
    one.stop()
    cluster.run(1.0)
    one.disk.quota = False
    made, commit = one.disk.writers, one.disk.hard_state.commit
    monkeypatch.setattr(driver, "APPLY_SECONDS", 0)  # One entry per iteration.
    one.start()
    cluster.run(3.0)
    assert one.disk.writers == made + 1
    assert one.disk.snapshot[0].index >= commit


def test_snapshots_become_less_frequent_as_the_store_grows():
    cluster = FakeCluster(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one, keys = cluster[1], sized(400, small=100)
    for n in range(keys):
        cluster.result(put(one, f"/{n}", "x" * 10_000))
    made = one.disk.writers
    assert made < 7, "one snapshot each time the store has doubled"
    assert log_bytes_in_memory(one) < len(one.disk.snapshot[1])
    for n in range(keys * 5 // 2):
        cluster.result(put(one, f"/{n % keys}", "y" * 10_000))
    assert 1 <= one.disk.writers - made <= 3


@pytest.mark.parametrize("snapshot_count", [1, 10][:: sized(1, small=2)])
def test_low_snapshot_count_does_not_make_a_large_store_take_snapshots_constantly(
    snapshot_count,
):
    cluster = FakeCluster(1, snapshot_count=snapshot_count).start()
    one = cluster[1]
    for number in range(30):
        cluster.result(put(one, f"/{number}", "x" * 100_000))
    cluster.run(1.0)
    made = one.disk.writers
    for _ in range(200):
        cluster.result(put(one, "/small", "x"))
    assert one.disk.writers == made
    for number in range(30):
        cluster.result(put(one, f"/{number}", "y" * 100_000))
    assert 1 <= one.disk.writers - made <= 5


def test_idle_member_takes_a_snapshot_before_the_log_size_threshold_is_reached():
    """A few small writes count as idle, but the gaps between large writes do not."""
    cluster = FakeCluster(1, snapshot_log_bytes=8_000_000).start()
    one = cluster[1]
    for n in range(7):
        cluster.result(put(one, f"/{n}", "x" * 1_100_000))
        cluster.run(IDLE_SECONDS - 1)
    assert one.disk.writers == 0
    for _ in range(3):
        cluster.result(put(one, "/k", "x"))
        cluster.run(1.0)
    assert one.disk.writers == 1
    for n in range(2):
        cluster.result(put(one, f"/{n}", "y" * 900_000))
    cluster.run(2 * IDLE_SECONDS)
    assert one.disk.writers == 1, "a snapshot at a quarter of the usual threshold"


@pytest.mark.slow
def test_leader_is_not_idle_while_it_sends_a_snapshot():
    cluster = FakeCluster(3, snapshot_log_bytes=100_000, catchup_entries=0).start()
    leader, follower = cluster.leader, cluster.followers[0]
    follower.stop()
    overwrite_large_store(cluster)
    write_until_next_snapshot(cluster)
    overwrite_large_store(cluster, 20)
    made = leader.disk.writers
    cluster.network.lost = lambda message: isinstance(message, InstallSnapshot)
    follower.start()
    cluster.run(2 * IDLE_SECONDS)
    assert leader.disk.writers == made
    cluster.network.lost = lambda _: False
    leader.node.peer_events.snapshot_sent(follower.member_id, ok=False)
    cluster.run(2 * IDLE_SECONDS)
    assert leader.disk.writers == made + 1


def test_snapshot_writing_keeps_pace_with_a_rapidly_growing_raft_log():
    cluster = FakeCluster(1, snapshot_log_bytes=100_000, catchup_bytes=25_000).start()
    one = cluster[1]
    for n in range(200):
        cluster.result(put(one, f"/{n}", "x" * 10_000))
    cluster.run(1.0)
    # Each reactor iteration then writes one snapshot batch.
    one.disk.write_seconds = one.disk.sync_seconds = 0.1
    made = one.disk.writers
    while one.disk.writers == made:
        cluster.result(put(one, "/k", "x" * 300_000))
    before, first = log_bytes_in_memory(one), one.disk.snapshot[0]
    while one.disk.snapshot[0] == first:
        cluster.result(put(one, "/k", "x" * 300_000))
    assert log_bytes_in_memory(one) - before < len(one.disk.snapshot[1]) + 600_000


@pytest.mark.parametrize(
    ("chunk_seconds", "chunks_per_write"), [(0.0, 8), (0.6 * SHORT_BATCH_SECONDS, 2)]
)
def test_quickly_encoded_snapshot_chunks_are_batched_into_one_write(
    chunk_seconds, chunks_per_write
):
    cluster = FakeCluster(1, snapshot_write_bytes=8_000).start()
    snapshots = cluster[1].node.snapshots

    def chunks():
        while True:
            cluster.clock.rightNow += chunk_seconds
            yield bytes(1_000)

    assert len(snapshots._encode_next_batch(chunks(), 0)) == chunks_per_write * 1_000


def test_snapshot_that_pins_compacted_history_is_written_in_larger_batches():
    snapshots = FakeCluster(1, snapshot_write_bytes=1_000).start()[1].node.snapshots
    snapshots._applier = SimpleNamespace(has_compacted_history=lambda: True)
    assert len(snapshots._encode_next_batch(iter([bytes(1_000)] * 99), 0)) == 16_000


def test_leader_sends_entries_before_writing_them_to_its_wal():
    cluster = FakeCluster(3).start()
    cluster.run(1.0)
    leader, order = cluster.leader, []
    send, save_for = leader.link.send, leader.disk.save_with_callback
    leader.link.send = lambda messages: order.append("queued") or send(messages)
    leader.link.flush = lambda: order.append("sent")
    leader.disk.save_with_callback = lambda *what: (
        order.append("saved") or save_for(*what)
    )
    cluster.result(put(leader, "/k", "v"))
    assert order[order.index("sent") - 1 :][:3] == ["queued", "sent", "saved"]


def test_follower_that_is_far_behind_catches_up_from_a_snapshot():
    cluster = FakeCluster(3, snapshot_count=20, catchup_entries=5).start()
    follower = cluster.followers[0]
    follower.stop()
    for n in range(100):
        cluster.result(put(cluster.leader, f"/k{n}", "v"))
    cluster.run(1.0)
    follower.start()
    cluster.run_until(lambda: value_or_none(follower, "/k99") == "v")
    cluster.run(2.0)
    assert state_of(follower.v2) == state_of(cluster.leader.v2)
    assert follower.node.status().raft.configuration.voters == {1, 2, 3}


def test_log_in_memory_is_bounded_without_a_snapshot():
    cluster = FakeCluster(3, memory_log_bytes=20_000).start()
    for n in range(100):
        cluster.result(put(cluster.leader, f"/k{n}", "v" * 1000))
    cluster.run(1.0)
    for member in (cluster.leader, *cluster.followers):
        assert member.node.snapshots.newest is None
        assert 10_000 < log_bytes_in_memory(member) <= 20_000
    follower = cluster.followers[0]
    follower.stop()
    follower.start()
    cluster.run_until(lambda: value_or_none(follower, "/k99"))
    assert state_of(follower.v2) == state_of(cluster.leader.v2)


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_leader_takes_a_snapshot_for_a_follower_only_if_its_wal_is_corrupt(
    is_corrupt, log_lines
):
    cluster = FakeCluster(3, memory_log_bytes=5000).start()
    cluster.leader.disk.is_wal_corrupt = is_corrupt
    follower = cluster.followers[0]
    follower.stop()
    cluster.run(3.0)
    for n in range(50):
        cluster.result(put(cluster.leader, f"/k{n}", "v" * 1000))
    assert cluster.leader.node.snapshots.newest is None
    follower.start()
    cluster.run_until(lambda: value_or_none(follower, "/k49"))
    assert cluster.leader.disk.writers == is_corrupt
    assert sum("cannot read the WAL" in line for line in log_lines) == is_corrupt
    assert state_of(follower.v2) == state_of(cluster.leader.v2)


def test_every_member_records_its_fsynced_wal_position_shortly_after_a_write():
    cluster = FakeCluster(3).start()
    put(cluster.leader, "/k", "v")
    cluster.run(0.5)
    for member in (cluster.leader, *cluster.followers):
        assert member.disk.sealed_saves == member.disk.saves > 0


def test_node_exposes_proposal_read_and_snapshot_metrics():
    cluster = FakeCluster(3, snapshot_count=20, catchup_entries=5)
    before = cluster[1].start().node
    assert before.disk_space.free_bytes is None
    assert before.snapshots.newest is None
    cluster = FakeCluster(3, snapshot_count=20, catchup_entries=5).start()
    leader, follower = cluster.leader, cluster.followers[0]
    node = leader.node
    assert node.timeout_reasons.leaders_seen == 1
    assert node.disk_space.free_bytes == leader.disk.free
    cluster.run(1.0)
    waiting = put(leader, "/k", "v")
    leader.node.read_index()
    assert len(node.proposals) == 1
    assert node.proposals.queue_size[0] == 1
    assert node.proposals.queue_size[1] > len("/kv")
    assert len(node.reads) == 1
    assert node.driver.wal_write_seconds == 0
    cluster.run(SYNC_SECONDS / 2)
    assert node.proposals.queue_size == (0, 0)
    assert 0 < node.driver.wal_write_seconds < SYNC_SECONDS
    cluster.result(waiting)
    assert len(node.reads) == len(node.proposals) == 0
    follower.stop()
    for n in range(100):
        cluster.result(put(leader, f"/k{n}", "v"))
    cluster.run(1.0)
    made = node.snapshots
    assert made.newest.index == leader.disk.snapshot[0].index
    assert made.newest_bytes == len(leader.disk.snapshot[1])
    assert made.newest_since < cluster.clock.seconds()
    assert sum(made.save_seconds.counts) > 1
    follower.start()
    taken = follower.node
    open_snapshot, slow = follower.disk.open_snapshot, Deferred()
    follower.disk.open_snapshot = lambda: slow
    cluster.run_until(lambda: taken.driver.is_restoring_snapshot)
    open_snapshot().chainDeferred(slow)
    cluster.run_until(lambda: not taken.driver.is_restoring_snapshot)
    assert taken.snapshots.newest.index == made.newest.index
    assert taken.snapshots.newest_since is not None
    assert sum(taken.snapshots.save_seconds.counts) == 0
    leader.stop()
    leader.start()
    cluster.run(0.05)
    assert leader.node.snapshots.newest_since is None


def follower_restoring_snapshot() -> tuple[FakeCluster, FakeMember]:
    """Return a cluster, and a follower that has just started to restore a snapshot."""
    cluster = FakeCluster(3, snapshot_count=20, catchup_entries=5).start()
    leader, follower = cluster.leader, cluster.followers[0]
    follower.stop()
    for n in range(1_000):
        put(leader, f"/k{n}", "v")
    cluster.result(put(leader, "/last", "v"))
    cluster.run(1.0)
    follower.start()
    while not follower.node.driver.is_restoring_snapshot:
        cluster.step()
    return cluster, follower


def test_snapshot_restore_yields_to_the_reactor():
    cluster, follower = follower_restoring_snapshot()
    iterations = 0
    while follower.node.driver.is_restoring_snapshot:
        assert value_or_none(follower, "/last") is None
        iterations += 1
        cluster.step()
    assert iterations > 4
    assert value_or_none(follower, "/last") == "v"
    cluster.run(2.0)
    assert state_of(follower.v2) == state_of(cluster.leader.v2)


def restart_from_a_snapshot(monkeypatch, values):
    """
    Restart a member that reads its snapshot in chunks of 10 kB.

    :returns: the member, and for each time that it opened its snapshot, the unread size
        at each step of decoding.
    """
    monkeypatch.setattr(driver, "RESTORE_CHUNK_BYTES", 10_000)
    monkeypatch.setattr(v2_snapshot, "_NODES_MAX", 4)
    cluster = FakeCluster(1, snapshot_log_bytes=1).start()
    one = cluster[1]
    for number, value in enumerate(values):
        cluster.result(put(one, f"/{number}", value))
    cluster.run(2 * IDLE_SECONDS)
    one.stop()
    cluster.run(1.0)
    meta, content = one.disk.snapshot
    readers, unread = [], []

    def open_snapshot():
        readers.append(MemoryReader(one.disk, meta, content))
        unread.append([])
        return one.disk.later(readers[-1])

    def pause(*arguments):
        unread[-1].append(len(readers[-1].left))
        return deferLater(*arguments)

    one.disk.open_snapshot = open_snapshot
    monkeypatch.setattr(driver, "deferLater", pause)
    one.start()
    cluster.run(3.0)
    assert all(reader.closed for reader in readers)
    return one, unread


@pytest.mark.source_only("patches compiled code")
def test_snapshot_is_decoded_while_it_is_read(monkeypatch):
    values = [f"{number:5000}" for number in range(200)]
    one, (unread,) = restart_from_a_snapshot(monkeypatch, values)
    assert unread[0] > 0.95 * len(one.disk.snapshot[1])
    assert [value_or_none(one, f"/{n}") for n in range(200)] == values


@pytest.mark.source_only("patches compiled code")
def test_snapshot_with_an_item_above_the_read_ahead_is_read_in_full(monkeypatch):
    one, (_, _, unread) = restart_from_a_snapshot(monkeypatch, ["x" * 500_000])
    assert not any(unread)
    assert value_or_none(one, "/0") == "x" * 500_000


@pytest.mark.source_only("patches compiled code")
def test_one_large_item_does_not_put_the_whole_snapshot_in_memory(monkeypatch):
    values = ["x" * 150_000] + [f"{number:5000}" for number in range(200)]
    one, (_, unread) = restart_from_a_snapshot(monkeypatch, values)
    assert unread[0] > 0.7 * len(one.disk.snapshot[1])
    assert [value_or_none(one, f"/{n}") for n in range(201)] == values


def test_stopping_a_member_aborts_its_snapshot_restore():
    cluster, follower = follower_restoring_snapshot()
    restored = follower.node.driver
    for _ in range(3):
        cluster.step()
    assert restored.is_restoring_snapshot
    cluster.result(follower.node.stop())
    assert value_or_none(follower, "/last") is None


def test_timed_out_proposals_and_reads_are_counted():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    for follower in cluster.followers:
        follower.stop()
    cluster.result(leader.node.read_index())
    assert (leader.node.proposals.expired, leader.node.reads.expired) == (0, 1)
    # The member no longer leads, so it never sends this write, nor checks for its loss.
    cluster.result(put(leader, "/k", "v"))
    assert (leader.node.proposals.expired, leader.node.reads.expired) == (1, 1)


def test_leader_expires_keys_on_all_members_through_the_log():
    cluster = FakeCluster(3).start()
    now = int((1_700_000_000 + cluster.clock.seconds()) * 1e9)
    command = Command(Op.SET, "/a", "1", expiration_ns=now + 2 * 10**9)
    cluster.result(cluster.leader.node.propose("v2", encode_command(command)))
    cluster.run(1.5)
    assert value_or_none(cluster.leader, "/a") == "1"
    cluster.run(1.5)
    assert all(value_or_none(one, "/a") is None for one in cluster.all())


def test_leadership_transfer_elects_the_target():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    target = leader.node.leadership.best_successor()
    assert target not in (0, leader.member_id)
    assert cluster.result(leader.node.leadership.transfer(target)) is True
    assert cluster.leader.member_id == target
    assert cluster.result(leader.node.leadership.transfer(target)) is False
    assert cluster.result(cluster.leader.node.leadership.transfer(99)) is False


def test_end_of_downgrades_is_logged_after_an_upgrade_but_not_at_bootstrap(log_lines):
    cluster = FakeCluster(1, founded_level=NEWEST - 1)
    (member,) = cluster.all()
    member.feature_level_max = NEWEST - 1
    cluster.start().run(1)
    assert not any("downgraded" in line for line in log_lines)
    member.stop()
    member.feature_level_max = NEWEST
    cluster.start().run(1)
    (line,) = [line for line in log_lines if "downgraded" in line]
    assert f"now at feature level {NEWEST};" in line


@pytest.mark.parametrize("level", [BOUND_PROPOSALS - 1, NEWEST])
def test_write_forwarded_during_a_leadership_transfer_is_applied_once(level):
    cluster = FakeCluster(3, founded_level=level)
    for one in cluster.all():
        one.feature_level_max = level
    cluster.start()
    leader, follower = cluster.leader, cluster.followers[0]
    target = next(o for o in cluster.followers if o is not follower)
    # A slow disk on the target prolongs the transfer.
    target.disk.sync_seconds = 0.3
    put(leader, "/first", "1")
    cluster.run(0.01)
    transferring = leader.node.leadership.transfer(target.member_id)
    command = Command(Op.CREATE_IN_ORDER, "/queue", "job")
    result = follower.node.propose("v2", encode_command(command))
    cluster.run(0.05)
    assert not transferring.called
    # The origin repeats a write that is bound to a term. The leader holds any other.
    is_bound = level >= BOUND_PROPOSALS
    assert bool(follower.node.proposals.retained) == is_bound
    assert leader.node.proposals.has_queued_proposals != is_bound
    change = encode_config_change(
        add_request_id_to_change(ConfigChange(ConfigChangeKind.REMOVE, 9), NO_REQUEST)
    )
    leader.node.peer_events.message_received(
        Propose(leader.member_id, 2, 0, ((EntryKind.CHANGE, change),))
    )
    assert cluster.result(transferring) is True
    leader.stop()
    assert isinstance(cluster.result(result, seconds=3.0), AppliedResult)
    cluster.run(1.0)
    queue = target.v2.get("/queue", recursive=False, sorted=True).node.nodes
    assert len(list(queue)) == 1


def test_leadership_transfer_to_a_stopped_member_fails():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    target = cluster.followers[0]
    target.stop()
    assert cluster.result(leader.node.leadership.transfer(target.member_id)) is False


def test_leader_change_callbacks_receive_the_new_leader():
    cluster = FakeCluster(3).start()
    follower = cluster.followers[0]
    seen = []
    follower.node.leadership.on_leader_changed(seen.append)
    cluster.leader.stop()
    cluster.run(5.0)
    assert 0 in seen
    assert seen[-1] == cluster.leader.member_id


def test_a_learner_joins_and_is_promoted_by_the_leader():
    # Promotion is automatic, and does not advance the etcd index.
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    record, change = learner_9()
    applied = cluster.result(cluster.followers[0].node.config_changes.propose(change))
    assert applied.value == record
    cluster.run(3.0)
    assert leader.node.status().raft.configuration.learners == {9}
    index = leader.v2.index
    newcomer = FakeMember(cluster, 9)
    cluster.network.members[9] = newcomer
    newcomer.start()
    cluster.run_until(
        lambda: leader.node.status().raft.configuration.voters == {1, 2, 3, 9}
    )
    cluster.run(1.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert newcomer.node.status().ready_to_serve
    assert leader.v2.index == index + 1, "only its own publish request"
    assert isinstance(cluster.result(put(newcomer, "/a", "1")), AppliedResult)


def test_learner_that_has_not_published_its_client_urls_is_not_promoted():
    # If it lost its disk now, it would be readmitted empty, without its votes and the
    # entries that it acknowledged.
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    _, change = learner_9()
    cluster.result(leader.node.config_changes.propose(change))
    cluster.network.lost = lambda message: (
        isinstance(message, Propose) and message.sender == 9
    )
    newcomer = FakeMember(cluster, 9)
    cluster.network.members[9] = newcomer
    newcomer.start()
    cluster.run(5.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert leader.node.status().raft.configuration.learners == {9}
    cluster.network.lost = lambda message: False
    cluster.run_until(
        lambda: leader.node.status().raft.configuration.voters == {1, 2, 3, 9}
    )
    assert leader.cluster.member(9).client_urls


def test_permanent_learner_becomes_a_voter_only_by_explicit_promotion():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    record, change = learner_9(stays_learner=True)
    assert cluster.result(leader.node.config_changes.propose(change)).value == record
    promotion = ConfigChange(ConfigChangeKind.ADD_VOTER, 9)
    # A learner that never started could still return with an empty disk and vote.
    rejection = cluster.result(leader.node.config_changes.propose(promotion))
    assert str(rejection) == ConfigChangeRejection.NOT_CAUGHT_UP.value
    newcomer = cluster.network.members[9] = FakeMember(cluster, 9).start()
    cluster.run_until(lambda: leader.cluster.member(9).client_urls)
    cluster.run(5.0)
    assert newcomer.node.applied_index == leader.node.applied_index
    assert leader.node.status().raft.configuration.learners == {9}
    assert isinstance(
        cluster.result(newcomer.node.config_changes.propose(promotion)), AppliedResult
    )
    assert leader.node.status().raft.configuration.voters == {1, 2, 3, 9}


def test_learner_serves_reads_and_writes():
    cluster = FakeCluster(3, promote_learners=False).start()
    _, change = learner_9()
    cluster.result(cluster.leader.node.config_changes.propose(change))
    newcomer = FakeMember(cluster, 9, promote_learners=False)
    cluster.network.members[9] = newcomer
    newcomer.start()
    cluster.run_until(lambda: newcomer.node.status().ready_to_serve)
    assert cluster.leader.node.status().raft.configuration.learners == {9}
    assert cluster.leader.cluster.member(9).name == "m9"
    assert isinstance(cluster.result(put(newcomer, "/a", "1")), AppliedResult)
    assert isinstance(cluster.result(newcomer.node.read_index()), int)
    assert value_of(newcomer, "/a") == "1"


@pytest.mark.source_only("fakes a compiled class")
def test_rejected_learner_promotion_is_retried():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    requested = []
    learner = attrs.evolve(learner_9()[0], learner=True, client_urls=("http://c:1",))
    context = SimpleNamespace(
        raft=SimpleNamespace(
            commit=1, promotable_learner=lambda among: min(among, default=0)
        ),
        cluster=SimpleNamespace(
            members=lambda: [learner], is_promotable=lambda _: True
        ),
        clock=cluster.clock,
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
    cluster.run(1.0)
    promotion.tick()
    assert len(requested) == 2
    cluster.run(1.0)
    promotion.tick()
    promotion.tick()
    assert len(requested) == 4
    assert leader.running


def test_leaders_rejection_of_a_membership_change_reaches_the_follower():
    """The client gets the reason immediately instead of a timeout."""
    cluster = FakeCluster(3).start()
    one, two = cluster.followers
    _, change = learner_9()
    pending = [
        one.node.config_changes.propose(change),
        two.node.config_changes.propose(ConfigChange(ConfigChangeKind.REMOVE, 77)),
    ]
    started_at = cluster.clock.seconds()
    results = [cluster.result(result) for result in pending]
    assert cluster.clock.seconds() - started_at < 1.0
    (rejected,) = [item for item in results if not isinstance(item, AppliedResult)]
    assert isinstance(rejected, ReconfigurationRejected)
    assert "another membership change" in str(rejected)


def test_membership_change_during_a_leadership_transfer_is_rejected():
    cluster = FakeCluster(3).start()
    leader, (asker, target) = cluster.leader, cluster.followers
    cluster.network.cut.add((leader.member_id, target.member_id))
    put(leader, "/a", "1")
    cluster.run(0.01)
    leader.node.leadership.transfer(target.member_id)
    _, change = learner_9()
    rejected = cluster.result(asker.node.config_changes.propose(change))
    assert isinstance(rejected, ReconfigurationRejected)
    assert "transferred" in str(rejected)


def test_duplicate_of_a_rejected_membership_change_is_never_applied():
    # A client that got a rejection must be able to rely on it.
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    report_free_space(leader.node.disk_space, 0)
    _, change = learner_9()
    tagged = add_request_id_to_change(change, RequestId(2, 5))
    message = Propose(
        leader.member_id, 2, 0, ((EntryKind.CHANGE, encode_config_change(tagged)),)
    )
    leader.node.peer_events.message_received(message)
    report_free_space(leader.node.disk_space, 1 << 40)
    leader.node.peer_events.message_received(message)
    cluster.run(1.0)
    assert leader.cluster.member(9) is None


def test_undecodable_rejection_of_a_forwarded_membership_change_is_a_peer_error():
    cluster = FakeCluster(1).start()
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 9, b"short"))
    rejected = ConfigChangeRejected(1, 2, 0, ConfigChangeRejection.PENDING, change)
    with pytest.raises(PeerError):
        cluster[1].node.peer_events.message_received(rejected)
    # A rejection for another member or for a completed request is ignored.
    for request_id in (RequestId(2, 1), RequestId(1, 1)):
        tagged = add_request_id_to_change(
            ConfigChange(ConfigChangeKind.REMOVE, 9), request_id
        )
        cluster[1].node.peer_events.message_received(
            rejected._replace(change=encode_config_change(tagged))
        )


def test_only_one_membership_change_can_be_in_flight():
    """The second change is rejected with an error, not dropped."""
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    first = leader.node.config_changes.propose(
        ConfigChange(
            ConfigChangeKind.ADD_LEARNER,
            9,
            encode_record(MemberRecord(9, "", ("http://peer-9:1",), ())),
        )
    )
    second = leader.node.config_changes.propose(
        ConfigChange(ConfigChangeKind.REMOVE, 9)
    )
    assert isinstance(cluster.result(second), ReconfigurationRejected)
    assert isinstance(cluster.result(first), AppliedResult)


def test_rejected_membership_change_leaves_the_voters_unchanged():
    cluster = FakeCluster(3).start()
    applied = cluster.result(
        cluster.leader.node.config_changes.propose(
            ConfigChange(ConfigChangeKind.REMOVE, 77)
        )
    )
    assert not isinstance(applied.value, MemberRecord)
    assert cluster.leader.node.status().raft.configuration.voters == {1, 2, 3}
    assert isinstance(cluster.result(put(cluster.leader, "/a", "1")), AppliedResult)


def test_removed_member_stays_connected_until_it_is_told_that_its_removal_committed():
    # The commit of its removal is sent in the iteration after it was applied.
    cluster = FakeCluster(3).start()
    leader, victim = cluster.leader, cluster.followers[0]
    notified = []
    keep = leader.link.set_peers

    def set_peers(peer_urls):
        notified.append(set(peer_urls))
        keep(peer_urls)

    leader.link.set_peers = set_peers
    rest = {1, 2, 3} - {leader.member_id, victim.member_id}
    cluster.result(
        leader.node.config_changes.propose(
            ConfigChange(ConfigChangeKind.REMOVE, victim.member_id)
        )
    )
    assert notified == [rest | {victim.member_id}]
    cluster.run(0.2)
    assert notified == [rest | {victim.member_id}, rest]


def test_callback_for_this_members_removal_from_the_cluster_is_called_only_once():
    cluster = FakeCluster(3).start()
    victim = cluster.followers[0]
    cluster.result(
        cluster.leader.node.config_changes.propose(
            ConfigChange(ConfigChangeKind.REMOVE, victim.member_id)
        )
    )
    cluster.run(2.0)
    victim.node.peer_events.removal_reported(cluster.leader.member_id, "again")
    assert len(victim.removed) == 1
    assert victim.member_id not in cluster.leader.link.peers


def test_remaining_member_becomes_leader_after_the_leader_removes_itself():
    cluster = FakeCluster(2).start()
    leader, other = cluster.leader, cluster.followers[0]
    cluster.result(
        leader.node.config_changes.propose(
            ConfigChange(ConfigChangeKind.REMOVE, leader.member_id)
        )
    )
    cluster.run_until(lambda: bool(leader.removed))
    leader.stop()
    cluster.run_until(lambda: other.node.is_leader)
    assert isinstance(cluster.result(put(other, "/a", "1")), AppliedResult)


def test_status_reports_leader_readiness_and_connected_peers():
    cluster = FakeCluster(3).start()
    status = cluster.leader.node.status()
    assert status.is_leader
    assert status.ready_to_serve
    assert status.leader == cluster.leader.member_id
    assert status.connected == {o.member_id for o in cluster.followers}
    assert len(cluster.leader.node.proposals) == 0


def test_readiness_deferred_fires_once_the_member_has_published_its_attributes():
    cluster = FakeCluster(1)
    one = cluster[1].start()
    ready = one.node.when_ready()
    assert not ready.called
    cluster.result(ready)
    assert one.cluster.member(1).name == "m1"
    assert one.node.when_ready().called


def test_stop_fails_pending_proposals_and_waits_for_the_disk():
    cluster = FakeCluster(1).start()
    result = put(cluster[1], "/a", "1")
    cluster.clock.advance(0)
    stopped = cluster[1].node.stop()
    assert cluster.result(result).reason is UnavailableReason.STOPPED
    assert not stopped.called
    cluster.result(stopped)


def member_writing_snapshot(write_seconds):
    """Return a single-member cluster that has started writing its second snapshot."""
    cluster = FakeCluster(1, snapshot_count=5).start()
    one = cluster[1]
    for n in range(10):
        cluster.result(put(one, f"/k{n}", "v"))
    cluster.run(1.0)
    one.disk.write_seconds = write_seconds
    for n in range(10):
        put(one, f"/k{n}", "w")
    cluster.run_until(lambda: one.node.snapshots._running is not None)
    return cluster, one, one.disk.snapshot[0].index


def test_graceful_stop_finishes_the_snapshot_that_is_being_written():
    cluster, one, before = member_writing_snapshot(write_seconds=0.1)
    cluster.result(one.node.stop())
    assert one.disk.aborted == 0
    assert one.disk.snapshot[0].index > before
    assert one.disk.snapshot[0].index == one.node.applied_index
    assert one.fatal == []
    assert cluster.clock.getDelayedCalls() == []


def test_stop_abandons_a_snapshot_that_takes_too_long():
    cluster, one, before = member_writing_snapshot(write_seconds=FINISH_SECONDS + 1)
    started_at = cluster.clock.seconds()
    cluster.result(one.node.stop())
    assert cluster.clock.seconds() - started_at < FINISH_SECONDS + 1.1
    assert one.disk.aborted == 1
    assert one.disk.snapshot[0].index == before
    assert one.fatal == []


def test_snapshot_in_progress_is_aborted_when_a_member_stops_after_a_fatal_error():
    cluster, one, before = member_writing_snapshot(write_seconds=0.1)
    one.node.driver.fail(StorageError("the disk is gone"))
    cluster.result(one.node.stop())
    assert one.disk.aborted == 1
    assert one.disk.snapshot[0].index == before


def test_raft_traffic_statistics_are_recorded():
    cluster = FakeCluster(3).start()
    for n in range(10):
        cluster.result(put(cluster.leader, f"/k{n}", "v"))
    traffic = cluster.leader.node.traffic
    assert traffic.sent_appends.count > 10
    assert set(traffic.followers) == {o.member_id for o in cluster.followers}
    follower = cluster.followers[0]
    assert follower.node.traffic.received_appends.count > 10
    cluster.leader.node.peer_events.peer_unreachable(follower.member_id)
    assert traffic.followers[follower.member_id].fail == 1


def test_a_slow_disk_does_not_stop_the_heartbeats():
    """The leader keeps its term although an fsync takes two seconds."""
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    term = leader.node.status().raft.term
    leader.disk.sync_seconds = 2.0
    result = put(leader, "/a", "1")
    assert isinstance(cluster.result(result), AppliedResult)
    cluster.run(3.0)
    assert cluster.leader is leader
    assert leader.node.status().raft.term == term


def test_follower_acknowledges_an_append_only_once_it_is_durable():
    """The leader's commit waits for the followers' disks."""
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    for one in cluster.followers:
        one.disk.sync_seconds = 1.0
    sent = []

    def watch(message) -> bool:
        if isinstance(message, AppendEntries) and message.entries:
            sent.append(cluster.clock.seconds())
        return False

    cluster.network.lost = watch
    cluster.result(put(leader, "/a", "1"))
    assert cluster.clock.seconds() - sent[0] >= 1.0


@pytest.mark.source_only("patches compiled code")
def test_long_running_apply_does_not_delay_heartbeats():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    term = leader.node.status().raft.term
    apply = leader.v2.apply

    def slow(body):
        for _ in range(1000):  # 4 s in total, which is four election timeouts.
            cluster.clock.rightNow += 0.004
            yield
        return apply(index=1, time_ns=0, body=body)

    def long_once(*, index, time_ns, body):
        leader.v2.apply = apply
        return IncrementalApply(slow(body))

    leader.v2.apply = long_once
    pending = [put(leader, "/a", "1"), put(leader, "/a", "2")]
    done = [cluster.result(result).value for result in pending]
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
) -> Withdraw:
    body = encode_command(Command(Op.SET, "/a", value))
    return one.node.propose_with_listener(listener, "v2", body)


@pytest.mark.parametrize("is_sent", [False, True])
def test_withdrawn_proposal_is_applied_only_if_it_was_already_sent(is_sent):
    cluster = FakeCluster(3).start()
    listener, withdrawn = RecordingListener(), RecordingListener()
    follower = cluster.followers[0]
    propose_with_listener(follower, listener, "1")
    withdraw = propose_with_listener(follower, withdrawn, "2")
    assert listener.notified == [], "in a later reactor iteration"
    if is_sent:
        wait_until_sent(cluster, follower)
    withdraw()
    cluster.run(1.0)
    assert listener.notified == ["1"]
    assert withdrawn.notified == ["2" if is_sent else UnavailableReason.TIMED_OUT]
    assert value_of(follower, "/a") == ("2" if is_sent else "1")


def wait_until_sent(cluster: FakeCluster, one: FakeMember) -> None:
    cluster.run(0.0001)
    assert len(one.node.proposals) and not one.node.proposals.has_queued_proposals


def test_membership_change_that_is_canceled_before_its_barrier_is_saved_is_dropped():
    cluster = FakeCluster(3).start()
    node = cluster.leader.node
    removed = cluster.followers[0].node.member_id
    change = node.config_changes.propose(
        ConfigChange(ConfigChangeKind.REMOVE, removed, b"")
    )
    change.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    cluster.run(2.0)
    assert removed in node.status().raft.configuration.voters
    assert len(node.proposals) == 0


def test_proposal_listener_gets_a_timeout_but_an_immediate_rejection_is_raised():
    cluster = FakeCluster(3, request_timeout_seconds=2.0).start()
    late, stopped = RecordingListener(), RecordingListener()
    for one in cluster.followers:
        one.stop()
    propose_with_listener(cluster.leader, late, "1")
    cluster.run(3.0)
    assert len(late.notified) == 1
    assert isinstance(late.notified[0], UnavailableReason)
    one = next(item for item in cluster.all() if item.running)
    one.stop()
    with pytest.raises(Unavailable):
        propose_with_listener(one, stopped, "1")
    assert stopped.notified == []


def test_result_callback_runs_even_if_the_caller_stopped_waiting_for_the_proposal():
    cluster = FakeCluster(3).start()
    node, results = cluster.followers[0].node, []
    body = encode_command(Command(Op.SET, "/a", "1"))
    withdraw = node.propose_with_listener(
        RecordingListener(), "v2", body, results.append
    )
    removal = ConfigChange(
        ConfigChangeKind.REMOVE, cluster.followers[1].node.member_id, b""
    )
    waiters = (
        node.propose("v2", body, results.append),
        node.config_changes.propose(removal, results.append),
    )
    wait_until_sent(cluster, cluster.followers[0])
    withdraw()
    for waiter in waiters:
        waiter.addErrback(lambda _: None).cancel()
    cluster.run(2.0)
    kinds = sorted(type(result).__name__ for result in results)
    assert kinds == ["Event", "Event", "MemberRecord"]


def test_snapshot_is_not_committed_before_its_entries_are_in_the_wal():
    cluster = FakeCluster(3, snapshot_count=10).start()
    slow = cluster.followers[0]
    slow.disk.sync_seconds = 5.0
    for number in range(20):
        assert isinstance(cluster.result(put(slow, "/a", str(number))), AppliedResult)
    cluster.run(1.0)
    assert cluster.leader.node.snapshots.newest is not None
    assert slow.node.snapshots.newest is None
    cluster.run(10.0)
    assert slow.node.snapshots.newest is not None
