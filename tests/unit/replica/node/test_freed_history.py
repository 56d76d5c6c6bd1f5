"""A bug frees v3 history that one of a member's own readers still needs."""

import pytest

from kvd.errors import InvariantViolated
from kvd.replica.apply.checksums import CHECK_REQUEST, NAME
from kvd.store.mvcc.revision_pins import RevisionPins
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put
from tests.unit.store.mvcc.long_reads import Workload


@pytest.fixture(autouse=True)
def ignored_pins(monkeypatch):
    monkeypatch.setattr(RevisionPins, "oldest", lambda _: None)


def start_member(workload, **settings):
    cluster = FakeCluster(1, **settings)
    cluster[1].more_machines = [workload.v3]
    return cluster.start(), cluster[1]


def free_history_during_the_next_read(cluster, workload):
    while not workload.v3.reader.store.is_pinned:
        cluster.step()
    workload.write_randomly()
    workload.compact()
    workload.subject.collect_all_garbage()
    cluster.run(1.0)


def assert_stopped_by_the_pin(member, logged_failures):
    (error,) = member.fatal
    assert isinstance(error, InvariantViolated)
    assert "was freed during a read" in str(error)
    logged_failures.clear()


def test_snapshot_is_not_committed_and_stops_the_member(logged_failures):
    workload = Workload()
    cluster, member = start_member(workload, snapshot_count=20)
    for number in range(30):
        put(member, f"/{number}", "value")
    free_history_during_the_next_read(cluster, workload)
    assert_stopped_by_the_pin(member, logged_failures)
    assert member.disk.snapshot is None


def test_checksum_is_not_reported_and_stops_the_member(logged_failures):
    workload = Workload()
    cluster, member = start_member(workload)
    member.node._propose_without_waiting(NAME, CHECK_REQUEST)
    free_history_during_the_next_read(cluster, workload)
    assert_stopped_by_the_pin(member, logged_failures)
    assert member.applier.checksums.by_member == {}
    assert not member.applier.checksums.mismatch_seen
