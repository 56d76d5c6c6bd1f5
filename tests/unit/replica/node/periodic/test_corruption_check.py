"""The periodic corruption check, which compares the members' state checksums."""

import pytest

from kvd.errors import StateDiverged, StorageError
from kvd.raft.messages import EntryKind, Propose
from kvd.replica.apply.checksums import CHECK_REQUEST, NAME, encode_checksum_report
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.replica.node.periodic.corruption_check import REPORT_TIMEOUT_SECONDS
from tests.support.sizes import sized
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put

PERIOD = 60.0  # The check interval, kept short because tests run every tick of it.
SHORT_PERIOD = 10.0  # For tests that wait for periodic checks.
LONG_PERIOD = (
    3.3 * REPORT_TIMEOUT_SECONDS
)  # For tests that wait until a check times out.


def cluster_with_keys(count, **settings):
    settings.setdefault("state_check_seconds", PERIOD)
    cluster = FakeCluster(count, **settings).start()
    for number in range(20):
        cluster.result(put(cluster.leader, f"/k{number}", "value"))
    cluster.run(1.0)
    return cluster


def flip_bit(one):
    """Flip one bit in a member's in-memory v2 store."""
    root = one.v2._store.root
    node = bytearray(root.get("k7"))
    node[-1] ^= 4
    root.put("k7", bytes(node))


def request_check(one):
    one.node._propose_without_waiting(NAME, CHECK_REQUEST)


def differing(one):
    return one.node.corruption_check.differing


def errors(log_lines):
    return [line for line in log_lines if line.startswith(("error", "critical"))]


def test_matching_checksums_log_no_errors(log_lines):
    cluster = cluster_with_keys(3, state_check_seconds=SHORT_PERIOD)
    assert all(one.node.corruption_check.index == 0 for one in cluster.all())
    cluster.run(SHORT_PERIOD + 1)
    found = {one.node.corruption_check.index for one in cluster.all()}
    assert len(found) == 1
    assert found != {0}
    for one in cluster.all():
        others = {1, 2, 3} - {one.member_id}
        assert differing(one) == dict.fromkeys(others, False)
    cluster.run(SHORT_PERIOD + 1)
    assert {one.node.corruption_check.index for one in cluster.all()} != found
    assert errors(log_lines) == []


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_corrupt_member_stops_after_a_second_checksum_mismatch(role, log_lines):
    cluster = cluster_with_keys(3, state_check_seconds=SHORT_PERIOD)
    corrupt = cluster.leader if role == "leader" else cluster.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    cluster.run(2.0)
    (error,) = corrupt.fatal
    assert isinstance(error, StateDiverged)
    assert "2 of 3 voting members agree on a different checksum" in str(error)
    assert (
        corrupt.disk.quarantined
        == f"{error} (docs/operations/repair.rst, Inconsistent data)"
    )
    reported = "\n".join(errors(log_lines))
    assert (
        "is corrupt: 2 of 3 voting members agree on a different checksum; repeating "
        "the corruption check to confirm"
    ) in reported
    others = [one for one in cluster.all() if one is not corrupt]
    for one in others:
        assert one.fatal == []
        assert differing(one)[corrupt.member_id]
    named = f"the data of member {corrupt.member_id:x} at Raft index"
    assert reported.count(named) == 4, "twice by each of the others"
    corrupt.running = False
    cluster.run(3.0)
    cluster.result(put(cluster.leader, "/a", "goes on"))
    cluster.run(SHORT_PERIOD + 1)
    assert differing(others[0]) == {corrupt.member_id: True, others[1].member_id: False}


def wrong_checksum():
    yield
    return b"x" * 16


def test_single_checksum_mismatch_does_not_stop_a_member():
    """The checksum computation may have been faulty, rather than the state."""
    cluster = cluster_with_keys(3)
    one = cluster.followers[0]
    request_check(one)
    cluster.run_until(lambda: one.applier.checksums.checking is not None)
    one.applier.checksums.checking = wrong_checksum()
    cluster.run(5.0)
    assert one.fatal == []
    assert not one.applier.checksums.mismatch_seen
    assert not any(differing(one).values())


def test_half_of_the_voters_and_a_learner_are_not_a_majority(log_lines):
    cluster = cluster_with_keys(2)
    leader, (follower,) = cluster.leader, cluster.followers
    flip_bit(follower)
    request_check(leader)
    cluster.run_until(lambda: follower.member_id in differing(leader))
    cluster.run(1.0)
    assert errors(log_lines) == []
    reports = follower.applier.checksums.by_member
    reports[9] = reports[leader.member_id]  # As a learner's report would.
    cluster.run(1.0)
    assert differing(follower)[9]
    assert errors(log_lines) == []


@pytest.mark.slow
def test_checksum_mismatch_in_a_two_member_cluster_is_only_logged(log_lines):
    cluster = cluster_with_keys(2, state_check_seconds=LONG_PERIOD)
    flip_bit(cluster[1])
    request_check(cluster[1])
    cluster.run(REPORT_TIMEOUT_SECONDS - 1)
    assert errors(log_lines) == []
    cluster.run(3 * REPORT_TIMEOUT_SECONDS)
    assert len(errors(log_lines)) == 2
    assert all("no majority agrees on one version" in line for line in log_lines[-2:])
    assert [one.fatal for one in cluster.all()] == [[], []]
    assert differing(cluster[1]) == {2: True}
    assert differing(cluster[2]) == {1: True}


@pytest.mark.slow
def test_corrupt_member_keeps_running_until_a_majority_reports_another_checksum(
    log_lines,
):
    cluster = cluster_with_keys(3, state_check_seconds=LONG_PERIOD)
    away, corrupt = cluster.followers
    away.stop()
    flip_bit(corrupt)
    request_check(cluster.leader)
    cluster.run(3 * REPORT_TIMEOUT_SECONDS)
    assert corrupt.fatal == []
    assert len(errors(log_lines)) == 2
    away.start()
    cluster.run(LONG_PERIOD + 10)
    assert isinstance(corrupt.fatal[0], StateDiverged)
    assert away.fatal == []


def test_member_cannot_report_checksums_for_other_members():
    """One member forwards forged reports with the IDs of a majority."""
    cluster = cluster_with_keys(3)
    leader, victim = cluster.leader, cluster.followers[0]
    liar = cluster.followers[1]
    for _ in range(3):
        request_check(leader)
        cluster.run_until(lambda: victim.node.corruption_check._own_checksum)
        request_index = victim.applier.checksums.request_index
        body = encode_checksum_report(request_index, b"x" * 16)
        proposals = tuple(
            (
                EntryKind.NORMAL,
                encode_request(EntryRequest(NAME, RequestId(id_, 7), 0, body)),
            )
            for id_ in (leader.member_id, liar.member_id)
        )
        message = Propose(leader.member_id, liar.member_id, 0, proposals)
        leader.node.peer_events.message_received(message)
        cluster.run(2.0)
        reported = victim.applier.checksums.by_member
        assert reported[leader.member_id] != b"x" * 16
    assert [one.fatal for one in cluster.all()] == [[], [], []]


def test_corruption_checks_from_before_a_restart_are_not_evaluated_again():
    cluster = cluster_with_keys(3)
    corrupt = cluster.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    cluster.run(2.0)
    assert corrupt.fatal
    corrupt.stop()
    corrupt.fatal.clear()
    # An operator lifted the quarantine. Replaying the log restores a correct state.
    corrupt.start()
    cluster.run(sized(30, small=8))
    assert corrupt.fatal == []
    request_check(corrupt)
    cluster.run(2.0)
    assert corrupt.fatal == []
    assert not any(differing(corrupt).values())
    assert not any(differing(cluster.leader).values())


@pytest.mark.slow
def test_corruption_check_can_be_disabled():
    cluster = cluster_with_keys(3, state_check_seconds=0.0)
    cluster.run(2 * PERIOD)
    assert cluster[1].node.corruption_check.index == 0


def test_single_member_cluster_runs_no_corruption_check():
    cluster = cluster_with_keys(1, state_check_seconds=SHORT_PERIOD)
    before = cluster[1].node.applied_index
    cluster.run(2 * SHORT_PERIOD)
    assert cluster[1].node.applied_index == before


def test_new_check_request_cancels_the_previous_checksum_computation():
    cluster = cluster_with_keys(1)
    one = cluster[1]
    for number in range(8000):
        one.v2._store.root.put(f"more{number}", b"x" * 30)
    request_check(one)
    cluster.run(0.12)
    first = one.applier.checksums.request_index
    request_check(one)
    cluster.run(1.0)
    assert one.node.corruption_check.index > first
    request_check(one)
    cluster.run(0.12)
    one.stop()
    cluster.run(1.0)


@pytest.mark.source_only("passes a value of the wrong type")
def test_exception_while_computing_the_checksum_stops_the_member(logged_failures):
    cluster = cluster_with_keys(1)
    one = cluster[1]
    one.v2._store.root.put("broken", None)
    request_check(one)
    cluster.run(1.0)
    assert isinstance(one.fatal[0], TypeError)
    logged_failures.clear()


def test_corrupt_member_stops_even_if_its_quarantine_marker_cannot_be_written():
    cluster = cluster_with_keys(3)
    corrupt = cluster.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    cluster.run_until(lambda: corrupt.applier.checksums.mismatch_seen)
    corrupt.disk.quarantine = lambda why: corrupt.disk.later(None).addCallback(_fail)
    cluster.run(2.0)
    assert isinstance(corrupt.fatal[0], StateDiverged)


def _fail(_):
    raise StorageError("broken")
