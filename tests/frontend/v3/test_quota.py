"""The quota of the v3 store, and its alarm."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.calls import Caller, service_rpcs
from kvd.frontend.v3.keys import Keys
from kvd.frontend.v3.quota import Quota, put_cost, txn_cost, undelivered_bytes_max
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.leases import LEASE_BYTES
from kvd.store.mvcc.machine import V3
from tests.frontend.v3.asked import Asked

PUT = pb.PutRequest(key=b"a", value=b"v" * 1000)


def asked_with(quota_bytes):
    asked = Asked(quota_backend_bytes=quota_bytes)
    quota = Quota(asked.context)
    asked.rpcs = service_rpcs(
        "etcdserverpb.KV", Keys(asked.context, quota, asked.authorization)
    )
    asked.check_lease = quota.check_lease
    return asked


def refused(asked, method, request):
    try:
        return asked.ask(method, request)
    except rpc_errors.RequestRejected as error:
        return error.refusal


def test_nospace_alarm_is_proposed_as_an_internal_request():
    asked = asked_with(100)
    assert refused(asked, "Put", PUT) == rpc_errors.NO_SPACE
    ((_, _, body),) = asked.member.proposals
    assert pb.Request.FromString(body).requester.is_member


def test_full_store_rejects_puts_until_the_alarm_is_disarmed():
    asked = asked_with(3000)
    while (answer := refused(asked, "Put", PUT)) != rpc_errors.NO_SPACE:
        assert isinstance(answer, pb.PutResponse)
    asked.member.turn()
    alarm = (asked.member.member_id, 1)
    assert asked.v3.alarms == [alarm], "raised once, through the log"
    size = asked.v3.size
    assert size < 3000
    txn = pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)])
    grant = pb.LeaseGrantRequest(TTL=60)
    for method, request in (("Put", PUT), ("Txn", txn)):
        assert refused(asked, method, request) == rpc_errors.NO_SPACE
    # Requests that free space still succeed.
    assert refused(asked, "DeleteRange", pb.DeleteRangeRequest(key=b"a")).deleted == 1
    asked.v3.publish()
    compaction = pb.CompactionRequest(revision=asked.v3.revision, physical=True)
    refused(asked, "Compact", compaction)
    assert asked.v3.size < size
    assert refused(asked, "Put", pb.PutRequest(key=b"b")) == rpc_errors.NO_SPACE
    disarm = pb.AlarmRequest(action=2, memberID=alarm[0], alarm=alarm[1])
    asked.member.propose("v3", pb.Request(alarm=disarm).SerializeToString())
    asked.member.turn()
    assert isinstance(refused(asked, "Put", PUT), pb.PutResponse)
    assert grant.TTL == 60


def change(asked, **request):
    asked.member.propose("v3", pb.Request(**request).SerializeToString())
    asked.member.turn()


def test_leases_are_limited_to_a_quarter_of_the_quota_without_an_alarm():
    """
    Any user can grant a lease for 285 years, even a user without write permissions.
    """
    quota = 100_000
    asked = asked_with(quota)
    size, live_size = asked.v3.size, asked.v3.live_size
    granted = 0
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        while True:
            asked.check_lease()
            granted += 1
            change(asked, lease_grant=pb.LeaseGrantRequest(ID=granted, TTL=1 << 33))
    assert granted == quota // 4 // LEASE_BYTES
    taken = granted * LEASE_BYTES
    assert (asked.v3.size, asked.v3.live_size) == (size + taken, live_size + taken)
    assert asked.v3.alarms == []
    assert isinstance(refused(asked, "Put", PUT), pb.PutResponse)
    change(asked, lease_revoke=pb.LeaseRevokeRequest(ID=7))
    asked.check_lease()


def test_lease_grant_is_rejected_when_keys_fill_the_quota():
    asked = asked_with(3000)
    while refused(asked, "Put", pb.PutRequest(key=b"a")) != rpc_errors.NO_SPACE:
        pass
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        asked.check_lease()


@pytest.mark.parametrize("quota_bytes", [0, -1])
def test_zero_or_negative_quota_allows_puts(quota_bytes):
    asked = asked_with(quota_bytes)
    assert isinstance(refused(asked, "Put", PUT), pb.PutResponse)


def test_transaction_cost_is_its_larger_branch_including_nested_puts():
    put = pb.RequestOp(request_put=PUT)
    nested = pb.RequestOp(request_txn=pb.TxnRequest(failure=[put, put]))
    txn = pb.TxnRequest(success=[put], failure=[nested, put])
    store = V3()
    assert txn_cost(txn, store) == 3 * put_cost(PUT, store) == 3 * (256 + 1001)
    assert txn_cost(pb.TxnRequest(), store) == 0


def test_in_flight_puts_reserve_quota_even_after_cancellation():
    asked = asked_with(3000)
    put = asked.rpcs["/etcdserverpb.KV/Put"].unary
    for _ in range(2):
        answer = put(Caller(), PUT).deferred()
        answer.addErrback(lambda failure: failure.trap(CancelledError))
        answer.cancel()
    with pytest.raises(rpc_errors.RequestRejected, match="space exceeded"):
        put(Caller(), PUT)
    asked.member.fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True))
    assert isinstance(refused(asked, "Put", PUT), pb.PutResponse)


@pytest.mark.parametrize("method", ["Put", "Txn"])
def test_concurrent_ignore_value_puts_cannot_exceed_the_quota(method):
    """Each request is only 20 bytes long, but stores the large value again."""
    asked = asked_with(100_000)
    asked.begin("Put", pb.PutRequest(key=b"a", value=bytes(10_000)))
    request = pb.PutRequest(key=b"a", ignore_value=True)
    if method == "Txn":
        inner = pb.TxnRequest(success=[pb.RequestOp(request_put=request)])
        request = pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)])
    answers = [asked.begin(method, request) for _ in range(20)]
    for _ in range(50):
        asked.member.turn()
        asked.clock.advance(0)
    assert 80_000 < asked.v3.size < 100_000
    assert [rpc_errors.NO_SPACE] in answers
    assert all(answers)


def test_queued_exclusive_puts_time_out_together():
    """
    Without a quorum, the last put must not wait for the timeouts of all earlier ones.
    """
    asked = asked_with(100_000)
    asked.ask("Put", PUT)
    request = pb.PutRequest(key=b"a", ignore_value=True)
    answers = [asked.begin("Put", request) for _ in range(3)]
    asked.clock.advance(8.9)
    assert answers == [[], [], []]
    asked.clock.advance(0.1)
    assert answers == [[], [rpc_errors.TIMEOUT], [rpc_errors.TIMEOUT]]


def test_exceeding_the_quota_by_reservations_raises_no_alarm():
    asked = asked_with(3000)
    answers = [asked.begin("Put", PUT) for _ in range(30)]
    assert [rpc_errors.NO_SPACE] in answers
    asked.member.fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True))
    asked.member.turn()
    assert asked.v3.alarms == []
    assert isinstance(refused(asked, "Put", PUT), pb.PutResponse)


@pytest.mark.parametrize(
    ("quota", "most"), [(0, 128 << 20), (-1, 128 << 20), (80_000, 10_000)]
)
def test_slow_watchers_do_not_fill_a_small_quota(quota, most):
    assert undelivered_bytes_max(quota) == most
