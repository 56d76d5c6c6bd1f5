"""The reference event history detects members that contradict it."""

import pytest

from kvd.errors import RequestError
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from tests.simulator.event_log import EventLog, LocalRead, OpenWatch, read_locally
from tests.simulator.invariants import Violated


@pytest.fixture
def event_log():
    return EventLog()


def member(event_log, name):
    v2 = V2()
    event_log.follow(v2, name)
    return v2


def do(v2, op, path, value="", **fields):
    command = Command(op, path, value=value, **fields)
    v2.apply(index=0, time_ns=10**18, body=encode_command(command))
    v2.publish()


def test_event_checker_accepts_members_that_emit_identical_watch_events(event_log):
    one, two = member(event_log, "one"), member(event_log, "two")
    for v2 in (one, two):
        do(v2, Op.SET, "/k", "a")
        do(v2, Op.DELETE, "/k")
    assert event_log.indexes == [1, 2]
    assert event_log.actions("/k") == ["set", "delete"]


def test_event_checker_detects_a_member_that_emits_a_different_watch_event(event_log):
    one, two = member(event_log, "one"), member(event_log, "two")
    do(one, Op.SET, "/k", "a")
    with pytest.raises(Violated, match="two tells"):
        do(two, Op.SET, "/k", "b")


def test_event_checker_detects_a_member_that_skips_a_watch_event(event_log):
    one, two = member(event_log, "one"), member(event_log, "two")
    do(one, Op.SET, "/k", "a")
    do(one, Op.SET, "/k", "b")
    two._store.index += 1
    with pytest.raises(Violated, match="two tells"):
        do(two, Op.SET, "/k", "b")


def test_decreasing_event_index_is_detected(event_log):
    one = member(event_log, "one")
    do(one, Op.SET, "/k", "a")
    do(one, Op.SET, "/k", "b")
    one._store.index = 0
    one._store.hub._by_path["/"].copy().popitem()[0].since = 0
    with pytest.raises(Violated, match="tells index"):
        do(one, Op.SET, "/k", "c")


def test_checker_requires_a_watch_response_to_be_the_next_matching_event(event_log):
    one = member(event_log, "one")
    for value in "abc":
        do(one, Op.SET, "/k", value)
    event_log.check_next_event(2, 2, who="me")
    with pytest.raises(Violated, match="due was"):
        event_log.check_next_event(1, 2, who="me")
    with pytest.raises(Violated, match="due was"):
        event_log.check_next_event(4, 4, who="me")
    event_log.check_no_event(3, 2, who="me")
    with pytest.raises(Violated, match="not told"):
        event_log.check_no_event(3, 3, who="me")


def test_checker_requires_a_non_quorum_read_to_match_some_past_state(event_log):
    one = member(event_log, "one")
    seen = [read_locally(one, "/k")]
    do(one, Op.SET, "/k", "a")
    seen.append(read_locally(one, "/k"))
    do(one, Op.DELETE, "/k")
    seen.append(read_locally(one, "/k"))
    assert [look.value for look in seen] == [None, "a", None]
    for look in seen:
        event_log.check_local_read(look)
    for wrong in (
        LocalRead("/k", 1, 0, None),
        LocalRead("/k", 1, 1, "b"),
        LocalRead("/k", 2, 1, "a"),
        LocalRead("/never", 2, 1, "a"),
    ):
        with pytest.raises(Violated, match="never was true"):
            event_log.check_local_read(wrong)


def test_local_read_helper_propagates_errors_other_than_key_not_found(event_log):
    one = member(event_log, "one")
    do(one, Op.SET, "/k", "a")
    with pytest.raises(RequestError):
        read_locally(one, "/k/below")


def test_simulated_watch_returns_past_events_at_once_and_waits_for_future_ones(
    event_log,
):
    one = member(event_log, "one")
    do(one, Op.SET, "/k", "a")
    notified = []
    past = OpenWatch(
        one, since=1, stream=True, callback=lambda _, event: notified.append(event)
    )
    future = OpenWatch(
        one, since=2, stream=False, callback=lambda _, event: notified.append(event)
    )
    assert past.finished
    assert not future.finished
    do(one, Op.SET, "/k", "b")
    assert future.finished
    assert [event.node.value for event in notified] == ["a", "b"]
