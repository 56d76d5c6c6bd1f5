"""Tests for one copy of the timeline, and for the rule that merges the copies."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from kvd.features.ui.timeline import (
    NOTES_MAX,
    PERIODS_MAX,
    Incident,
    Note,
    Period,
    Timeline,
)
from tests.unit.features.ui.reports import view

TIMES = st.integers(0, 30)


@given(st.lists(st.tuples(TIMES, TIMES, st.integers(1, 3))))
def test_each_moment_keeps_the_first_view_that_was_added_for_it(added):
    timeline, model = Timeline(), {}
    for begin, end, term in added:
        timeline.add(Period(begin, end, view(term=term)))
        model = dict.fromkeys(range(begin, end), term) | model
    periods = timeline.periods
    assert model == {t: it.view.term for it in periods for t in range(it.begin, it.end)}
    for before, after in pairwise(periods):
        assert before.end <= after.begin
        assert (before.end, before.view) != (after.begin, after.view)
    assert {record for record, _ in timeline.records_after(0)} == set(periods)


def test_note_that_returns_from_a_peer_with_another_clock_is_not_new():
    timeline, note = Timeline(), Note(Incident.ELECTED, 1, 7, 1000, 1000)
    timeline.add(note)
    timeline.add(note.shifted(3))
    assert [item.time for item in timeline.notes] == [1000]
    assert not list(timeline.records_after(1))


def test_timeline_drops_its_oldest_records_and_snapshots_displace_no_election():
    timeline = Timeline()
    timeline.add(Note(Incident.ELECTED, 1, 7, 0, 0))
    for time in range(1, PERIODS_MAX + 11):
        timeline.add(Period(time, time + 1, view(term=time)))
        timeline.add(Note(Incident.SNAPSHOT, 1, 14, time, time))
    assert [it.begin for it in timeline.periods] == list(range(11, time + 1))
    election, *snapshots = timeline.notes
    assert election.incident is Incident.ELECTED
    assert [it.time for it in snapshots] == list(range(time + 1))[-NOTES_MAX:]
    assert len(list(timeline.records_after(0))) == PERIODS_MAX + NOTES_MAX + 1
