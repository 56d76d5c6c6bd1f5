"""The decisions of a store's migration, without a cluster."""

import pytest

from kvd.cli.kvctl.commands.move.switchover import (
    Phase,
    Poll,
    ReplicationLag,
    Switchover,
    WrittenKeys,
)

BUSY, UNCHANGED, STILL = Poll(False, False), Poll(False, True), Poll(True, False)


def following(position=10):
    lag = ReplicationLag()
    lag.full_comparison_started(position)
    lag.watch_started()
    return lag


def switchover_in(phase, *facts):
    lag, written = following(), WrittenKeys()
    switchover = Switchover(lag, written)
    if phase is not Phase.COPYING:
        switchover.request()
    if phase is Phase.SWITCHING:
        switchover.start()
    actions = {
        "small": lambda: setattr(switchover, "always_compares_all", True),
        "caught up": lambda: (lag.polled(10), lag.polled(10)),
        "tracked": lambda: written.restart(1, 1),
        "compared": switchover.comparison_finished,
        "postponed": switchover.comparison_postponed,
        "restarted": switchover.full_comparison_started,
    }
    for fact in facts:
        actions[fact]()
    return switchover


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ([], []),
        ([b"b", b"a", b"b"], [b"a", b"b"]),
        ([b"a", b"b", b"c"], None),
        ([b"12345", b"12345"], [b"12345"]),
        ([b"123", b"456"], None),
        ([b"123456", b"a"], None),
    ],
)
def test_written_keys_are_all_tracked_within_the_limits_or_not_at_all(keys, expected):
    written = WrittenKeys()
    written.restart(keys_max=2, bytes_max=5)
    for key in keys:
        written.add([key])
    assert written.in_order() == expected
    written.restart(keys_max=2, bytes_max=5)
    written.add([b"again"])
    assert written.in_order() == [b"again"]


@pytest.mark.parametrize(
    ("backlog", "position", "expected", "behind"),
    [
        (None, 10, Poll(is_still=True, is_unchanged=True), 0),
        (None, 12, STILL, 0),  # writes to hidden v2 keys
        ("deletion", 11, STILL, 0),
        ("put", 11, BUSY, 0),
        ("put", 15, BUSY, 4),
        ("in flight", 11, BUSY, 1),
    ],
)
def test_source_is_still_if_the_target_has_all_changes_and_none_was_a_put(
    backlog, position, expected, behind
):
    lag = following()
    assert lag.polled(10) == BUSY, "one poll shows nothing"
    if backlog:
        lag.backlog_received(11, 1, has_put=backlog == "put")
    if backlog in {"deletion", "put"}:
        lag.backlog_written(11)
    assert (lag.polled(position), lag.behind) == (expected, behind)


@pytest.mark.parametrize(
    ("backlogs", "expected"),
    [
        ([(20, 9), (21, 8), (22, 7)], False),
        ([(20, 9), (21, 8), (22, 8)], True),
        ([(18, 5), (19, 5), (20, 5)], False),  # two are older than the poll
    ],
)
def test_target_has_caught_up_once_recent_backlogs_stop_shrinking(backlogs, expected):
    lag = following()
    lag.polled(20)
    for position, size in backlogs:
        lag.backlog_received(position, size, has_put=True)
        lag.backlog_written(position)
    assert lag.has_caught_up is expected
    lag.full_comparison_started(30)
    assert not lag.has_caught_up


@pytest.mark.parametrize(
    ("phase", "facts", "expected"),
    [
        (Phase.PREPARING, ["small"], True),
        (Phase.PREPARING, ["caught up", "tracked"], True),
        (Phase.PREPARING, ["caught up"], False),
        (Phase.PREPARING, ["tracked"], False),
        (Phase.PREPARING, ["compared"] * 2, False),
        (Phase.PREPARING, ["compared"] * 3, True),
        (Phase.COPYING, ["compared"] * 3, False),
    ],
)
def test_switchover_is_ready_once_more_copying_would_not_shorten_it(
    phase, facts, expected
):
    assert switchover_in(phase, *facts).is_ready is expected


@pytest.mark.parametrize(
    ("phase", "facts", "expected"),
    [
        (Phase.COPYING, ["tracked"], True),
        (Phase.PREPARING, ["tracked"], True),
        (Phase.SWITCHING, ["tracked"], False),
        (Phase.SWITCHING, [], True),
        (Phase.SWITCHING, ["tracked", "small"], True),
        (Phase.SWITCHING, ["tracked", *["postponed"] * 2], False),
        (Phase.SWITCHING, ["tracked", *["postponed"] * 3], True),
        (Phase.SWITCHING, ["tracked", *["postponed"] * 3, "restarted"], False),
    ],
)
def test_only_the_final_comparison_of_a_large_store_may_skip_keys(
    phase, facts, expected
):
    assert switchover_in(phase, *facts).needs_full_comparison is expected


@pytest.mark.parametrize(
    ("phase", "facts", "poll", "expected"),
    [
        (Phase.COPYING, ["caught up"], STILL, False),
        (Phase.PREPARING, ["caught up"], BUSY, True),
        (Phase.PREPARING, [], BUSY, False),
        (Phase.PREPARING, ["caught up", "tracked"], STILL, False),
        (Phase.SWITCHING, ["caught up", "tracked"], STILL, True),
        (Phase.SWITCHING, ["caught up", "tracked"], UNCHANGED, False),
        (Phase.SWITCHING, ["caught up"], BUSY, True),
        (Phase.SWITCHING, ["small"], UNCHANGED, True),
        (Phase.SWITCHING, ["small"], BUSY, False),
    ],
)
def test_migration_compares_again_when_writes_stop_or_too_many_keys_were_written(
    phase, facts, poll, expected
):
    assert switchover_in(phase, *facts).should_compare(poll) is expected


def test_second_request_does_not_undo_a_switchover_that_has_started():
    switchover = switchover_in(Phase.SWITCHING)
    switchover.request()
    assert switchover.phase is Phase.SWITCHING
