"""Lanes of members: leading, following, silent, unknown."""

from kvd.frontend.ui.timelines import (
    TimelineSpan,
    TimelineState,
    build_timelines,
    clip_timeline,
    merge_leaderships,
)
from tests.frontend.ui.reports import HEARD, LEADS, MISSED, NOW, ago, report


def shown(members, reports):
    """The lanes, as state and seconds ago."""
    found = build_timelines(members, reports, merge_leaderships(reports.values()))
    return {
        member_id: [
            (each.state.value, (NOW - each.begin) / 1000, (NOW - each.end) / 1000)
            for each in lane
        ]
        for member_id, lane in found.items()
    }


def test_others_remember_who_led_while_a_member_was_down():
    reports = {
        1: report((LEADS, 1, 7, 60, None), began=60),
        2: report(
            (LEADS, 1, 6, 3600, 90), (MISSED, 1, 0, 90, 50), (LEADS, 1, 7, 59, None)
        ),
    }
    assert shown({1: False, 2: False}, reports) == {
        1: [("leads", 3600, 90), ("silent", 90, 60), ("leads", 60, 0)],
        2: [("follows", 3600, 0)],
    }


def test_a_term_ends_when_the_next_has_a_leader():
    slow = report((LEADS, 1, 6, 100, 40), (LEADS, 2, 7, 40, None))
    quick = report((LEADS, 1, 6, 100, 52), (LEADS, 2, 7, 50, None))
    first, second = merge_leaderships([slow, quick])
    assert (first.member_id, first.term, first.end) == (1, 6, ago(50))
    assert (second.member_id, second.begin, second.end) == (2, ago(50), NOW)


def test_a_member_is_silent_while_nobody_hears_it():
    reports = {
        1: report(
            (HEARD, 3, 0, 3600, 50), (MISSED, 3, 0, 50, 20), (HEARD, 3, 0, 20, None)
        ),
        2: report((HEARD, 3, 0, 3600, 45), (MISSED, 3, 0, 45, None)),
    }
    lane = shown({3: False}, reports)[3]
    assert lane == [("follows", 3600, 45), ("silent", 45, 20), ("follows", 20, 0)]


def test_a_member_that_has_just_started_has_missed_nobody():
    starting = report((MISSED, 2, 0, 3600, 3599), (HEARD, 2, 0, 3599, None))
    assert shown({2: False}, {1: starting})[2] == [("follows", 3599, 0)]


def test_a_member_of_an_older_release_is_unknown_but_where_it_leads():
    seen = report((HEARD, 2, 0, 3600, None), (LEADS, 2, 7, 600, 60))
    lane = shown({2: True}, {1: seen})[2]
    assert lane == [("unknown", 3600, 600), ("leads", 600, 60), ("unknown", 60, 0)]


def test_a_window_cuts_lanes():
    lane = [
        TimelineSpan(10, 20, TimelineState.FOLLOWS),
        TimelineSpan(20, 30, TimelineState.SILENT),
    ]
    assert clip_timeline(lane, 5, 25) == [
        TimelineSpan(10, 20, TimelineState.FOLLOWS),
        TimelineSpan(20, 25, TimelineState.SILENT),
    ]
    assert clip_timeline(lane, 40, 50) == []
    assert clip_timeline(lane, 12, 14) == [TimelineSpan(12, 14, TimelineState.FOLLOWS)]
