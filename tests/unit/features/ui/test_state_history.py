"""Tests for the rows that show each member's states over time."""

from kvd.features.ui.state_history import (
    MemberState,
    StateSpan,
    build_state_histories,
    clip_state_history,
)
from kvd.features.ui.timeline import MemberKind
from tests.unit.features.ui.reports import MEMBERS, NOW, ago, listed, period


def shown(member_id, *periods):
    """Return a member's row in the last 100 seconds, with times in seconds ago."""
    row = build_state_histories(periods, [1, 2, 3], NOW)[member_id]
    return [
        (item.state.value, (NOW - item.begin) / 1000, (NOW - item.end) / 1000)
        for item in clip_state_history(row, ago(100), NOW)
    ]


def test_time_without_a_witness_has_no_record():
    periods = period(90, 60, unreachable={3}), period(40, 20, unreachable={3})
    assert shown(3, *periods) == [
        ("no record", 100, 90),
        ("unreachable", 90, 60),
        ("no record", 60, 40),
        ("unreachable", 40, 20),
        ("no record", 20, 0),
    ]
    assert shown(3) == [("no record", 100, 0)]


def test_election_and_sampling_do_not_interrupt_a_state():
    periods = period(100, 60), period(58, 1, leader=2, term=8)
    assert shown(3, *periods) == [("follower", 100, 0)]
    assert shown(1, *periods) == [("leader", 100, 60), ("follower", 58, 0)]


def test_row_of_a_former_member_lasts_from_its_addition_to_its_removal():
    new = listed(4, kind=MemberKind.LEARNER)
    assert shown(
        4,
        period(100, 80),
        period(80, 60, members=(*MEMBERS, new._replace(has_run=False))),
        period(60, 40, members=(*MEMBERS, new)),
        period(40, 30, members=(*MEMBERS, new), unreachable={4}),
        period(30, 10),
    ) == [("unstarted", 80, 60), ("learner", 60, 40), ("unreachable", 40, 30)]


def test_state_history_is_clipped_to_a_time_range():
    history = [
        StateSpan(10, 20, MemberState.FOLLOWER),
        StateSpan(20, 30, MemberState.UNREACHABLE),
    ]
    assert clip_state_history(history, 5, 25) == [
        StateSpan(10, 20, MemberState.FOLLOWER),
        StateSpan(20, 25, MemberState.UNREACHABLE),
    ]
    assert clip_state_history(history, 40, 50) == []
    assert clip_state_history(history, 12, 14) == [
        StateSpan(12, 14, MemberState.FOLLOWER)
    ]
