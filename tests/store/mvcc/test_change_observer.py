"""Reporting v3 revisions and lease expirations to observers."""

from __future__ import annotations

from kvd.store.mvcc import change_log, machine
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import is_deletion, value_of
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import MissedChanges, run_to_completion


def restore(into, subject):
    section = subject.v3.snapshot()
    run_to_completion(
        into.prepare_restore(version=section.version, chunks=section.chunks)
    )()


def summarize(summary):
    """Summarize a revision as (revision, count, [(key, old value, new value)])."""
    changes = [
        (
            key,
            None if before is None else value_of(before),
            None if is_deletion(change) else value_of(change),
        )
        for key, change, before in summary.changes
    ]
    return summary.revision, summary.count, changes


def test_observer_receives_each_revision_with_the_previous_values_of_its_keys(subject):
    observed = []
    subject.put(b"a", b"1")
    subject.v3.observe_changes(observed.append)
    subject.put(b"a", b"2")
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"b", value=b"3"))
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a"))
    subject.txn(success=[put, deletion])
    subject.delete(b"nothing")
    assert [summarize(summary) for summary in observed] == [
        (3, 1, [(b"a", b"1", b"2")]),
        (4, 2, [(b"b", None, b"3"), (b"a", b"2", None)]),
    ]


def test_changed_keys_can_be_looked_up_for_a_retained_revision(subject):
    for key in (b"a", b"b"):
        subject.put(key)
    subject.delete(b"a", range_end=b"c")
    deleted = [
        (key, is_deletion(change)) for key, change in subject.v3.changes_at(4).items()
    ]
    assert deleted == [(b"a", True), (b"b", True)]
    assert [key for key, _ in subject.v3.changes_at(3).items()] == [b"b"]
    for revision in (0, 5):
        assert not subject.v3.changes_at(revision)


def test_only_leases_expired_by_the_leader_trigger_the_expiry_callback(subject):
    def expire(lease):
        request = pb.Request(lease_revoke=pb.LeaseRevokeRequest(ID=lease))
        subject.apply(encode_internal_request(request))

    observed = []
    for lease in range(1, 5):
        subject.grant(lease)
    subject.put(b"a", lease=3)
    expire(1)
    subject.v3.lease_expired = lambda *lease: observed.append(lease)
    subject.revoke(2)
    expire(3)
    expire(4)
    assert [(lease, revision) for lease, _, revision in observed] == [(3, 3), (4, 0)]


def test_observer_receives_each_revision_with_the_timestamp_of_its_request():
    v3, observed = V3(), []
    v3.observe_changes(observed.append)
    request = pb.Request(put=pb.PutRequest(key=b"a"))
    v3.apply(index=1, time_ns=123, body=request.SerializeToString())
    assert [summary.time_ns for summary in observed] == [123]


def test_number_of_changes_reported_to_the_observer_per_revision_is_capped(
    subject, monkeypatch
):
    observed = []
    for key in (b"a", b"b", b"c"):
        subject.put(key)
    subject.v3.observe_changes(observed.append)
    monkeypatch.setattr("kvd.store.mvcc.transaction.OBSERVED_CHANGES_MAX", 2)
    subject.delete(b"\0", range_end=b"\0")
    assert [summarize(summary)[:2] for summary in observed] == [(5, 3)]
    assert [key for key, _, _ in summarize(observed[0])[2]] == [b"a", b"b"]


def test_observer_is_told_of_the_latest_revisions_in_a_restored_snapshot(
    subject, monkeypatch
):
    monkeypatch.setattr(machine, "OBSERVED_CHANGES_MAX", 3)
    behind, observed = V3(), []
    behind.observe_changes(observed.append)
    for value in (b"1", b"2"):
        subject.put(b"a", value)
    restore(behind, subject)
    assert [summarize(summary) for summary in observed] == [
        (2, 1, [(b"a", None, b"1")]),
        (3, 1, [(b"a", b"1", b"2")]),
    ]
    assert {summary.time_ns for summary in observed} == {0}
    observed.clear()
    subject.put(b"b")
    subject.put(b"c")
    subject.delete(b"\0", range_end=b"\0")
    restore(behind, subject)
    missed, summary = observed
    assert missed == MissedChanges("v3", 4, 5)
    assert summarize(summary)[:2] == (6, 3)
    assert change_log.OBSERVED_CHANGES_MAX > 3


def test_copy_of_a_revisions_changes_stays_readable_after_compaction(subject):
    for key in (b"a", b"bc"):
        subject.put(key)
    subject.delete(b"a", range_end=b"c")
    changes = subject.v3.changes_at(4)
    subject.compact(subject.put(b"z").revision)
    while subject.v3.publish():
        pass
    subject.collect_all_garbage()
    assert not subject.v3.changes_at(4)
    assert [key for key, _ in changes.items()] == [b"a", b"bc"]
    assert changes.total_key_bytes() == 3
