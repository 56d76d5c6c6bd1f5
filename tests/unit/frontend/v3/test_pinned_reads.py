"""A slow or waiting read does not keep a compaction from freeing memory."""

import gc

import pytest

from kvd.frontend.v3 import long_responses
from kvd.frontend.v3.calls import Caller, build_rpc_table
from kvd.frontend.v3.kv import reads as key_reads
from kvd.frontend.v3.kv.service import Keys
from kvd.frontend.v3.maintenance.service import Maintenance
from kvd.frontend.v3.pinned_reads import CHECK_SECONDS, GRACE_SECONDS
from kvd.net.admission import memory_ledger
from kvd.net.admission.memory_ledger import Stage
from kvd.store.bbolt.export import export_database
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import Status
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.harness import ServiceHarness

pytestmark = pytest.mark.source_only("patches compiled code")

QUOTA_BYTES = 10 << 20
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
# With a revision filter, even a small range is read in steps.
READ = pb.RequestOp(request_range=EVERYTHING)
READ.request_range.min_mod_revision = 1
WRITE = pb.RequestOp(request_put=pb.PutRequest(key=b"written"))


class Store(ServiceHarness):
    """A KV service in which every range over an interval has to reserve memory."""

    def __init__(self):
        super().__init__(quota_backend_bytes=QUOTA_BYTES)
        service = Keys(self.context, self.authorization)
        self.rpcs = build_rpc_table("etcdserverpb.KV", service)
        for key in (b"a", b"b"):
            self.call("Put", pb.PutRequest(key=key))

    def take_all_memory(self):
        """Make ranges wait until the returned reservation is released."""
        ledger = self.context.admission.ledger
        memory = ledger.reserve(self.scheduler.current_flow, None, stage=Stage.RESPONSE)
        # Fill the pool for short lists, and leave no spare memory for a slow reader.
        for _ in range(16):
            last = ledger.reserve(memory.flow, None, stage=Stage.RESPONSE)
            assert last.acquire(ledger.budget_bytes // 1024).called
        memory.resize(ledger.budget_bytes // 2)
        return last

    def hold_steps(self):
        """Simulate a long scheduler queue; return the list of the tasks that wait."""
        queued = []
        self.scheduler.queue_task = lambda task, _flow=None: queued.append(task)
        self.scheduler.has_time_left = lambda _size=0: False
        return queued

    def overwrite_and_compact(self, megabytes):
        """Make garbage. With half of the quota, writes are said to wait for it."""
        for _ in range(megabytes + 1):
            self.apply(put=pb.PutRequest(key=b"a", value=bytes(1 << 20)))
        self.apply(compaction=pb.CompactionRequest(revision=self.v3.revision))
        self.v3.watchers.needs_space = megabytes << 21 >= QUOTA_BYTES

    def apply(self, **request):
        self.v3.apply(
            index=1, time_ns=0, body=pb.Request(**request).SerializeToString()
        )

    def history_bytes(self):
        """The size of the history once everything that can be freed is freed."""
        while self.v3.publish() or self.v3.has_garbage:
            self.v3.collect_garbage(100)
        return self.v3.size - self.v3.live_size


def run(queued):
    while queued:
        queued.pop(0)()


@pytest.fixture
def store(monkeypatch):
    for module in (key_reads, long_responses, memory_ledger):
        monkeypatch.setattr(module, "SMALL_BYTES", 1)
    monkeypatch.setattr(long_responses, "_WAITING_BYTES", 1)
    gc.disable()  # the revision must be released without a garbage collection
    yield Store()
    gc.enable()


def test_read_that_retains_compacted_history_is_aborted_when_writes_need_space(
    store,
):
    queued = store.hold_steps()
    outcome = store.start("Txn", pb.TxnRequest(success=[READ]))
    store.overwrite_and_compact(5)
    assert store.history_bytes() > 4 << 20
    store.clock.advance(CHECK_SECONDS)
    assert outcome == [rpc_errors.COMPACTED]
    run(queued)
    assert store.history_bytes() == 0
    assert not store.clock.getDelayedCalls()


def test_read_that_retains_compacted_history_is_aborted_after_a_grace_period(
    store,
):
    queued = store.hold_steps()
    outcome = store.start("Txn", pb.TxnRequest(success=[READ]))
    store.clock.pump([GRACE_SECONDS] * 3)  # nothing is compacted yet
    store.overwrite_and_compact(1)
    store.clock.pump([CHECK_SECONDS, GRACE_SECONDS - 1])
    assert not outcome
    store.clock.advance(1)
    assert outcome == [rpc_errors.COMPACTED]
    run(queued)
    assert store.history_bytes() == 0


def test_read_that_finishes_soon_after_a_compaction_still_sees_its_revision(store):
    queued = store.hold_steps()
    outcome = store.start("Txn", pb.TxnRequest(success=[READ]))
    store.overwrite_and_compact(1)
    store.clock.advance(CHECK_SECONDS)
    store.history_bytes()
    run(queued)
    store.clock.advance(0)
    assert [kv.value for kv in outcome[0].responses[0].response_range.kvs] == [b"", b""]
    assert not store.clock.getDelayedCalls()


def test_transaction_aborted_during_its_reads_reports_that_its_writes_were_applied(
    store,
):
    queued = store.hold_steps()
    outcome = store.start("Txn", pb.TxnRequest(success=[WRITE, READ]))
    store.member.iterate()
    store.overwrite_and_compact(5)
    store.clock.advance(CHECK_SECONDS)
    assert outcome[0].status == Status.UNKNOWN
    assert "was applied at revision 4" in outcome[0].text
    run(queued)
    assert store.history_bytes() == 0


class Outlet:
    is_blocked = False

    def __init__(self, outcome):
        self.end = outcome.append


@pytest.mark.parametrize("method", ["Range", "RangeStream", "Txn"])
def test_read_waiting_for_cpu_time_is_aborted_once_its_revision_is_compacted(
    store, method
):
    queued = store.hold_steps()
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True, revision=3)
    if method == "RangeStream":
        outcome = []
        rpc = store.rpcs["/etcdserverpb.KV/RangeStream"]
        rpc.open(Caller(), Outlet(outcome)).on_request(request)
    else:
        txn = pb.TxnRequest(success=[READ])
        outcome = store.start(method, txn if method == "Txn" else request)
    store.overwrite_and_compact(5)
    assert store.history_bytes() > 4 << 20
    store.clock.advance(CHECK_SECONDS)
    assert outcome == [rpc_errors.COMPACTED]
    run(queued)
    assert store.history_bytes() == 0


@pytest.mark.parametrize("method", ["Range", "RangeStream", "Txn"])
def test_read_waiting_for_memory_does_not_block_compaction_and_is_not_aborted(
    store, method
):
    store.overwrite_and_compact(0)  # a large value, so that the response is long
    memory = store.take_all_memory()
    if method == "RangeStream":
        outcome = []
        rpc = store.rpcs["/etcdserverpb.KV/RangeStream"]
        outlet = Outlet(outcome)
        outlet.is_blocked = True
        rpc.open(Caller(), outlet).on_request(EVERYTHING)
    else:
        txn = pb.TxnRequest(success=[READ])
        outcome = store.start(method, txn if method == "Txn" else EVERYTHING)
    store.overwrite_and_compact(1)
    assert store.history_bytes() == 0
    for seconds in (CHECK_SECONDS, 2 * GRACE_SECONDS):
        memory.record_bytes_transferred(memory_ledger.STALL_BYTES)
        store.clock.advance(seconds)
    assert not outcome
    if method != "RangeStream":
        memory.release()
        store.clock.advance(0)
        assert outcome[0].header.revision == store.v3.revision


def test_unread_snapshot_download_is_aborted_only_if_writes_need_space(store):
    outcome = []
    outlet = Outlet(outcome)
    outlet.is_blocked = True
    maintenance = Maintenance(
        store.context,
        lambda: export_database(store.v3, ClusterMachine(), index=1, term=1),
    )
    maintenance.snapshot(Caller(), outlet).on_request(pb.SnapshotRequest())
    store.overwrite_and_compact(1)
    store.clock.pump([0, CHECK_SECONDS, 10 * GRACE_SECONDS])
    assert not outcome
    store.overwrite_and_compact(5)
    assert store.history_bytes() > 4 << 20
    store.clock.advance(CHECK_SECONDS)
    assert [error.status for error in outcome] == [Status.RESOURCE_EXHAUSTED]
    assert store.history_bytes() == 0
    assert not store.clock.getDelayedCalls()
