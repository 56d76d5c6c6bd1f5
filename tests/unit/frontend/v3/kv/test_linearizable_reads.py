"""Ranges and read-only transactions while they wait for a read index, and afterward."""

import pytest
from twisted.internet.defer import Deferred

from kvd.errors import UnavailableReason
from kvd.frontend.v3.calls import Caller, build_rpc_table, join_chunks
from kvd.frontend.v3.kv.service import Keys
from kvd.frontend.v3.long_responses import SHED_ERROR
from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from tests.support.garbage import classes_in_cycles
from tests.support.stepped_node import OWN
from tests.unit.frontend.v3.harness import ServiceHarness

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
ONE_KEY = pb.RangeRequest(key=b"0")
READS = {
    "range": EVERYTHING,
    "one range": pb.TxnRequest(success=[{"request_range": EVERYTHING}]),
    "three ranges": pb.TxnRequest(
        success=[{"request_range": read} for read in (ONE_KEY, ONE_KEY, EVERYTHING)]
    ),
}
every_read = pytest.mark.parametrize("read", READS.values(), ids=READS)


@pytest.fixture
def harness():
    return serve_keys(ServiceHarness())


@pytest.fixture
def sole_voter():
    return serve_keys(ServiceHarness(members=(OWN,)))


def serve_keys(harness):
    service = Keys(harness.context, harness.authorization)
    harness.rpcs = build_rpc_table("etcdserverpb.KV", service)
    return harness


def method_of(read):
    return "Range" if isinstance(read, pb.RangeRequest) else "Txn"


def start(harness, read):
    """Start a read as a transport does. Return it with a list for its outcome."""
    method = method_of(read)
    with harness.client("client"):
        pending = harness.rpcs[f"/etcdserverpb.KV/{method}"].unary(Caller(), read)
    outcome = []
    pending.listener = outcome.append, lambda it: outcome.append(it.value.rejection)
    return pending, outcome


def fill(harness, keys):
    puts = [{"request_put": {"key": b"%d" % number}} for number in range(keys)]
    for at in range(0, keys, 200):
        body = pb.Request(txn={"success": puts[at : at + 200]}).SerializeToString()
        harness.v3.apply(index=9, time_ns=0, body=body)


def settle(harness):
    for _ in range(100):
        harness.member.iterate()
        harness.clock.advance(0)


def used_bytes(harness):
    return harness.context.admission.ledger.used_bytes


@every_read
@pytest.mark.source_only("patches compiled code")
def test_small_read_creates_no_deferred(harness, monkeypatch, read):
    fill(harness, 1)
    monkeypatch.setattr(Deferred, "__init__", None)
    _, outcome = start(harness, read)
    harness.member.iterate()
    assert isinstance(outcome[0], bytes)
    assert used_bytes(harness) == 0


@every_read
def test_large_response_is_complete(harness, read):
    fill(harness, 5000)
    _, outcome = start(harness, read)
    settle(harness)
    (response,) = outcome
    if read is EVERYTHING:
        found = pb.RangeResponse.FromString(join_chunks(response))
    else:
        txn = pb.TxnResponse.FromString(join_chunks(response))
        found = txn.responses[-1].response_range
    assert len(found.kvs) == 5000


@every_read
def test_canceled_read_is_not_served_and_leaks_nothing(harness, read):
    def start_and_cancel():
        pending, outcome = start(harness, read)
        pending.cancel()
        assert used_bytes(harness) == 0
        harness.member.iterate()
        assert not outcome

    assert not {"PendingRead", "Failure"} & classes_in_cycles(start_and_cancel)
    assert harness.v3.counts.ranges == len(harness.node.reads) == 0


@every_read
def test_read_that_is_canceled_after_its_confirmation_frees_its_memory(harness, read):
    fill(harness, 5000)

    def confirm_and_cancel():
        pending, outcome = start(harness, read)
        harness.member.iterate()
        assert not harness.member.reads
        assert used_bytes(harness) > 0
        pending.cancel()
        settle(harness)
        assert not outcome

    assert "PendingRead" not in classes_in_cycles(confirm_and_cancel)
    assert used_bytes(harness) == 0


@every_read
def test_read_that_times_out_fails_and_leaks_nothing(harness, read):
    def time_out():
        _, outcome = start(harness, read)
        harness.member.time_out()
        assert outcome == [rpc_errors.TIMEOUT]

    assert not {"PendingRead", "Failure"} & classes_in_cycles(time_out)
    assert used_bytes(harness) == len(harness.node.reads) == 0


@every_read
def test_stalled_member_rejects_a_read_at_once(harness, read):
    harness.member.reject_requests(UnavailableReason.DISK_STALLED)
    assert harness.start(method_of(read), read) == [rpc_errors.DISK_STALLED]


def test_listener_that_raises_does_not_affect_other_reads(harness, logged_failures):
    broken, _ = start(harness, EVERYTHING)
    broken.listener = lambda _: 1 / 0, print
    _, outcome = start(harness, EVERYTHING)
    harness.member.iterate()
    assert isinstance(outcome[0], bytes)
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_waiting_transaction_is_charged_for_its_memory_and_can_be_shed(harness):
    pending, outcome = start(harness, READS["three ranges"])
    assert used_bytes(harness) >= 3 << 10
    reservation = pending.on_end.__self__
    reservation.cancel(True)
    assert outcome == [SHED_ERROR]
    assert used_bytes(harness) == 0
    assert not harness.member.reads


# -- A sole voter ----------------------------------------------------------------------


@every_read
def test_sole_voter_responds_at_once_as_a_quorum_would(harness, sole_voter, read):
    fill(harness, 3)
    fill(sole_voter, 3)
    method = method_of(read)
    assert sole_voter.start(method, read) == [harness.call(method, read)]
    assert not sole_voter.member.has_work


@every_read
def test_stalled_sole_voter_rejects_reads_until_its_disk_recovers(sole_voter, read):
    method = method_of(read)
    expected = sole_voter.start(method, read)
    sole_voter.member.reject_requests(UnavailableReason.DISK_STALLED)
    assert sole_voter.start(method, read) == [rpc_errors.DISK_STALLED]
    sole_voter.member.reject_requests(None)
    assert sole_voter.start(method, read) == expected


def test_sole_voter_applies_its_committed_entries_before_a_read(sole_voter):
    sole_voter.start("Put", pb.PutRequest(key=b"0"))
    sole_voter.member.send_proposals()
    raft = sole_voter.member.raft
    raft.commit = raft.log.last
    outcome = sole_voter.start("Range", ONE_KEY)
    assert not outcome
    settle(sole_voter)
    assert outcome[0].count == 1


@pytest.mark.parametrize("is_learner", [False, True])
def test_read_needs_a_quorum_once_a_second_voter_has_joined(sole_voter, is_learner):
    sole_voter.member.add_member(0x1F, is_learner=is_learner)
    sole_voter.member.peers.is_partitioned = True
    outcome = sole_voter.start("Range", ONE_KEY)
    settle(sole_voter)
    assert bool(outcome) is is_learner
