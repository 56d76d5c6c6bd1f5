"""Members that compare their states, and the one that is wrong."""

import pytest

from kvd.errors import StateDiverged, StorageError
from kvd.raft.messages import EntryKind, Propose
from kvd.replica.apply.checksums import CHECK_REQUEST, NAME, encode_checksum_report
from kvd.replica.apply.request import Request, RequestId, encode_request
from kvd.replica.node.corruption_check import REPORT_TIMEOUT_SECONDS
from tests.replica.node.fakes import World
from tests.replica.node.test_node import put

PERIOD = 60.0  # seconds between two comparisons; each costs a test all its ticks
LONG_PERIOD = (
    3.3 * REPORT_TIMEOUT_SECONDS
)  # for tests that wait until a comparison is given up


def cluster_with_keys(count, **settings):
    settings.setdefault("state_check_seconds", PERIOD)
    world = World(count, **settings).start()
    for number in range(20):
        world.result(put(world.leader, f"/k{number}", "value"))
    world.run(1.0)
    return world


def flip_bit(one):
    """A bit in the memory of one member."""
    root = one.v2._store.root
    node = bytearray(root.get("k7"))
    node[-1] ^= 4
    root.put("k7", bytes(node))


def request_check(one):
    one.node._submit(NAME, CHECK_REQUEST)


def differing(one):
    return one.node.comparison.differing


def errors(log_lines):
    return [line for line in log_lines if line.startswith(("error", "critical"))]


def test_members_that_agree_say_nothing(log_lines):
    world = cluster_with_keys(3)
    assert all(one.node.comparison.index == 0 for one in world.all())
    world.run(PERIOD + 1)
    found = {one.node.comparison.index for one in world.all()}
    assert len(found) == 1
    assert found != {0}
    for one in world.all():
        others = {1, 2, 3} - {one.member_id}
        assert differing(one) == dict.fromkeys(others, False)
    world.run(PERIOD + 1)
    assert {one.node.comparison.index for one in world.all()} != found
    assert errors(log_lines) == []


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_member_that_differs_from_two_others_stops_after_a_second_comparison(
    role, log_lines
):
    world = cluster_with_keys(3)
    corrupt = world.leader if role == "leader" else world.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    world.run(2.0)
    (error,) = corrupt.fatal
    assert isinstance(error, StateDiverged)
    assert "2 of 3 voting members agree on a different checksum" in str(error)
    assert corrupt.disk.quarantined == f"{error} (docs/recovery.rst, Inconsistent data)"
    reported = "\n".join(errors(log_lines))
    assert (
        "is corrupt: 2 of 3 voting members agree on a different checksum; repeating the "
        "corruption check to confirm"
    ) in reported
    others = [one for one in world.all() if one is not corrupt]
    for one in others:
        assert one.fatal == []
        assert differing(one)[corrupt.member_id]
    named = f"the data of member {corrupt.member_id:x} at Raft index"
    assert reported.count(named) == 4, "twice by each of the others"
    corrupt.running = False
    world.run(3.0)
    world.result(put(world.leader, "/a", "goes on"))
    world.run(PERIOD + 1)
    assert differing(others[0]) == {corrupt.member_id: True, others[1].member_id: False}


def wrong_checksum():
    yield
    return b"x" * 16


def test_a_checksum_that_was_wrong_once_stops_no_member():
    """It may be the sum that was wrong, and not the state."""
    world = cluster_with_keys(3)
    one = world.followers[0]
    request_check(one)
    world.run_until(lambda: one.applier.checksums.checking is not None)
    one.applier.checksums.checking = wrong_checksum()
    world.run(5.0)
    assert one.fatal == []
    assert not one.applier.checksums.mismatch_seen
    assert not any(differing(one).values())


def test_two_members_only_say_that_they_differ(log_lines):
    world = cluster_with_keys(2, state_check_seconds=LONG_PERIOD)
    flip_bit(world[1])
    request_check(world[1])
    world.run(REPORT_TIMEOUT_SECONDS - 1)
    assert errors(log_lines) == []
    world.run(3 * REPORT_TIMEOUT_SECONDS)
    assert len(errors(log_lines)) == 2
    assert all("no majority agrees on one version" in line for line in log_lines[-2:])
    assert [one.fatal for one in world.all()] == [[], []]
    assert differing(world[1]) == {2: True}
    assert differing(world[2]) == {1: True}


def test_one_of_three_does_not_stop_while_another_is_away(log_lines):
    world = cluster_with_keys(3, state_check_seconds=LONG_PERIOD)
    away, corrupt = world.followers
    away.stop()
    flip_bit(corrupt)
    request_check(world.leader)
    world.run(3 * REPORT_TIMEOUT_SECONDS)
    assert corrupt.fatal == []
    assert len(errors(log_lines)) == 2
    away.start()
    world.run(LONG_PERIOD + 10)
    assert isinstance(corrupt.fatal[0], StateDiverged)
    assert away.fatal == []


def test_a_member_cannot_answer_in_the_name_of_others():
    """Answers in the name of the majority, on the connection of one member."""
    world = cluster_with_keys(3)
    leader, victim = world.leader, world.followers[0]
    liar = world.followers[1]
    for _ in range(3):
        request_check(leader)
        world.run_until(lambda: victim.node.comparison._own_checksum)
        request_index = victim.applier.checksums.request_index
        body = encode_checksum_report(request_index, b"x" * 16)
        proposals = tuple(
            (
                EntryKind.NORMAL,
                encode_request(Request(NAME, RequestId(id_, 7), 0, body)),
            )
            for id_ in (leader.member_id, liar.member_id)
        )
        message = Propose(leader.member_id, liar.member_id, 0, proposals)
        leader.node.received(message)
        world.run(2.0)
        reported = victim.applier.checksums.by_member
        assert reported[leader.member_id] != b"x" * 16
    assert [one.fatal for one in world.all()] == [[], [], []]


def test_what_was_judged_in_an_earlier_life_is_not_judged_again():
    world = cluster_with_keys(3)
    corrupt = world.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    world.run(2.0)
    assert corrupt.fatal
    corrupt.stop()
    corrupt.fatal.clear()
    corrupt.start()  # an operator said so; its state comes from the log, and is right
    world.run(30.0)
    assert corrupt.fatal == []
    request_check(corrupt)
    world.run(2.0)
    assert corrupt.fatal == []
    assert not any(differing(corrupt).values())
    assert not any(differing(world.leader).values())


def test_the_comparison_can_be_switched_off():
    world = cluster_with_keys(3, state_check_seconds=0.0)
    world.run(2 * PERIOD)
    assert world[1].node.comparison.index == 0


def test_a_single_member_compares_nothing():
    world = cluster_with_keys(1)
    before = world[1].node.applied_index
    world.run(2 * PERIOD)
    assert world[1].node.applied_index == before


def test_a_newer_question_ends_the_work_on_the_last_one():
    world = cluster_with_keys(1)
    one = world[1]
    for number in range(8000):
        one.v2._store.root.put(f"more{number}", b"x" * 30)
    request_check(one)
    world.run(0.12)
    first = one.applier.checksums.request_index
    request_check(one)
    world.run(1.0)
    assert one.node.comparison.index > first
    request_check(one)
    world.run(0.12)
    one.stop()
    world.run(1.0)


def test_a_state_that_cannot_be_walked_through_stops_the_member(logged_failures):
    world = cluster_with_keys(1)
    one = world[1]
    one.v2._store.root.put("broken", None)
    request_check(one)
    world.run(1.0)
    assert isinstance(one.fatal[0], TypeError)
    logged_failures.clear()


def test_it_stops_also_when_the_disk_cannot_take_a_note_of_it():
    world = cluster_with_keys(3)
    corrupt = world.followers[0]
    flip_bit(corrupt)
    request_check(corrupt)
    world.run_until(lambda: corrupt.applier.checksums.mismatch_seen)
    corrupt.disk.quarantine = lambda why: corrupt.disk.later(None).addCallback(_fail)
    world.run(2.0)
    assert isinstance(corrupt.fatal[0], StateDiverged)


def _fail(_):
    raise StorageError("broken")
