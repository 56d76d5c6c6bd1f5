"""Reporting v3 revisions and lease expirations to observers."""

from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import is_deletion
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion


def restore(into, subject):
    section = subject.v3.snapshot()
    run_to_completion(
        into.prepare_restore(version=section.version, chunks=section.chunks)
    )()


def test_observer_is_called_after_each_new_revision(subject):
    observed = []
    subject.put(b"a", b"1")
    subject.v3.observe_changes(lambda store: observed.append(store.revision))
    subject.put(b"a", b"2")
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"b", value=b"3"))
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a"))
    subject.txn(success=[put, deletion])
    subject.delete(b"nothing")
    assert observed == [3, 4]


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


def test_expiry_callback_receives_the_timestamp_of_the_request(subject):
    observed = []
    subject.grant(1)
    subject.v3.lease_expired = lambda *lease: observed.append(lease)
    request = pb.Request(lease_revoke=pb.LeaseRevokeRequest(ID=1))
    subject.v3.apply(index=2, time_ns=123, body=encode_internal_request(request))
    assert observed == [(1, 123, 0)]


def test_observer_receives_each_store_that_is_restored_from_a_snapshot(subject):
    behind, observed = V3(), []
    behind.observe_changes(lambda store: observed.append(store.revision))
    for key in (b"a", b"b"):
        subject.put(key, b"1")
        subject.put(key, b"2")
        restore(behind, subject)
    assert observed == [3, 5]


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
