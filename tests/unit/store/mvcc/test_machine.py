"""The v3 state machine: requests, alarms, snapshots and replaced stores."""

from random import Random

import pytest

from kvd.base import sorted_map
from kvd.errors import StorageError
from kvd.store.mvcc import rpc_errors, snapshot
from kvd.store.mvcc.records import encode_deletion, encode_record
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.support.sizes import sized
from tests.support.watch_listener import Listener

from .conftest import Subject, finished

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
NOSPACE, CORRUPT = 1, 2


def change_alarm(subject, kind, action="ACTIVATE", member=5):
    alarm = pb.AlarmRequest(action=action, memberID=member, alarm=kind)
    return subject.submit(alarm=alarm).value


@pytest.mark.parametrize("body", [b"\xff", b"", pb.Request().SerializeToString()])
def test_malformed_request_returns_an_internal_error(subject, body):
    assert subject.apply(body).status == rpc_errors.Status.INTERNAL


def test_compaction_revision_must_increase(subject):
    for _ in range(5):
        subject.put(b"a")
    assert subject.compact(0).revision == 6
    assert subject.compact(-1) is rpc_errors.COMPACTED
    assert subject.compact(7) is rpc_errors.FUTURE_REV
    assert subject.compact(4).revision == 6
    for revision in (0, 3, 4):
        assert subject.compact(revision) is rpc_errors.COMPACTED
    assert subject.compact(6).revision == 6


def test_nospace_alarm_blocks_only_puts_and_lease_grants(subject):
    subject.grant(7)
    subject.put(b"a")
    assert change_alarm(subject, NOSPACE) == [(5, NOSPACE)]
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))
    inner = pb.RequestOp(request_txn=pb.TxnRequest(failure=[put]))
    for rejected in (
        subject.put(b"a"),
        subject.grant(8),
        subject.txn(failure=[deletion, put]),
        subject.txn(success=[deletion, inner]),
    ):
        assert rejected is rpc_errors.NO_SPACE
    assert subject.txn(success=[deletion]).revision == 2
    assert subject.delete(b"a").revision == 3
    assert subject.revoke(7).revision == 3
    assert subject.compact(2).revision == 3
    assert change_alarm(subject, NOSPACE, "DEACTIVATE") == [(5, NOSPACE)]
    assert subject.put(b"a").revision == 4


def test_corrupt_alarm_blocks_writes_except_lease_checkpoints(subject):
    subject.grant(7)
    change_alarm(subject, CORRUPT)
    for rejected in (subject.delete(b"a"), subject.revoke(7), subject.compact(1)):
        assert rejected is rpc_errors.CORRUPT
    checkpoints = [pb.LeaseCheckpoint(ID=item, remaining_TTL=5) for item in (6, 7)]
    request = pb.LeaseCheckpointRequest(checkpoints=checkpoints)
    assert subject.submit(lease_checkpoint=request).revision == 1
    assert subject.v3.lessor.leases[7].remaining == 5


def test_an_alarm_is_listed_once_for_each_member(subject):
    for member in (5, 3, 5):
        change_alarm(subject, NOSPACE, member=member)
    assert list(subject.v3.alarms) == [(3, NOSPACE), (5, NOSPACE)]
    assert change_alarm(subject, 0) == []
    change_alarm(subject, NOSPACE, "DEACTIVATE", 3)
    assert change_alarm(subject, NOSPACE, "DEACTIVATE", 3) == []
    assert list(subject.v3.alarms) == [(5, NOSPACE)]


def test_snapshot_preserves_leases_alarms_and_attached_keys(subject):
    subject.grant(-7, 100)
    subject.grant(8)
    subject.put(b"a", lease=-7)
    subject.put(b"b", lease=-7)
    subject.put(b"b")
    change_alarm(subject, NOSPACE)
    other = subject.restored()
    assert other.v3.lessor.leases[-7].ttl == 100
    assert list(other.v3.lessor.leases[-7].keys.iter_from(b"")) == [b"a"]
    assert list(other.v3.alarms) == [(5, NOSPACE)]
    assert finished(other.v3.compute_checksum()) == finished(
        subject.v3.compute_checksum()
    )
    change_alarm(other, NOSPACE, "DEACTIVATE")
    assert other.revoke(-7).revision == 5
    assert [kv.key for kv in other.range(**EVERYTHING)[0]] == [b"b"]


def test_restoring_a_snapshot_without_a_v3_section_leaves_an_empty_store(subject):
    subject.put(b"a")
    run_to_completion(subject.v3.prepare_restore(version=0, chunks=[]))()
    assert (subject.v3.revision, subject.range(**EVERYTHING)[0]) == (1, [])


def test_snapshot_with_an_unknown_version_is_rejected(subject):
    with pytest.raises(StorageError, match="unknown version 99"):
        run_to_completion(subject.v3.prepare_restore(version=99, chunks=[]))()


def _item(kind, content=b""):
    return snapshot._encode_item(kind, content)


def _header(revision, compacted, first):
    return _item(1, snapshot._HEADER.pack(revision, compacted, first))


def _record(key, revision, version=1):
    return snapshot._encode_item(
        4,
        bytes(4)
        + pb.KeyValue(
            key=key, create_revision=revision, mod_revision=revision, version=version
        ).SerializeToString(),
    )


def _change(key, revision):
    kv = pb.KeyValue(
        key=key, create_revision=revision, mod_revision=revision, version=1
    )
    return _item(6, kv.SerializeToString())


def _deletion(key, revision):
    kv = pb.KeyValue(key=key, mod_revision=revision)
    return _item(6, pb.Event(type="DELETE", kv=kv).SerializeToString())


END = _item(7)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "is truncated"),
        (END, "the header is missing"),
        (_item(1, b"short"), "corrupt v3 snapshot"),
        (_header(3, 0, 1), "revisions in the header are inconsistent"),
        (_header(3, 4, 2), "revisions in the header are inconsistent"),
        (_header(3, 0, 5), "revisions in the header are inconsistent"),
        (_header(3, 0, 4) + _record(b"a", 4), "revision outside the expected range"),
        (_header(3, 0, 3) + _change(b"a", 4), "change has the wrong revision"),
        (_header(3, 0, 3) + _deletion(b"a", 3), "deletes a key that does not exist"),
        (_header(3, 0, 4) + _record(b"a", 2) * 2, "out of order"),
        (
            _header(3, 0, 4) + _record(b"b", 2) + _item(5, bytes(4)) + _record(b"a", 3),
            "out of order",
        ),
        (_header(3, 0, 4) * 2 + END, "corrupt v3 snapshot"),
        (_header(3, 0, 4) + END * 2, "trailing bytes"),
        (_header(3, 0, 4) + _item(99), "unknown type"),
        (_header(3, 0, 3) + END, "incomplete or has trailing bytes"),
        (_header(3, 0, 4) + END + b"more", "incomplete or has trailing bytes"),
        (
            _header(3, 0, 3) + _item(5, b"\0\0\0\2") + _change(b"a", 3) + END,
            "incomplete",
        ),
    ],
)
def test_corrupt_snapshot_is_rejected(subject, data, reason):
    with pytest.raises(StorageError, match=reason):
        run_to_completion(subject.v3.prepare_restore(version=1, chunks=[data]))()


def snapshot_with_history(subject, keys):
    for number in range(keys):
        subject.put(b"%d" % number)
    subject.compact(subject.v3.revision)
    subject.v3.publish()
    subject.collect_all_garbage()
    puts = [pb.PutRequest(key=key) for key in (b"1", b"new")]
    subject.txn(success=[pb.RequestOp(request_put=put) for put in puts])
    subject.delete(b"2")
    return b"".join(subject.v3.snapshot().chunks)


@pytest.mark.parametrize("size", [1, 37, 1 << 20])
def test_snapshot_loads_the_same_wherever_its_blocks_end(subject, size):
    data = snapshot_with_history(subject, 1300)
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    saved = subject.v3.reader.store
    loaded = run_to_completion(snapshot.decode_snapshot(chunks)).store
    assert loaded.log.first > 1300
    assert (loaded.size, loaded.live_size) == (saved.size, saved.live_size)
    assert len(loaded.live) == 1300
    for key in saved.live.iter_from(b""):
        assert loaded.live.get(key) == saved.live.get(key)
    assert max(map(len, loaded.live.runs())) <= 1024


def test_snapshot_loads_while_a_compacted_revision_is_partly_freed(subject):
    puts = [pb.RequestOp(request_put={"key": b"%d" % n}) for n in range(1000)]
    for _ in range(2):
        subject.put(b"other")
        subject.txn(success=puts)
    subject.compact(subject.v3.revision)
    subject.v3.publish()
    subject.v3.collect_garbage(10)
    assert subject.v3.reader.store.log.first == 3
    restored = subject.restored()
    assert restored.v3.reader.store.live_size == subject.v3.reader.store.live_size


def test_snapshot_that_is_truncated_anywhere_is_rejected(subject):
    data = snapshot_with_history(subject, 5)
    for size in range(len(data)):
        with pytest.raises(StorageError, match="truncated"):
            run_to_completion(snapshot.decode_snapshot([data[:size]]))


def test_store_replaced_by_a_snapshot_restore_is_freed_incrementally(subject):
    for number in range(1000):
        subject.put(b"%d" % number)
    puts = [pb.PutRequest(key=b"%d" % number) for number in range(3000)]
    subject.txn(success=[pb.RequestOp(request_put=put) for put in puts])
    chunks = list(subject.v3.snapshot().chunks)
    run_to_completion(subject.v3.prepare_restore(version=1, chunks=chunks))()
    steps = 0
    while subject.v3.has_garbage:
        subject.v3.collect_garbage(100)
        steps += 1
    assert steps > 3
    assert subject.range(**EVERYTHING)[1].count == 3000


@pytest.mark.parametrize("late", [False, True])
def test_watcher_gets_all_of_a_revision_despite_a_snapshot_restore_mid_delivery(late):
    """If ``late`` is set, the watcher is registered after the deletion."""
    subject = Subject(matches_max=50)
    keys = 3000
    for number in range(keys):
        subject.put(b"%d" % number)
    while subject.v3.publish():
        pass
    received = []

    def watch():
        subject.v3.watchers.watch(
            (b"0", b"a"),
            position=keys + 2,
            listener=Listener(lambda changes, _: received.append(len(changes)) or True),
        )

    deliver = subject.v3.watchers.notify_unsynced if late else subject.v3.publish
    if not late:
        watch()
    subject.delete(b"0", b"a")
    if late:
        subject.v3.publish()
        watch()
    for _ in range(10):
        deliver()
    chunks = list(subject.v3.snapshot().chunks)
    run_to_completion(subject.v3.prepare_restore(version=1, chunks=chunks))()
    while deliver():
        subject.v3.collect_garbage(1)
    assert received == [keys]


def test_hash_kv_rejects_compacted_and_future_revisions(subject):
    for _ in range(4):
        subject.put(b"a")
    subject.compact(3)
    for revision, rejection in ((2, rpc_errors.COMPACTED), (6, rpc_errors.FUTURE_REV)):
        with pytest.raises(RequestRejected) as rejected:
            subject.v3.reader.hash_kv(revision)
        assert rejected.value.rejection is rejection


def test_checksum_of_a_large_store_is_computed_incrementally():
    subject = Subject()
    for number in range(40):
        subject.put(b"%d" % (number % 30), b"x" * 100_000)
    for _ in range(2):
        for make in (lambda: subject.v3.reader.hash_kv(0), subject.v3.compute_checksum):
            assert sum(1 for _ in make()) >= 2
        subject.compact(subject.v3.revision)
        while subject.v3.publish():
            pass
        subject.collect_all_garbage()


def test_reads_stay_correct_after_garbage_collecting_a_long_history():
    subject, count = Subject(), sized(21_000, small=11_000)
    for number in range(count):
        subject.put(b"%d" % (number % 7))
        subject.v3.publish()
    subject.compact(count - 500)
    subject.collect_all_garbage()
    for revision in (count - 500, count - 250, count + 1):
        found = subject.range(**EVERYTHING, revision=revision)[0]
        newest = {kv.mod_revision for kv in found}
        assert newest == set(range(revision - 6, revision + 1))


def test_v3_store_proposes_nothing_on_a_timer_and_ignores_emulated_v2_writes(
    subject,
):
    assert subject.v3.due_requests(time_ns=1) == ()
    subject.v3.emulate_v2_writes([])
    assert subject.v3.revision == 1


@pytest.mark.source_only("patches compiled code")
def test_read_only_transaction_is_validated_and_evaluated_without_raft(
    subject, monkeypatch
):
    subject.put(b"a")
    subject.put(b"b")
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=5))
    compare = pb.Compare(**EVERYTHING, target="VERSION", version=1)
    txn = pb.TxnRequest(compare=[compare], failure=[read])
    done = finished(subject.v3.reader.evaluate_read_only_txn(txn))
    assert (done.revision, done.value.succeeded) == (3, True)
    with pytest.raises(RequestRejected, match="future revision"):
        finished(
            subject.v3.reader.evaluate_read_only_txn(pb.TxnRequest(success=[read]))
        )
    monkeypatch.setattr("kvd.store.mvcc.txn_costs._TXN_COST_BASE", 0)
    with pytest.raises(RequestRejected, match="too many operations"):
        finished(
            subject.v3.reader.evaluate_read_only_txn(
                pb.TxnRequest(compare=[compare] * 100)
            )
        )


def test_snapshot_built_from_records_and_changes_restores_keys_leases_and_users(
    subject,
):
    """The history includes leases, users, and changes after the compaction."""
    subject.submit(user_add=pb.AuthUserAddRequest(name="ann"))
    subject.submit(role_add=pb.AuthRoleAddRequest(name="web"))
    record = encode_record(
        b"a", create_revision=2, mod_revision=2, version=1, value=b"1", lease=7
    )
    history = snapshot.encode_history(
        revision=4,
        compacted=3,
        records=[(0, record)],
        changes=[[encode_deletion(b"a", 4)]],
        leases={7: 60},
        accounts=subject.v3.accounts,
    )
    other = Subject()
    run_to_completion(other.v3.prepare_restore(version=1, chunks=history))()
    assert other.v3.revision == 4
    assert other.v3.lessor.leases.keys() == {7}
    assert other.v3.accounts.users.keys() == {"ann"}
    assert other.v3.accounts.roles.keys() == {"web"}
    assert other.range(b"a")[0] == []
    assert other.range(b"a", revision=3)[0][0].value == b"1"


def test_oldest_watchable_revision_advances_with_compaction(subject):
    assert subject.v3.watchers.oldest_watchable_revision == 0
    for _ in range(3):
        subject.put(b"a")
    subject.compact(3)
    subject.collect_all_garbage()
    assert subject.v3.watchers.oldest_watchable_revision == 3


def test_count_and_scan_cover_the_keys_of_a_range_up_to_the_limit(subject):
    for key in (b"a", b"b", b"c"):
        subject.put(key)
    assert subject.v3.count((b"b", None)) == 2
    keys, records = subject.v3.reader.scan((b"a", b"c"), 1)
    assert keys == [b"a"]
    assert pb.KeyValue.FromString(records[0]).key == b"a"


def test_export_in_etcds_boltdb_format_uses_revisions_as_keys(subject):
    subject.put(b"a")
    subject.delete(b"a")
    items = [item for step in subject.v3.reader.export_key_bucket()() for item in step]
    names = [
        (2).to_bytes(8) + b"_" + bytes(8),
        (3).to_bytes(8) + b"_" + bytes(8) + b"t",
    ]
    assert [name for name, _ in items] == names


@pytest.mark.source_only("patches compiled code")
def test_the_number_of_alarms_has_a_limit(subject, monkeypatch):
    monkeypatch.setattr("kvd.store.mvcc.alarms.ALARMS_MAX", 1)
    change_alarm(subject, NOSPACE)
    alarm = pb.AlarmRequest(action="ACTIVATE", memberID=6, alarm=NOSPACE)
    assert subject.submit(alarm=alarm) is rpc_errors.TOO_MANY_REQUESTS


@pytest.mark.source_only("patches compiled code")
def test_snapshot_preserves_sub_revisions(subject, monkeypatch):
    """The test also checks that dropping the sub-revisions would be detected."""

    def names(v3):
        return [item for items in v3.reader.export_key_bucket()() for item in items]

    puts = [pb.PutRequest(key=key) for key in (b"b", b"a", b"c")]
    subject.txn(success=[pb.RequestOp(request_put=put) for put in puts])
    subject.put(b"d")
    subject.compact(3)
    subject.v3.publish()
    subject.collect_all_garbage()
    expected = names(subject.v3)
    assert names(subject.restored().v3) == expected
    monkeypatch.setattr(snapshot, "_sub_revision_of", lambda store, record: 0)
    assert names(subject.restored().v3) != expected


@pytest.mark.parametrize("singles", [253, 254, 255])
@pytest.mark.parametrize("is_last", [False, True])
def test_snapshot_round_trips_wherever_a_chunk_boundary_falls(
    subject, singles, is_last
):
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in (b"a", b"b")]
    subject.txn(success=puts)
    for number in range(singles):
        subject.put(b"%d" % number, b"")
    if not is_last:
        subject.txn(success=puts)
    assert subject.restored().range(b"0", b"c")[0] == subject.range(b"0", b"c")[0]


def test_snapshot_packs_changes_of_any_size_into_nearly_full_chunks(subject):
    for size in range(900, 1100):  # Short changes use precomputed headers.
        subject.put(b"%d" % size, b"x" * size)
    sizes = [len(chunk) for chunk in subject.v3.snapshot().chunks]
    assert all(58 << 10 < size <= 60 << 10 for size in sizes[1:-1])
    assert len(sizes) > 3
    assert subject.restored().range(b"0", b"a")[0] == subject.range(b"0", b"a")[0]


def test_reported_database_size_is_never_zero(subject):
    assert subject.v3.database_size > subject.v3.size
    subject.put(b"a", bytes(1 << 20))
    assert subject.v3.database_size == subject.v3.size


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("compacted", [False, True])
def test_history_in_random_key_order_is_restored_with_its_sizes(
    subject, monkeypatch, compacted
):
    monkeypatch.setattr(sorted_map, "_RUN_MAX", 3)
    monkeypatch.setattr(sorted_map, "_BUCKET_MAX", 7)
    random = Random(0)
    for step in range(400):
        key = b"%d" % random.randrange(300)
        if random.random() < 1 / 5:
            subject.delete(key)
        else:
            subject.put(key, b"v" * step)
        if compacted and step == 100:
            subject.compact(subject.v3.revision)
            subject.collect_all_garbage()
    restored = subject.restored()
    restored.collect_all_garbage()
    for revision in range(100, subject.v3.revision + 1, 7):
        found, _ = restored.range(b"\0", b"\0", revision=revision)
        assert found == subject.range(b"\0", b"\0", revision=revision)[0]
    ours, theirs = subject.v3.reader.store, restored.v3.reader.store
    assert (theirs.size, theirs.live_size) == (ours.size, ours.live_size)


@pytest.mark.source_only("patches compiled code")
def test_long_keys_are_not_sorted_in_bulk_during_a_restore(subject, monkeypatch):
    keys, sorted_in_bulk = [b"a", b"b" * 2000, b"c"], []
    for key in keys:
        subject.put(key)
    sort = sorted_map._sort_into_runs
    monkeypatch.setattr(
        sorted_map, "_sort_into_runs", lambda it: sorted_in_bulk.extend(it) or sort(it)
    )
    restored = subject.restored()
    assert sorted_in_bulk == [b"a", b"c"]
    assert restored.range(b"\0", b"\0")[0] == subject.range(b"\0", b"\0")[0]
