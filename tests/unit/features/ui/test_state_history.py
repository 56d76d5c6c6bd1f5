"""Tests for merging the members' observations into state histories."""

from kvd.features.ui.state_history import (
    MemberState,
    StateSpan,
    build_state_histories,
    clip_state_history,
    merge_leaderships,
)
from tests.unit.features.ui.reports import (
    CONNECTED,
    DISCONNECTED,
    LEADS,
    NOW,
    ago,
    report,
)


def shown(members, reports):
    """Return each history as (state, start, end), with times in seconds ago."""
    found = build_state_histories(members, reports, merge_leaderships(reports))
    return {
        member_id: [
            (item.state.value, (NOW - item.begin) / 1000, (NOW - item.end) / 1000)
            for item in history
        ]
        for member_id, history in found.items()
    }


def test_restarted_member_gets_its_earlier_state_history_from_peers():
    reports = {
        1: report((LEADS, 1, 7, 60, None), began=60),
        2: report(
            (LEADS, 1, 6, 3600, 90),
            (DISCONNECTED, 1, 0, 90, 50),
            (LEADS, 1, 7, 59, None),
        ),
    }
    assert shown({1: False, 2: False}, reports) == {
        1: [("leader", 3600, 90), ("unreachable", 90, 60), ("leader", 60, 0)],
        2: [("follower", 3600, 0)],
    }


def test_leaders_period_in_the_state_history_ends_when_the_next_leader_is_elected():
    slow = report((LEADS, 1, 6, 100, 40), (LEADS, 2, 7, 40, None))
    quick = report((LEADS, 1, 6, 100, 52), (LEADS, 2, 7, 50, None))
    first, second = merge_leaderships({3: slow, 4: quick})
    assert (first.member_id, first.term, first.end) == (1, 6, ago(50))
    assert (second.member_id, second.begin, second.end) == (2, ago(50), NOW)


def test_leaders_period_ends_when_it_stepped_down_even_if_a_follower_was_paused():
    reports = {1: report((LEADS, 1, 6, 100, 60)), 2: report((LEADS, 1, 6, 100, 20))}
    assert ("leader", 100, 60) in shown({1: False}, reports)[1]


def test_member_is_unreachable_only_while_no_peer_is_connected_to_it():
    reports = {
        1: report(
            (CONNECTED, 3, 0, 3600, 50),
            (DISCONNECTED, 3, 0, 50, 20),
            (CONNECTED, 3, 0, 20, None),
        ),
        2: report((CONNECTED, 3, 0, 3600, 45), (DISCONNECTED, 3, 0, 45, None)),
    }
    history = shown({3: False}, reports)[3]
    assert history == [
        ("follower", 3600, 45),
        ("unreachable", 45, 20),
        ("follower", 20, 0),
    ]


def test_peers_are_not_marked_unreachable_right_after_startup():
    starting = report((DISCONNECTED, 2, 0, 3600, 3599), (CONNECTED, 2, 0, 3599, None))
    assert shown({2: False}, {1: starting})[2] == [("follower", 3599, 0)]


def test_state_of_a_member_on_an_older_release_is_unknown_unless_it_is_leader():
    seen = report((CONNECTED, 2, 0, 3600, None), (LEADS, 2, 7, 600, 60))
    history = shown({2: True}, {1: seen})[2]
    assert history == [("unknown", 3600, 600), ("leader", 600, 60), ("unknown", 60, 0)]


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
