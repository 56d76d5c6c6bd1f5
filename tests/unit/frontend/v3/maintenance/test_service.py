"""The Maintenance service."""

import pytest

from kvd.frontend.admin.versions import SERVER_VERSION
from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.maintenance.service import Maintenance
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import RequestRejected, Status
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.harness import ServiceHarness

NOSPACE, CORRUPT = 1, 2


@pytest.fixture
def harness():
    harness = ServiceHarness()
    harness.rpcs = coroutine_rpcs(
        "etcdserverpb.Maintenance", Maintenance(harness.context, lambda: None)
    )
    return harness


def put(harness, key, value=b""):
    request = pb.Request(put=pb.PutRequest(key=key, value=value))
    harness.v3.apply(index=1, time_ns=0, body=request.SerializeToString())


def alarm(harness, action=0, member=0, kind=0):
    request = pb.AlarmRequest(action=action, memberID=member, alarm=kind)
    response = harness.call("Alarm", request)
    if isinstance(response, pb.AlarmResponse):
        assert response.header.member_id
        return [(item.memberID, item.alarm) for item in response.alarms]
    return response


def test_alarms_are_raised_listed_and_disarmed(harness):
    assert alarm(harness) == []
    assert alarm(harness, 1, 5, NOSPACE) == [(5, NOSPACE)]
    assert alarm(harness, 1, 4, CORRUPT) == [(4, CORRUPT)]
    assert alarm(harness, 1, 4) == [], "an alarm needs a type"
    assert alarm(harness) == [(4, CORRUPT), (5, NOSPACE)]
    assert alarm(harness, 0, 9, NOSPACE) == [(5, NOSPACE)]
    assert alarm(harness, 2, 5) == []
    assert alarm(harness, 2, 5, NOSPACE) == [(5, NOSPACE)]
    assert alarm(harness, 2, 5, NOSPACE) == []


@pytest.mark.source_only("patches compiled code")
def test_number_of_active_alarms_is_limited(harness, monkeypatch):
    """Applying any request scans all active alarms."""
    monkeypatch.setattr("kvd.store.mvcc.alarms.ALARMS_MAX", 2)
    alarm(harness, 1, 1, NOSPACE)
    alarm(harness, 1, 2, NOSPACE)
    assert alarm(harness, 1, 3, NOSPACE) == rpc_errors.TOO_MANY_REQUESTS
    assert alarm(harness, 1, 2, NOSPACE) == [(2, NOSPACE)], "the alarm already exists"
    alarm(harness, 2, 1, NOSPACE)
    assert alarm(harness, 1, 3, NOSPACE) == [(3, NOSPACE)]


def test_unknown_alarm_action_or_type_is_rejected(harness):
    """An unknown action crashes etcd 3.4.23."""
    assert alarm(harness, 7, 5, NOSPACE) == rpc_errors.UNKNOWN_METHOD
    assert alarm(harness, 1, 5, 7).status == Status.INVALID_ARGUMENT
    assert alarm(harness) == []


def test_status_response_describes_the_member_and_its_store(harness):
    put(harness, b"a", b"x" * 1000)
    put(harness, b"a")
    alarm(harness, 1, 5, NOSPACE)
    status = harness.call("Status", pb.StatusRequest())
    assert status.version == SERVER_VERSION
    assert status.header.revision == 3
    assert status.leader == harness.node.member_id
    assert (status.raftIndex, status.raftAppliedIndex, status.raftTerm) == (8, 8, 2)
    assert list(status.errors) == ["memberID:5 alarm:NOSPACE "]
    assert not status.isLearner
    harness.member.lose_leader()
    status = harness.call("Status", pb.StatusRequest())
    assert status.errors[0] == "etcdserver: no leader"


def test_status_reports_a_nonzero_db_size_that_includes_key_history(harness):
    status = harness.call("Status", pb.StatusRequest())
    assert status.dbSize == status.dbSizeInUse > 0
    for _ in range(3):
        put(harness, b"a", b"x" * 20_000)
    status = harness.call("Status", pb.StatusRequest())
    assert status.dbSize == status.dbSizeInUse > 60_000


@pytest.mark.parametrize(("option", "quota"), [(0, 2 << 30), (5000, 5000), (-1, -1)])
def test_status_reports_the_quota_and_the_storage_version(option, quota):
    harness = ServiceHarness(quota_backend_bytes=option)
    service = Maintenance(harness.context, lambda: None)
    harness.rpcs = coroutine_rpcs("etcdserverpb.Maintenance", service)
    status = harness.call("Status", pb.StatusRequest())
    assert (status.dbSizeQuota, status.storageVersion) == (quota, "3.5.0")


def test_hash_kv_reports_compact_revision_minus_one_before_the_first_compaction(
    harness,
):
    assert harness.call("HashKV", pb.HashKVRequest()).compact_revision == -1


def test_defragment_is_a_no_op(harness):
    assert harness.call("Defragment", pb.DefragmentRequest()) == pb.DefragmentResponse()


def test_hash_kv_differs_between_revisions(harness):
    put(harness, b"a")
    first = harness.call("HashKV", pb.HashKVRequest())
    assert first.hash_revision == 2
    put(harness, b"b")
    assert harness.call("HashKV", pb.HashKVRequest(revision=2)).hash == first.hash
    newest = harness.call("HashKV", pb.HashKVRequest(revision=-1))
    assert newest.hash not in {0, first.hash}
    assert newest.hash_revision == newest.header.revision == 3
    assert harness.call("Hash", pb.HashRequest()).hash == newest.hash
    future = harness.call("HashKV", pb.HashKVRequest(revision=9))
    assert future == rpc_errors.FUTURE_REV


def test_hash_requests_are_scheduled_fairly_between_clients(harness):
    put(harness, b"a")
    rpc = harness.rpcs["/etcdserverpb.Maintenance/HashKV"]
    output = []
    for address in "aaab":
        with harness.client(address):
            response = rpc.unary(Caller(), pb.HashKVRequest())
        response.addCallback(lambda _, address=address: output.append(address))
    harness.clock.advance(0)
    assert output == ["a", "b", "a", "a"]


def test_many_queued_invalid_hash_requests_fail_without_recursion(harness):
    harness.start("HashKV", pb.HashKVRequest())
    invalid = pb.HashKVRequest(revision=99)
    outcomes = [harness.start("HashKV", invalid) for _ in range(500)]
    harness.clock.advance(0)
    assert outcomes == [[rpc_errors.FUTURE_REV]] * 500


def test_canceled_hash_request_does_not_block_later_hash_requests(harness):
    rpc = harness.rpcs["/etcdserverpb.Maintenance/HashKV"]
    first = rpc.unary(Caller(), pb.HashKVRequest())
    waiting = rpc.unary(Caller(), pb.HashKVRequest())
    last = harness.start("HashKV", pb.HashKVRequest())
    for given_up in (waiting, first):
        given_up.cancel()
        given_up.addErrback(lambda failure: failure.trap(RequestRejected))
    while not last:
        harness.clock.advance(0)
    assert last[0].hash


def test_move_leader_times_out_if_the_target_does_not_respond(harness):
    harness.member.peers.is_partitioned = True
    request = pb.MoveLeaderRequest(targetID=0x1F)
    assert harness.call("MoveLeader", request) == rpc_errors.TRANSFER_TIMEOUT


def test_move_leader_requires_the_leader_and_a_voter_as_target(harness):
    def move(target):
        return harness.call("MoveLeader", pb.MoveLeaderRequest(targetID=target))

    assert move(harness.node.member_id) == pb.MoveLeaderResponse()
    assert move(5) == rpc_errors.BAD_LEADER_TRANSFEREE
    assert harness.node.is_leader
    assert move(0x1F) == pb.MoveLeaderResponse()
    assert harness.node.leader_id == 0x1F
    assert move(0x1F) == rpc_errors.NOT_LEADER


def test_downgrade_request_is_always_rejected(harness):
    responses = [
        harness.call("Downgrade", pb.DowngradeRequest(action=action, version="3.4"))
        for action in range(4)
    ]
    assert responses == [
        rpc_errors.INVALID_DOWNGRADE_TARGET_VERSION,
        rpc_errors.INVALID_DOWNGRADE_TARGET_VERSION,
        rpc_errors.NO_INFLIGHT_DOWNGRADE,
        rpc_errors.UNKNOWN_METHOD,
    ]
