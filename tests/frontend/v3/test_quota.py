"""The quota of the v3 store, and its alarm."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.calls import Caller, build_rpc_table
from kvd.frontend.v3.coroutine_calls import with_default_handlers
from kvd.frontend.v3.keys import Keys
from kvd.frontend.v3.quota import Quota, put_cost, txn_cost, watcher_history_bytes_max
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.leases import LEASE_BYTES
from kvd.store.mvcc.machine import V3
from tests.frontend.v3.harness import ServiceHarness

PUT = pb.PutRequest(key=b"a", value=b"v" * 1000)


def make_harness(quota_bytes):
    harness = ServiceHarness(quota_backend_bytes=quota_bytes)
    quota = Quota(harness.context)
    harness.rpcs = build_rpc_table(
        "etcdserverpb.KV", Keys(harness.context, quota, harness.authorization)
    )
    harness.rpcs = with_default_handlers(harness.rpcs, harness.context, quota)
    harness.check_lease = quota.check_lease
    return harness


def call_or_error(harness, method, request):
    try:
        return harness.call(method, request)
    except rpc_errors.RequestRejected as error:
        return error.rejection


def test_nospace_alarm_is_proposed_as_an_internal_request():
    harness = make_harness(100)
    harness.start("Put", PUT)
    ((_, _, body),) = harness.member.proposals
    assert pb.Request.FromString(body).requester.is_member


@pytest.mark.parametrize("has_quorum", [True, False])
@pytest.mark.parametrize(
    ("method", "request_"),
    [
        ("Put", PUT),
        ("Put", pb.PutRequest(key=b"a", ignore_value=True)),
        ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)])),
        ("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60)),
    ],
    ids=["put", "slow put", "txn", "default handler"],
)
def test_write_over_the_quota_fails_only_after_the_alarm_proposal_completes(
    method, request_, has_quorum
):
    harness = make_harness(100)
    responses = [harness.start(method, request_) for _ in range(3)]
    assert responses == [[], [], []]
    assert len(harness.member.proposals) == 1
    if has_quorum:
        harness.member.iterate()
    else:
        harness.member.fail(
            Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True)
        )
    assert responses == [[rpc_errors.NO_SPACE]] * 3
    assert bool(harness.v3.alarms) == has_quorum


def test_canceling_a_write_that_waits_for_the_alarm_does_not_affect_the_others():
    harness = make_harness(100)
    put = harness.rpcs["/etcdserverpb.KV/Put"]
    first, second, third = (put.invoke(Caller(), PUT) for _ in range(3))
    last = harness.start("Put", PUT)
    for canceled in (first, third):
        canceled.addErrback(lambda failure: failure.trap(CancelledError))
    first.cancel()
    second.addErrback(lambda _: third.cancel())
    harness.member.iterate()
    assert last == [rpc_errors.NO_SPACE]
    assert harness.v3.alarms


def test_full_store_rejects_puts_until_the_alarm_is_disarmed():
    harness = make_harness(3000)
    while (response := call_or_error(harness, "Put", PUT)) != rpc_errors.NO_SPACE:
        assert isinstance(response, pb.PutResponse)
    harness.member.iterate()
    alarm = (harness.member.member_id, 1)
    assert harness.v3.alarms == [alarm], "raised once, through the log"
    size = harness.v3.size
    assert size < 3000
    txn = pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)])
    for method, request in (("Put", PUT), ("Txn", txn)):
        assert call_or_error(harness, method, request) == rpc_errors.NO_SPACE
    grant = pb.Request(lease_grant=pb.LeaseGrantRequest(ID=1, TTL=60))
    granted = harness.v3.apply(index=1, time_ns=0, body=grant.SerializeToString())
    assert granted == rpc_errors.NO_SPACE
    # Requests that free space still succeed.
    assert (
        call_or_error(harness, "DeleteRange", pb.DeleteRangeRequest(key=b"a")).deleted
        == 1
    )
    harness.v3.publish()
    compaction = pb.CompactionRequest(revision=harness.v3.revision, physical=True)
    call_or_error(harness, "Compact", compaction)
    assert harness.v3.size < size
    assert call_or_error(harness, "Put", pb.PutRequest(key=b"b")) == rpc_errors.NO_SPACE
    disarm = pb.AlarmRequest(action=2, memberID=alarm[0], alarm=alarm[1])
    harness.member.propose("v3", pb.Request(alarm=disarm).SerializeToString())
    harness.member.iterate()
    assert isinstance(call_or_error(harness, "Put", PUT), pb.PutResponse)
    assert harness.check_lease() is None


def change(harness, **request):
    harness.member.propose("v3", pb.Request(**request).SerializeToString())
    harness.member.iterate()


def test_leases_are_limited_to_a_quarter_of_the_quota_without_an_alarm():
    """
    Any user can grant a lease for 285 years, even a user without write permissions.
    """
    quota = 100_000
    harness = make_harness(quota)
    size, live_size = harness.v3.size, harness.v3.live_size
    granted = 0
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        while True:
            harness.check_lease()
            granted += 1
            change(harness, lease_grant=pb.LeaseGrantRequest(ID=granted, TTL=1 << 33))
    assert granted == quota // 4 // LEASE_BYTES
    taken = granted * LEASE_BYTES
    assert (harness.v3.size, harness.v3.live_size) == (size + taken, live_size + taken)
    assert harness.v3.alarms == []
    assert isinstance(call_or_error(harness, "Put", PUT), pb.PutResponse)
    change(harness, lease_revoke=pb.LeaseRevokeRequest(ID=7))
    assert harness.check_lease() is None


def test_lease_grant_is_rejected_when_keys_fill_the_quota():
    harness = make_harness(3000)
    while call_or_error(harness, "Put", pb.PutRequest(key=b"a")) != rpc_errors.NO_SPACE:
        pass
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        harness.check_lease()


@pytest.mark.parametrize("quota_bytes", [0, -1])
def test_zero_or_negative_quota_allows_puts(quota_bytes):
    harness = make_harness(quota_bytes)
    assert isinstance(call_or_error(harness, "Put", PUT), pb.PutResponse)


def test_quota_cost_of_a_transaction_is_its_larger_branch_including_nested_puts():
    put = pb.RequestOp(request_put=PUT)
    nested = pb.RequestOp(request_txn=pb.TxnRequest(failure=[put, put]))
    txn = pb.TxnRequest(success=[put], failure=[nested, put])
    store = V3()
    assert txn_cost(txn, store) == 3 * put_cost(PUT, store) == 3 * (256 + 1001)
    assert txn_cost(pb.TxnRequest(), store) == 0


def test_in_flight_puts_reserve_quota_even_after_cancellation():
    harness = make_harness(3000)
    put = harness.rpcs["/etcdserverpb.KV/Put"].unary
    for _ in range(2):
        response = put(Caller(), PUT).as_deferred()
        response.addErrback(lambda failure: failure.trap(CancelledError))
        response.cancel()
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        put(Caller(), PUT)
    harness.member.fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True))
    assert isinstance(call_or_error(harness, "Put", PUT), pb.PutResponse)


@pytest.mark.parametrize("method", ["Put", "Txn"])
def test_concurrent_puts_with_the_ignore_value_flag_cannot_exceed_the_quota(method):
    """Each request is only 20 bytes long, but stores the large value again."""
    harness = make_harness(100_000)
    harness.start("Put", pb.PutRequest(key=b"a", value=bytes(10_000)))
    request = pb.PutRequest(key=b"a", ignore_value=True)
    if method == "Txn":
        inner = pb.TxnRequest(success=[pb.RequestOp(request_put=request)])
        request = pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)])
    responses = [harness.start(method, request) for _ in range(20)]
    for _ in range(50):
        harness.member.iterate()
        harness.clock.advance(0)
    assert 80_000 < harness.v3.size < 100_000
    assert [rpc_errors.NO_SPACE] in responses
    assert all(responses)


@pytest.mark.parametrize("method", ["Put", "Txn"])
@pytest.mark.parametrize(("size", "in_flight"), [(10, 100), (1 << 20, 9)])
def test_ignore_value_puts_share_an_fsync_unless_they_copy_much(
    method, size, in_flight
):
    harness = make_harness(0)
    harness.call("Put", pb.PutRequest(key=b"a", value=bytes(size)))
    request = pb.PutRequest(key=b"a", ignore_value=True)
    if method == "Txn":
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=request)])
    for _ in range(100):
        harness.start(method, request)
    assert len(harness.member.proposals) == in_flight


def test_batched_copies_of_a_value_that_is_still_in_flight_stay_within_the_quota():
    harness = make_harness(10 << 20)
    harness.start("Put", pb.PutRequest(key=b"a", value=bytes(1_500_000)))
    for _ in range(20):
        harness.start("Put", pb.PutRequest(key=b"a", ignore_value=True))
    assert len(harness.member.proposals) > 2
    for _ in range(20):
        harness.member.iterate()
        harness.clock.advance(0)
    assert 8 << 20 < harness.v3.size < 10 << 20


def test_queued_puts_do_not_time_out_while_earlier_ones_are_applied():
    harness = make_harness(100_000)
    harness.call("Put", PUT)
    request = pb.PutRequest(key=b"a", ignore_value=True)
    responses = [harness.start("Put", request) for _ in range(6)]
    for _ in responses:
        harness.member.iterate()
        harness.clock.advance(5)
    assert [type(response) for (response,) in responses] == [pb.PutResponse] * 6


def test_queued_ignore_value_puts_time_out_together_when_there_is_no_quorum():
    """
    Without a quorum, the last put must not wait for the timeouts of all earlier ones.
    """
    harness = make_harness(100_000)
    harness.call("Put", PUT)
    request = pb.PutRequest(key=b"a", ignore_value=True)
    responses = [harness.start("Put", request) for _ in range(3)]
    harness.clock.advance(8.9)
    assert responses == [[], [], []]
    harness.clock.advance(0.1)
    assert responses == [[], [rpc_errors.TIMEOUT], [rpc_errors.TIMEOUT]]


def test_quota_exceeded_only_by_in_flight_puts_raises_no_alarm():
    harness = make_harness(3000)
    responses = [harness.start("Put", PUT) for _ in range(30)]
    assert [rpc_errors.NO_SPACE] in responses
    harness.member.fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True))
    harness.member.iterate()
    assert harness.v3.alarms == []
    assert isinstance(call_or_error(harness, "Put", PUT), pb.PutResponse)


@pytest.mark.parametrize(
    ("quota", "most"), [(0, 128 << 20), (-1, 128 << 20), (80_000, 10_000)]
)
def test_history_retained_for_slow_watchers_is_limited_to_a_share_of_the_quota(
    quota, most
):
    assert watcher_history_bytes_max(quota) == most
