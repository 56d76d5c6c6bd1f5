"""A read-only transaction sees one revision, whatever happens between its steps."""

from random import Random

import pytest

from kvd.store.mvcc import ranges, rpc_errors, transaction
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.support.sizes import random_runs

from .conftest import Subject, finished

pytestmark = pytest.mark.source_only("patches compiled code")

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
KEYS = [b"%02d" % number for number in range(12)]
READ = pb.RequestOp(request_range=pb.RangeRequest(**EVERYTHING))


@pytest.fixture(autouse=True)
def _two_keys_per_step(monkeypatch):
    monkeypatch.setattr(ranges, "STEP_KEYS", 2)
    monkeypatch.setattr(transaction, "STEP_KEYS", 2)


def restore(subject):
    """Replace the store with a snapshot of itself, as a leader's snapshot would."""
    section = subject.v3.snapshot()
    chunks = list(section.chunks)
    run_to_completion(
        subject.v3.prepare_restore(version=section.version, chunks=chunks)
    )()


def compact(subject):
    subject.compact(subject.v3.revision)
    while subject.v3.publish():
        pass
    subject.collect_all_garbage()


def summarize(subject, result):
    """Return the branches that a result took, and the records of its ranges."""
    if hasattr(result, "request"):
        return finished(
            subject.v3.reader.evaluate_range(result.request, result.view)
        ).records
    return result.succeeded, [summarize(subject, inner) for inner in result.results]


def random_compare(chance):
    first, last = sorted(chance.sample(KEYS, 2))
    return pb.Compare(
        key=first,
        range_end=chance.choice([b"", last, b"\0"]),
        target="VERSION",
        result=chance.choice(["LESS", "GREATER"]),
        version=chance.choice([0, 0, 2, 3]),
    )


def change_randomly(subject, chance):
    action = chance.random()
    if action < 0.5:
        subject.put(chance.choice(KEYS))
    elif action < 0.75:
        subject.delete(*sorted(chance.sample(KEYS, chance.choice([1, 1, 2]))))
    elif action < 0.97:
        compact(subject)
    else:
        restore(subject)


@pytest.mark.parametrize("seed", range(random_runs(30)))
def test_read_only_transaction_interleaved_with_writes_gives_an_atomic_result(seed):
    chance, subject = Random(seed), Subject()
    for key in KEYS:
        subject.put(key)
    branches = [
        pb.TxnRequest(compare=[random_compare(chance)], success=[READ])
        for _ in range(12)
    ]
    txn = pb.TxnRequest(success=[pb.RequestOp(request_txn=item) for item in branches])
    expected = {}
    steps = subject.v3.reader.evaluate_read_only_txn(txn)
    while True:
        atomic = finished(subject.v3.reader.evaluate_read_only_txn(txn))
        expected[atomic.revision] = summarize(subject, atomic.value)
        try:
            next(steps)
        except StopIteration as end:
            result = end.value
            break
        change_randomly(subject, chance)
    assert len(expected) > 1
    assert summarize(subject, result.value) == expected[result.revision]
    assert not subject.v3._store.is_pinned


def begin_long_compare(subject, *operations):
    for key in KEYS:
        subject.put(key)
    compare = pb.Compare(**EVERYTHING, target="VERSION", version=1)
    steps = subject.v3.reader.evaluate_read_only_txn(
        pb.TxnRequest(compare=[compare], success=operations)
    )
    next(steps)
    return steps


def test_read_only_transaction_in_progress_is_unaffected_by_a_compaction(subject):
    steps = begin_long_compare(subject, READ)
    revision = subject.v3.revision
    subject.put(KEYS[-1])
    subject.delete(KEYS[-2])
    compact(subject)
    result = finished(steps)
    succeeded, (records,) = summarize(subject, result.value)
    assert (result.revision, succeeded, len(records)) == (revision, True, len(KEYS))


def test_read_only_transaction_restarts_after_a_snapshot_restore(subject):
    steps = begin_long_compare(subject)
    subject.put(KEYS[0])
    restore(subject)
    result = finished(steps)
    assert (result.revision, result.value.succeeded) == (subject.v3.revision, False)


def test_read_only_transaction_rejects_reading_a_revision_created_after_it_began(
    subject,
):
    later = pb.RangeRequest(key=b"a", revision=len(KEYS) + 2)
    steps = begin_long_compare(subject, pb.RequestOp(request_range=later))
    subject.put(b"a")
    with pytest.raises(RequestRejected) as rejected:
        finished(steps)
    assert rejected.value.rejection == rpc_errors.FUTURE_REV


def test_revision_compacted_during_a_read_only_transaction_is_rejected(subject):
    old = pb.RangeRequest(key=b"a", revision=2)
    steps = begin_long_compare(subject, pb.RequestOp(request_range=old))
    compact(subject)
    with pytest.raises(RequestRejected) as rejected:
        finished(steps)
    assert rejected.value.rejection == rpc_errors.COMPACTED
