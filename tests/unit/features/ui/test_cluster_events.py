"""Tests for the descriptions of cluster events in the web UI."""

from math import nan

from kvd.features.ui.cluster_events import build_cluster_events, explain_lost_leadership
from kvd.features.ui.member_history import Incident, IncidentRecord
from kvd.features.ui.metric_rings import SampledMetric, Samples
from kvd.features.ui.state_history import build_state_histories, merge_leaderships
from tests.unit.features.ui.reports import CONNECTED, DISCONNECTED, LEADS, ago, report

NAMES = {1: "etcd-1", 2: "etcd-2", 3: "etcd-3"}


def texts(*reports, notes=()):
    known = dict(enumerate(reports, 1))
    led = merge_leaderships(known)
    found = build_cluster_events(
        names=NAMES,
        former={8: "etcd-8"},
        leaderships=led,
        state_histories=build_state_histories(dict.fromkeys(NAMES, False), known, led),
        notes=notes,
    )
    assert found == sorted(found, key=lambda item: item.time)
    return [item.text for item in found]


def test_election_event_states_the_leader_the_term_and_the_time_without_a_leader():
    seen = report(
        (LEADS, 1, 6, 900, 60), (LEADS, 2, 7, 58.6, 30), (LEADS, 9, 8, 30, None)
    )
    assert texts(seen) == [
        "etcd-1 became leader in term 6.",
        "etcd-2 became leader in term 7, after 1.4 s without a leader.",
        "9 became leader in term 8.",  # a removed member
    ]


def test_events_keep_the_name_of_a_removed_member():
    seen = report((LEADS, 8, 6, 900, 60), (LEADS, 1, 7, 60, None))
    notes = [IncidentRecord(ago(at), Incident.REMOVED, 8) for at in (58, 60, 59)]
    notes.append(IncidentRecord(ago(50), Incident.REMOVED, 9))  # name unknown
    assert texts(seen, notes=notes) == [
        "etcd-8 became leader in term 6.",
        "etcd-1 became leader in term 7.",
        "etcd-8 was removed from the cluster.",
        "9 was removed from the cluster.",
    ]


def test_outage_and_recovery_of_a_member_produce_events():
    seen = report(
        (CONNECTED, 3, 0, 900, 60),
        (DISCONNECTED, 3, 0, 60, 48),
        (CONNECTED, 3, 0, 48, None),
    )
    notes = [
        IncidentRecord(ago(47), Incident.RECONNECTED, 3, 412),
        IncidentRecord(ago(40), Incident.CAUGHT_UP, 3),
        IncidentRecord(ago(40), Incident.CAUGHT_UP, 9),  # a removed member
    ]
    assert texts(seen, notes=notes) == [
        "etcd-3 became unreachable.",
        "etcd-3 is reachable again, 412 entries behind.",
        "etcd-3 has caught up.",
    ]


def test_concurrent_snapshots_are_merged_into_one_event():
    def wrote(*members, at):
        return [
            IncidentRecord(ago(at - member), Incident.SNAPSHOT, member, 14_000_000)
            for member in members
        ]

    notes = [*wrote(1, 2, 3, at=900), *wrote(2, at=300), *wrote(1, 3, at=90)]
    assert texts(report(), notes=notes) == [
        "All members wrote a snapshot of 14 MB.",
        "etcd-2 wrote a snapshot of 14 MB.",
        "etcd-1 and etcd-3 wrote a snapshot of 14 MB.",
    ]


def test_low_disk_space_and_failed_elections_are_listed_as_cluster_events():
    notes = [
        IncidentRecord(ago(30), Incident.LOW_SPACE, 1, 61_000_000),
        IncidentRecord(ago(20), Incident.SPACE_RECOVERED, 1, 900_000_000),
        IncidentRecord(ago(10), Incident.NO_VOTES, 2, 8),
    ]
    assert texts(report(), notes=notes) == [
        "etcd-1 is rejecting writes: only 61 MB of disk space is free.",
        "etcd-1 has enough disk space again.",
        "etcd-2 is campaigning but receives no votes.",
    ]


def test_lost_leadership_is_attributed_to_slow_fsync_or_loop_stall():
    led = merge_leaderships(
        {3: report((LEADS, 1, 6, 900, 60), (LEADS, 2, 7, 60, None))}
    )

    def texts_with(*, sync_ms=3.0, loop_ms=1.0, at=60, names=NAMES):
        sample = [nan] * len(SampledMetric)
        sample[SampledMetric.SYNC_MS], sample[SampledMetric.LOOP_MS] = sync_ms, loop_ms
        one = Samples(1, ago(at) // 1000, tuple((item,) for item in sample))
        return [item.text for item in explain_lost_leadership(names, led, {1: one})]

    assert texts_with() == []
    slow = ["etcd-1 lost leadership: an fsync took 1.9 s."]
    assert texts_with(sync_ms=1900, loop_ms=600) == slow
    assert texts_with(loop_ms=9000, at=52) == [
        "etcd-1 lost leadership: its event loop stalled for 9.0 s."
    ]
    assert texts_with(sync_ms=1900, at=300) == []
    assert texts_with(sync_ms=1900, names={2: "etcd-2"}) == []
