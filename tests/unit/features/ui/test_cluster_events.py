"""Tests for the descriptions of cluster events in the web UI."""

import pytest

from kvd.features.ui.cluster_events import MemberNames, build_cluster_events
from kvd.features.ui.timeline import Incident, MemberKind, Note
from tests.unit.features.ui.reports import MEMBERS, ago, listed, period

LEARNER = listed(4, kind=MemberKind.LEARNER)
UNSTARTED = LEARNER._replace(name="host:2380", has_run=False)


def note(seconds_ago, incident, member_id, number=0):
    return Note(incident, member_id, number, ago(seconds_ago), ago(seconds_ago))


def texts(*periods, notes=()):
    found = build_cluster_events(periods, notes, MemberNames(periods, {}))
    assert found == sorted(found, key=lambda item: item.time)
    return [item.text for item in found]


def test_election_event_states_the_leader_the_term_and_the_time_without_a_leader():
    assert texts(
        period(900, 60, term=6),
        period(48, 30, leader=2, term=7),
        notes=[note(48, Incident.ELECTED, 2, 7), note(29, Incident.ELECTED, 9, 8)],
    ) == [
        "m1 became leader in term 6 by this time.",
        "m2 became leader in term 7, after up to 12 s without a leader.",
        "9 became leader in term 8.",
    ]


@pytest.mark.parametrize(
    ("before", "after", "changes"),
    [
        (None, UNSTARTED, ["host:2380 was added to the cluster as a learner."]),
        (
            None,
            listed(4),
            [
                "m4 was added to the cluster as a voting member.",
                "m4 joined the cluster.",
            ],
        ),
        (UNSTARTED, LEARNER, ["m4 joined the cluster."]),
        (LEARNER, listed(4), ["m4 was promoted to a voting member."]),
        (listed(4), LEARNER, ["m4 was demoted to a learner."]),
        (
            LEARNER,
            listed(4, kind=MemberKind.READ_REPLICA),
            ["m4 became a read replica."],
        ),
        (LEARNER, LEARNER._replace(name="x"), ["x was renamed from m4 to x."]),
        (LEARNER, LEARNER._replace(peer_urls="u"), ["m4 moved to the peer URL u."]),
        (LEARNER, None, ["m4, a learner, was removed from the cluster."]),
    ],
)
def test_every_change_of_the_member_list_is_an_event(before, after, changes):
    one, other = ((*MEMBERS, item) if item else MEMBERS for item in (before, after))
    periods = period(90, 60, members=one), period(60, 0, members=other)
    assert texts(*periods)[1:] == changes


def test_removal_ends_an_outage_without_a_recovery():
    assert texts(
        period(90, 60),
        period(60, 30, unreachable={3}, cut_links={(2, 3)}),
        period(30, 0, members=MEMBERS[:2]),
    )[1:] == [
        "m3 became unreachable.",
        "m2 and m3 could not reach each other.",
        "m3, a voting member, was removed from the cluster.",
    ]


def test_change_during_a_long_gap_claims_no_exact_time():
    periods = period(90, 60), period(20, 0, unreachable={3})
    assert texts(*periods)[1:] == ["m3 became unreachable by this time."]


def test_concurrent_snapshots_are_merged_into_one_event():
    def wrote(*members, at):
        return [
            note(at - item, Incident.SNAPSHOT, item, 14_000_000) for item in members
        ]

    notes = [*wrote(1, 2, 3, at=900), *wrote(2, at=300), *wrote(1, 3, at=90)]
    assert texts(period(999, 0), notes=notes)[1:] == [
        "m1, m2 and m3 wrote a snapshot of 14 MB.",
        "m2 wrote a snapshot of 14 MB.",
        "m1 and m3 wrote a snapshot of 14 MB.",
    ]


def test_each_note_is_described_with_its_number():
    notes = [
        note(60, Incident.LOW_SPACE, 1, 61_000_000),
        note(50, Incident.SPACE_RECOVERED, 1, 900_000_000),
        note(40, Incident.NO_VOTES, 2, 8),
        note(30, Incident.RECONNECTED, 3, 412),
        note(20, Incident.DEPOSED_BY_FSYNC, 1, 1900),
        note(10, Incident.DEPOSED_BY_STALL, 1, 9000),
    ]
    assert texts(period(999, 0), notes=notes)[1:] == [
        "m1 is rejecting writes: only 61 MB of disk space is free.",
        "m1 has enough disk space again.",
        "m2 is campaigning but receives no votes.",
        "m3 is catching up, 412 entries behind.",
        "m1 lost leadership: an fsync took 1.9 s.",
        "m1 lost leadership: its event loop stalled for 9.0 s.",
    ]
