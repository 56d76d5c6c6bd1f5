"""Reporting v2 events and expirations to observers."""

from __future__ import annotations

from kvd.store.state_machine import EmulatedV2Write, MissedChanges
from kvd.store.v2.machine import V2

from .conftest import Subject, restore


def steps(observed):
    return [
        (change.action, change.key, change.event().etcd_index) for change in observed
    ]


def test_observer_receives_every_event_including_ttl_refreshes(subject):
    observed = []
    subject.set("/before", "1")
    subject.v2.observe_changes(observed.append)
    subject.set("/a", "1")
    subject.update("/a", refresh=True)
    subject.delete("/a")
    subject.delete("/a")  # rejected
    assert steps(observed) == [
        ("set", "/a", 2),
        ("update", "/a", 3),
        ("delete", "/a", 4),
    ]
    assert [change.time_ns for change in observed] == [subject.now] * 3


def test_expired_nodes_trigger_the_expiry_callback(subject):
    observed = []
    for name in ("/a", "/b"):
        subject.set(name, "1", expiration_ns=subject.now + 1)
        subject.sync(subject.now + 2)
        subject.v2.on_expired(observed.append)
    assert [(event.node.key, event.etcd_index) for event in observed] == [("/b", 4)]


def test_snapshot_restore_reports_each_new_event_to_the_observer_once(subject):
    behind, observed = V2(), []
    behind.observe_changes(observed.append)
    subject.set("/a", "1")
    restore(behind, subject.v2)
    subject.set("/a", "2")
    restore(behind, subject.v2)
    assert steps(observed) == [("set", "/a", 1), ("set", "/a", 2)]
    assert observed[1].event().prev.value == "1"


def test_snapshot_restore_tells_the_observer_of_events_missing_from_the_history():
    subject = Subject(lambda: V2(history_max=2))
    behind, observed = V2(history_max=2), []
    behind.observe_changes(observed.append)
    for value in "12345":
        subject.set("/a", value)
    subject.v2.emulate_v2_writes([EmulatedV2Write("set", "/0/version", "3.4")])
    restore(behind, subject.v2)
    assert observed[0] == MissedChanges("v2", 1, 4)
    assert steps(observed[1:]) == [("set", "/a", 5)]
