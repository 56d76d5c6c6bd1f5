"""No transaction blocks the reactor, however its work is divided among operations."""

from functools import partial

import pytest

from kvd.frontend.v3.calls import Caller, build_rpc_table
from kvd.frontend.v3.kv.service import Keys
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion
from tests.support import clock_steps
from tests.support.admission import step_clock, ticking_clock
from tests.support.reactor_timing import count_executed_lines
from tests.unit.frontend.v3.harness import ServiceHarness

STEP_LINES_MAX = 100_000
OLD_REVISION = 2
PREFIX = {"key": b"a", "range_end": b"b"}


def apply(harness, **request):
    body = pb.Request(**request).SerializeToString()
    value = harness.v3.apply(index=1, time_ns=0, body=body)
    return (
        run_to_completion(value.steps) if isinstance(value, IncrementalApply) else value
    )


def make_harness(cost_seconds=None):
    """A store with 200 keys under the prefix, and 200 other keys that came later."""
    harness = ServiceHarness(cost_seconds)
    service = Keys(harness.context, harness.authorization)
    harness.rpcs = build_rpc_table("etcdserverpb.KV", service)
    for prefix in (b"a", b"x"):
        puts = [pb.PutRequest(key=b"%b%d" % (prefix, number)) for number in range(200)]
        apply(harness, txn=txn_of([pb.RequestOp(request_put=put) for put in puts]))
    return harness


@pytest.fixture
def harness():
    return make_harness(step_clock())


def txn_of(operations):
    return pb.TxnRequest(success=operations)


def nested(txn, times):
    return txn_of([pb.RequestOp(request_txn=txn)] * times)


def read(**fields):
    return pb.RequestOp(request_range=pb.RangeRequest(revision=OLD_REVISION, **fields))


def longest_step_lines(harness):
    """Run the queued work, and return the most lines that one iteration executed."""
    longest = 0
    while clock_steps.due_calls(harness.clock):
        lines = count_executed_lines(partial(clock_steps.run_next_call, harness.clock))
        longest = max(longest, lines)
    return longest


@pytest.mark.slow
@pytest.mark.source_only("counts lines of Python")
@pytest.mark.parametrize(
    "txn",
    [
        txn_of([read(**PREFIX, limit=1)] * 60),
        txn_of([read(**PREFIX, count_only=True)] * 60),
        txn_of([read(key=b"m", range_end=b"n")] * 60),
        txn_of([read(key=b"missing")] * 128),
        nested(txn_of([read(**PREFIX, limit=1)] * 3), 20),
        nested(txn_of([read(key=b"a1")] * 30), 30),
    ],
    ids=["limit", "count", "empty", "missing key", "nested", "nested keys"],
)
@pytest.mark.parametrize("writes", [False, True])
def test_ranges_of_a_transaction_are_evaluated_incrementally(harness, txn, writes):
    if writes:
        write = pb.RequestOp(request_put=pb.PutRequest(key=b"x"))
        txn = pb.TxnRequest(success=txn.success, failure=[write])
    outcome = harness.start("Txn", txn)
    if writes:
        finish = partial(harness.member.finish_write, apply(harness, txn=txn))
        assert count_executed_lines(finish) < STEP_LINES_MAX
    else:
        assert count_executed_lines(harness.member.iterate) < STEP_LINES_MAX
    assert longest_step_lines(harness) < STEP_LINES_MAX
    assert len(outcome[0].responses) == len(txn.success)


def test_concurrent_range_reads_share_one_cpu_limit_per_reactor_iteration():
    harness = make_harness(ticking_clock())
    request = pb.RangeRequest(**PREFIX, revision=OLD_REVISION, serializable=True)
    responses = [
        harness.rpcs["/etcdserverpb.KV/Range"].unary(Caller(), request)
        for _ in range(100)
    ]
    assert isinstance(responses[0], bytes)
    assert sum(isinstance(response, bytes) for response in responses) <= 32


def test_transaction_that_reads_a_few_keys_completes_immediately(harness):
    txn = txn_of([read(key=b"a1", serializable=True)] * 8)
    for _ in range(100):
        assert len(harness.start("Txn", txn)[0].responses) == 8
