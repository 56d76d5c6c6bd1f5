"""Long operations yield regularly, even when they produce little output."""

import pytest

from kvd.base.sorted_map import SortedMap
from kvd.store.mvcc import (
    backend_items,
    checksums,
    ranges,
    rpc_errors,
    snapshot,
    transaction,
)
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.results import ReadView
from kvd.store.protobuf import messages as pb
from tests.support.reactor_timing import ITERATION_MAX_MS, longest_iteration_ms

from .conftest import Subject, finished

pytestmark = pytest.mark.source_only("patches compiled code")

KEYS = 60
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture(autouse=True)
def _two_at_a_time(monkeypatch):
    """Limit each step to two keys or changes."""
    monkeypatch.setattr(ranges, "STEP_KEYS", 2)
    monkeypatch.setattr(ranges, "_STEP_CHANGES", 2)
    monkeypatch.setattr(snapshot, "_STEP_ITEMS", 2)
    for module in (checksums, backend_items):
        monkeypatch.setattr(module, "STEP_BYTES", 2 * backend_items.RECORD_BYTES)


@pytest.fixture
def full(subject):
    """A store with many keys, all written after the last compaction."""
    subject.put(b"z")
    subject.put(b"z")
    subject.compact(3)
    subject.collect_all_garbage()
    fill(subject)
    return subject


def fill(subject, keys=KEYS, **more):
    for number in range(keys):
        subject.put(b"%05d" % number, **more)
    while subject.v3.publish():
        pass


def steps_of(steps):
    return sum(1 for _ in steps)


def test_snapshot_of_a_large_store_is_written_in_many_small_steps(
    full,
):
    assert steps_of(full.v3.snapshot().chunks) > KEYS
    assert finished(full.restored().v3.compute_checksum()) == finished(
        full.v3.compute_checksum()
    )


def test_revision_with_many_changes_is_restored_incrementally(full):
    full.delete(b"0", b"1")
    chunks = list(full.v3.snapshot().chunks)
    assert steps_of(V3().prepare_restore(version=1, chunks=chunks)) > 1.2 * KEYS


def test_checksum_yields_to_the_reactor_while_skipping_deleted_keys(full):
    full.delete(b"0", b"1")
    checking = full.v3.compute_checksum()
    full.put(b"z")
    assert steps_of(checking) > KEYS // 2


def test_hash_kv_yields_to_the_reactor_while_skipping_compacted_changes(full):
    full.delete(b"0", b"1")
    full.compact(full.v3.revision)
    assert steps_of(full.v3.reader.hash_kv(0)) > KEYS // 2


@pytest.mark.parametrize("last", [b"0", b"z"])
def test_range_in_a_transaction_skips_many_deleted_keys_in_small_steps(full, last):
    """``last`` is deleted after the range, which must not see that change."""
    result = full.txn(
        success=[
            pb.RequestOp(
                request_delete_range=pb.DeleteRangeRequest(key=b"0", range_end=b"1")
            ),
            pb.RequestOp(request_range=pb.RangeRequest(**EVERYTHING)),
            pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=last)),
        ]
    )
    selected = result.value.results[1]
    assert (
        steps_of(full.v3.reader.evaluate_range(selected.request, selected.view))
        > 1.2 * KEYS
    )
    found = finished(full.v3.reader.evaluate_range(selected.request, selected.view))
    assert (found.count, len(found.records)) == (1, 1)


@pytest.mark.slow
def test_lease_with_many_keys_is_revoked_incrementally(monkeypatch):
    monkeypatch.undo()

    def run(iteration):
        subject = Subject()
        subject.grant(1)
        fill(subject, 60_000, lease=1)
        revocation = pb.Request(lease_revoke=pb.LeaseRevokeRequest(ID=1))
        body = revocation.SerializeToString()
        steps = subject.v3.apply(index=1, time_ns=0, body=body).steps
        left = [None]
        while left.pop() is None:
            iteration(lambda: left.append(next(steps, True)))
        assert subject.range(**EVERYTHING)[0] == []

    assert longest_iteration_ms(run) < ITERATION_MAX_MS


def test_revoking_a_large_lease_keeps_the_keys_of_other_leases(subject, monkeypatch):
    monkeypatch.setattr(transaction, "STEP_KEYS", 2)
    subject.grant(1)
    subject.grant(2)
    for number in range(KEYS):
        subject.put(b"%05d" % number, lease=1 + number % 2)
    subject.revoke(1)
    found, result = subject.range(**EVERYTHING)
    assert result.count == KEYS // 2
    assert [item.key for item in found] == [b"%05d" % n for n in range(1, KEYS, 2)]
    subject.revoke(2)
    assert subject.range(**EVERYTHING)[1].count == 0


def test_sorted_map_without_some_keys_is_copied_in_several_steps():
    numbers: SortedMap[int, int] = SortedMap()
    for number in range(5000):
        numbers.put(number, -number)
    gone = [*range(1000, 3500), 4999]
    left = finished(numbers.copy_without(gone))
    kept = sorted({*range(5000)} - {*gone})
    assert left.range_items(0, None, 5000) == (kept, [-item for item in kept])
    assert (len(left), left.count(999, 4000)) == (len(kept), 501)
    assert len(numbers) == 5000
    assert 3 <= steps_of(numbers.copy_without(gone)) <= 5


def test_transaction_that_examines_too_many_keys_is_rejected(subject, monkeypatch):
    monkeypatch.setattr("kvd.store.mvcc.txn_costs._TXN_COST_BASE", 0)
    fill(subject)
    compare = pb.Compare(**EVERYTHING, target=pb.Compare.VERSION, version=1)
    assert subject.txn(compare=[compare] * 7).value.succeeded
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(**EVERYTHING))
    assert subject.txn([compare] * 7, [deletion], [deletion]) is rpc_errors.TOO_MANY_OPS
    assert subject.range(**EVERYTHING)[1].count == KEYS


def test_many_readers_do_not_slow_down_garbage_collection(subject):
    for _ in range(2000):
        subject.put(b"a")
    subject.v3.publish()
    reading = pb.RangeRequest(**EVERYTHING, revision=2000)
    readers = [subject.v3.reader.evaluate_range(reading) for _ in range(60_000)]
    subject.compact(2000)

    def run(iteration):
        iteration(lambda: subject.v3.collect_garbage(400))

    assert longest_iteration_ms(run) < ITERATION_MAX_MS
    assert subject.v3.has_garbage
    assert len(readers) == 60_000


@pytest.mark.parametrize("limit", [0, 1])
def test_large_values_are_sorted_incrementally(subject, limit):
    fill(subject, keys=10, value=b"v" * ranges.STEP_BYTES)
    request = pb.RangeRequest(
        **EVERYTHING, sort_target=pb.RangeRequest.VALUE, limit=limit
    )
    assert (
        steps_of(
            subject.v3.reader.evaluate_range(request, ReadView(subject.v3.revision))
        )
        >= 10
    )


def test_large_values_are_compared_incrementally(subject):
    value = b"v" * transaction.STEP_BYTES
    fill(subject, keys=10, value=value)
    compare = pb.Compare(**EVERYTHING, target=pb.Compare.VALUE, value=value)
    request = pb.Request(txn=pb.TxnRequest(compare=[compare]))
    body = request.SerializeToString()
    assert steps_of(subject.v3.apply(index=1, time_ns=0, body=body).steps) >= 10
    assert steps_of(subject.v3.reader.evaluate_read_only_txn(request.txn)) >= 10


def nested(txn, times):
    return pb.TxnRequest(success=[pb.RequestOp(request_txn=txn)] * times)


HOLDS = pb.Compare(**EVERYTHING, target="VERSION", result="GREATER")
FAILS = pb.Compare(**EVERYTHING, target="VERSION", result="LESS")
DELETE = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(**EVERYTHING))
READ = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))


@pytest.mark.parametrize(
    ("txn", "examined"),
    [
        (pb.TxnRequest(compare=[HOLDS] * 100), 100 * KEYS),
        (nested(pb.TxnRequest(compare=[HOLDS]), 100), 100 * KEYS),
        (nested(pb.TxnRequest(compare=[FAILS]), 100), 100 * KEYS),
        (pb.TxnRequest(success=[DELETE] * 100), 100 * KEYS),
        (nested(pb.TxnRequest(compare=[pb.Compare(key=b"a")] * 60), 60), 3600),
        (nested(pb.TxnRequest(success=[READ] * 60), 60), 3600),
    ],
    ids=["compares", "nested", "failing", "deletes", "single keys", "operations"],
)
def test_transaction_with_many_small_operations_yields_to_the_reactor_periodically(
    full, txn, examined, monkeypatch
):
    monkeypatch.setattr(ranges, "STEP_KEYS", transaction.STEP_KEYS)
    body = pb.Request(txn=txn).SerializeToString()
    applying = full.v3.apply(index=1, time_ns=0, body=body)
    assert steps_of(applying.steps) >= examined // (2 * transaction.STEP_KEYS)
