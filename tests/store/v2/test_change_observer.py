"""Reporting v2 events and expirations to observers."""

from __future__ import annotations

from kvd.store.state_machine import EmulatedV2Write, MissedChanges
from kvd.store.v2.machine import V2

from .conftest import Subject, restore


def steps(noted):
    return [(past.action, past.key, past.event().etcd_index) for past in noted]


def test_observer_receives_every_event_including_ttl_refreshes(subject):
    noted = []
    subject.set("/before", "1")
    subject.v2.observe_changes(noted.append)
    subject.set("/a", "1")
    subject.update("/a", refresh=True)
    subject.delete("/a")
    subject.delete("/a")  # rejected
    assert steps(noted) == [("set", "/a", 2), ("update", "/a", 3), ("delete", "/a", 4)]
    assert [past.time_ns for past in noted] == [subject.now] * 3


def test_expired_nodes_trigger_the_expiry_callback(subject):
    noted = []
    for name in ("/a", "/b"):
        subject.set(name, "1", expiration_ns=subject.now + 1)
        subject.sync(subject.now + 2)
        subject.v2.on_expired(noted.append)
    assert [(event.node.key, event.etcd_index) for event in noted] == [("/b", 4)]


def test_snapshot_restore_reports_each_new_event_to_the_observer_once(subject):
    behind, noted = V2(), []
    behind.observe_changes(noted.append)
    subject.set("/a", "1")
    restore(behind, subject.v2)
    subject.set("/a", "2")
    restore(behind, subject.v2)
    assert steps(noted) == [("set", "/a", 1), ("set", "/a", 2)]
    assert noted[1].event().prev.value == "1"


def test_snapshot_restore_tells_the_observer_of_events_missing_from_the_history():
    subject = Subject(lambda: V2(history_max=2))
    behind, noted = V2(history_max=2), []
    behind.observe_changes(noted.append)
    for value in "12345":
        subject.set("/a", value)
    subject.v2.emulate_v2_writes([EmulatedV2Write("set", "/0/version", "3.4")])
    restore(behind, subject.v2)
    assert noted[0] == MissedChanges("v2", 1, 4)
    assert steps(noted[1:]) == [("set", "/a", 5)]
