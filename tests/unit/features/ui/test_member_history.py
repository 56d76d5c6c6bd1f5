"""Tests for a member's record of leaders and peer connectivity."""

from kvd.features.ui.member_history import (
    NOTES_MAX,
    SPANS_MAX,
    Incident,
    IncidentRecord,
    MemberHistory,
    PeerState,
    PeerStateInterval,
)


def observe(history, now, *, leader=0, term=1, connected=()):
    history.record_peer_states(
        now,
        leader=leader,
        term=term,
        others=frozenset({2, 3}),
        connected=frozenset(connected),
    )


def test_peer_state_interval_ends_when_the_peers_state_changes():
    history = MemberHistory(100)
    observe(history, 100, leader=2, term=7, connected={2, 3})
    observe(history, 200, leader=2, term=7, connected={2, 3})
    observe(history, 300, term=7, connected={3})
    assert set(history.state_intervals) == {
        PeerStateInterval(PeerState.LEADS, 2, 7, 100, 300),
        PeerStateInterval(PeerState.CONNECTED, 2, 0, 100, 300),
        PeerStateInterval(PeerState.DISCONNECTED, 2, 0, 300),
        PeerStateInterval(PeerState.CONNECTED, 3, 0, 100),
    }


def test_member_history_keeps_a_limited_number_of_state_periods_and_incidents():
    history = MemberHistory(0)
    for now in range(SPANS_MAX + 10):
        observe(history, now, leader=2, term=now, connected={2, 3})
        history.record_incident(IncidentRecord(now, Incident.SNAPSHOT, 1, now))
    assert len(history.state_intervals) == SPANS_MAX + 3
    assert len(history.incidents) == NOTES_MAX
    assert history.incidents[-1].time == now
