"""Tests for the table that maps store indexes to times."""

from __future__ import annotations

from kvd.frontend.ui.index_times import PAIRS_MAX, IndexTimes

MINUTE = 60_000


def test_time_estimate_for_an_index_is_within_a_minute_or_3_percent_of_its_age():
    table = IndexTimes()
    minutes = 400 * 24 * 60
    for minute in range(minutes):
        table.add(10 * minute, minute * MINUTE)
        assert len(table._times) < PAIRS_MAX
    assert table.oldest_time_ms == 0
    now = (minutes - 1) * MINUTE
    for minute in range(0, minutes, 997):
        found = table.time_of_index(10 * minute + 5)
        assert 0 <= minute * MINUTE - found <= max(MINUTE, (now - found) * 3 // 100)


def test_estimated_times_of_indexes_stay_correct_across_idle_hours():
    table = IndexTimes()
    table.add(5, 0)
    table.add(9, 300 * MINUTE)
    assert table.time_of_index(4) is None
    assert table.time_of_index(8) == 0
    assert table.time_of_index(10) == 300 * MINUTE
    assert IndexTimes().oldest_time_ms is None
