"""
Each step of a long operation is short, regardless of the number of keys.

These tests use 50,000 keys and a fifth of the reactor iteration limit, which is enough
to detect any step that visits every key.
"""

import gc
import tracemalloc

import pytest

from kvd.frontend.v3.kv.responses import delete_response
from kvd.store.bbolt.export import export_database
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.leases import Lease, LeaseOwner
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.support.reactor_timing import ITERATION_MAX_MS, longest_iteration_ms
from tests.support.watch_listener import Listener

from .conftest import Subject, finished

KEYS = 50_000
MAX_MS = ITERATION_MAX_MS / 5
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture(autouse=True)
def _no_collections():
    """Switch the garbage collector off: its pauses are not measured here."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def operation(number):
    put = pb.PutRequest(key=b"%06d" % (number * 7919 % KEYS), value=b"value")
    return pb.RequestOp(request_put=put)


@pytest.fixture(scope="module")
def many():
    """A store with many keys, half of them in one revision."""
    subject = Subject()
    subject.txn(success=[operation(number) for number in range(KEYS // 2)])
    for first in range(KEYS // 2, KEYS, 100):
        subject.txn(success=[operation(first + number) for number in range(100)])
    return subject.v3


@pytest.fixture(scope="module")
def chunks(many):
    return list(many.snapshot().chunks)


def copied(chunks):
    v3 = V3()
    run_to_completion(v3.prepare_restore(version=1, chunks=chunks))()
    return v3


def stepping(make):
    """Run each step of a generator as one timed reactor iteration."""

    def run(iteration):
        steps = make()
        results = []

        def step():
            try:
                next(steps)
            except StopIteration as done:
                results.append(done.value)

        while not results:
            iteration(step)

    return run


READS = {
    "a range": lambda v3: v3.reader.evaluate_range(pb.RangeRequest(**EVERYTHING)),
    "a sorted range": lambda v3: v3.reader.evaluate_range(
        pb.RangeRequest(**EVERYTHING, sort_target="VALUE", sort_order="DESCEND")
    ),
    "the last created key": lambda v3: v3.reader.evaluate_range(
        pb.RangeRequest(
            **EVERYTHING, sort_target="CREATE", sort_order="DESCEND", limit=1
        )
    ),
    "an old revision": lambda v3: v3.reader.evaluate_range(
        pb.RangeRequest(**EVERYTHING, revision=2)
    ),
    "a checksum": lambda v3: v3.compute_checksum(),
    "a checksum of etcd's": lambda v3: v3.reader.hash_kv(0),
    "a snapshot": lambda v3: iter(v3.snapshot().chunks),
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
@pytest.mark.slow
def test_reading_all_keys_never_blocks_the_reactor_for_long(many, read):
    assert longest_iteration_ms(stepping(lambda: read(many)), limit=MAX_MS) < MAX_MS


@pytest.mark.slow
def test_restoring_a_snapshot_never_blocks_the_reactor_for_long(chunks):
    def restoring():
        return V3().prepare_restore(version=1, chunks=chunks)

    assert longest_iteration_ms(stepping(restoring), limit=MAX_MS) < MAX_MS


def exported_pages(v3):
    file = export_database(v3, ClusterMachine(), index=1, term=1)
    run_to_completion(file.compute_layout())
    return file.pages()


@pytest.mark.parametrize("encode", [lambda v3: v3.snapshot().chunks, exported_pages])
@pytest.mark.parametrize("large", ["history", "compacted keys", "lease owners"])
def test_encoding_large_items_copies_only_a_few_at_a_time(subject, large, encode):
    owner = LeaseOwner("u" * 100_000, 1)
    for number in range(1, 201):
        if large == "lease owners":
            subject.v3.lessor.leases[number] = Lease(60, 0, owner)
        else:
            subject.put(b"%d" % number, bytes(100_000))
    if large == "compacted keys":
        subject.compact(subject.v3.revision)
        while subject.v3.publish():
            pass
        subject.collect_all_garbage()
        assert subject.v3._store.log.first == subject.v3.revision
    tracemalloc.start()
    try:
        assert sum(map(len, encode(subject.v3)))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 5 << 20


def test_many_compares_over_all_keys_never_block_the_reactor_for_long(many):
    compare = pb.Compare(**EVERYTHING, target="VERSION", version=1)
    txn = pb.TxnRequest(compare=[compare] * 4)
    body = pb.Request(txn=txn).SerializeToString()

    def applying():
        return many.apply(index=1, time_ns=0, body=body).steps

    assert longest_iteration_ms(stepping(applying), limit=MAX_MS) < MAX_MS


@pytest.mark.slow
def test_no_phase_of_deleting_all_keys_blocks_the_reactor_for_long(chunks):
    """
    The phases are apply, watch delivery, response, snapshot and garbage collection.
    """
    deletion = pb.DeleteRangeRequest(**EVERYTHING, prev_kv=True)
    body = pb.Request(delete_range=deletion).SerializeToString()

    def run(iteration):
        v3 = copied(chunks)
        v3.watchers.watch((b"", None), position=v3.revision + 1, listener=Listener())
        done = []

        def deleting():
            result = yield from v3.apply(index=1, time_ns=0, body=body).steps
            done.append(result.value)

        def publishing():
            while v3.publish():
                yield

        def forgetting():
            while v3.has_garbage:
                v3.collect_garbage(256)
                yield

        stepping(deleting)(iteration)
        stepping(publishing)(iteration)
        stepping(lambda: delete_response(b"", done.pop()))(iteration)
        stepping(lambda: iter(v3.snapshot().chunks))(iteration)
        again = V3()
        new = list(v3.snapshot().chunks)
        stepping(lambda: again.prepare_restore(version=1, chunks=new))(iteration)
        put = pb.Request(put=pb.PutRequest(key=b"a"))
        v3.apply(index=1, time_ns=0, body=put.SerializeToString())
        compaction = pb.Request(compaction=pb.CompactionRequest(revision=v3.revision))
        v3.apply(index=1, time_ns=0, body=compaction.SerializeToString())
        stepping(publishing)(iteration)
        stepping(forgetting)(iteration)
        assert (
            finished(v3.reader.evaluate_range(pb.RangeRequest(**EVERYTHING))).count == 1
        )

    assert longest_iteration_ms(run, limit=MAX_MS) < MAX_MS
