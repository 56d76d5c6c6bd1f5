"""The Maintenance and Health services."""

import pytest
from twisted.internet.defer import Deferred, succeed

from kvd.frontend.admin.versions import SERVER_VERSION
from kvd.frontend.v3.calls import Caller, service_rpcs
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.health import Health
from kvd.frontend.v3.maintenance import Maintenance
from kvd.net.http.exchange import Client
from kvd.store.mvcc import machine, rpc_errors
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.rpc_errors import RequestRejected, Status
from tests.frontend.v3.asked import Asked

NOSPACE, CORRUPT = 1, 2


@pytest.fixture
def asked():
    asked = Asked()
    asked.rpcs = coroutine_rpcs(
        "etcdserverpb.Maintenance", Maintenance(asked.context, lambda: None)
    )
    return asked


def put(asked, key, value=b""):
    request = pb.Request(put=pb.PutRequest(key=key, value=value))
    asked.v3.apply(index=1, time_ns=0, body=request.SerializeToString())


def alarm(asked, action=0, member=0, kind=0):
    request = pb.AlarmRequest(action=action, memberID=member, alarm=kind)
    answer = asked.ask("Alarm", request)
    if isinstance(answer, pb.AlarmResponse):
        assert answer.header.member_id
        return [(each.memberID, each.alarm) for each in answer.alarms]
    return answer


def test_alarms_are_raised_listed_and_disarmed(asked):
    assert alarm(asked) == []
    assert alarm(asked, 1, 5, NOSPACE) == [(5, NOSPACE)]
    assert alarm(asked, 1, 4, CORRUPT) == [(4, CORRUPT)]
    assert alarm(asked, 1, 4) == [], "no kind, no alarm"
    assert alarm(asked) == [(4, CORRUPT), (5, NOSPACE)]
    assert alarm(asked, 0, 9, NOSPACE) == [(5, NOSPACE)]
    assert alarm(asked, 2, 5) == []
    assert alarm(asked, 2, 5, NOSPACE) == [(5, NOSPACE)]
    assert alarm(asked, 2, 5, NOSPACE) == []


def test_number_of_active_alarms_is_limited(asked, monkeypatch):
    """Applying any request scans all active alarms."""
    monkeypatch.setattr(machine, "ALARMS_MAX", 2)
    alarm(asked, 1, 1, NOSPACE)
    alarm(asked, 1, 2, NOSPACE)
    assert alarm(asked, 1, 3, NOSPACE) == rpc_errors.TOO_MANY_REQUESTS
    assert alarm(asked, 1, 2, NOSPACE) == [(2, NOSPACE)], "it is there already"
    alarm(asked, 2, 1, NOSPACE)
    assert alarm(asked, 1, 3, NOSPACE) == [(3, NOSPACE)]


def test_unknown_alarm_action_or_type_is_rejected(asked):
    """An unknown action crashes etcd 3.4.23."""
    assert alarm(asked, 7, 5, NOSPACE) == rpc_errors.UNKNOWN_METHOD
    assert alarm(asked, 1, 5, 7).status == Status.INVALID_ARGUMENT
    assert alarm(asked) == []


def test_status_shows_the_member_and_its_store(asked):
    put(asked, b"a", b"x" * 1000)
    put(asked, b"a")
    alarm(asked, 1, 5, NOSPACE)
    status = asked.ask("Status", pb.StatusRequest())
    assert status.version == SERVER_VERSION
    assert status.header.revision == 3
    assert status.dbSize > 1000 > status.dbSizeInUse
    assert status.leader == asked.member.member_id
    assert (status.raftIndex, status.raftAppliedIndex, status.raftTerm) == (8, 8, 2)
    assert list(status.errors) == ["memberID:5 alarm:NOSPACE "]
    assert not status.isLearner
    asked.member.leader = 0
    status = asked.ask("Status", pb.StatusRequest())
    assert status.errors[0] == "etcdserver: no leader"


def test_defragment_is_a_no_op(asked):
    assert asked.ask("Defragment", pb.DefragmentRequest()) == pb.DefragmentResponse()


def test_hash_kv_differs_between_revisions(asked):
    put(asked, b"a")
    first = asked.ask("HashKV", pb.HashKVRequest())
    assert first.hash_revision == 2
    put(asked, b"b")
    assert asked.ask("HashKV", pb.HashKVRequest(revision=2)).hash == first.hash
    newest = asked.ask("HashKV", pb.HashKVRequest(revision=-1))
    assert newest.hash not in {0, first.hash}
    assert newest.hash_revision == newest.header.revision == 3
    assert asked.ask("Hash", pb.HashRequest()).hash == newest.hash
    future = asked.ask("HashKV", pb.HashKVRequest(revision=9))
    assert future == rpc_errors.FUTURE_REV


def test_hash_requests_are_scheduled_fairly_between_clients(asked):
    put(asked, b"a")
    rpc = asked.rpcs["/etcdserverpb.Maintenance/HashKV"]
    said = []
    for address in "aaab":
        answer = rpc.unary(Caller(Client(address)), pb.HashKVRequest())
        answer.addCallback(lambda _, address=address: said.append(address))
    asked.clock.advance(0)
    assert said == ["a", "a", "b", "a"]


def test_canceled_hash_request_releases_its_permit(asked):
    rpc = asked.rpcs["/etcdserverpb.Maintenance/HashKV"]
    first = rpc.unary(Caller(), pb.HashKVRequest())
    waiting = rpc.unary(Caller(), pb.HashKVRequest())
    last = asked.begin("HashKV", pb.HashKVRequest())
    for given_up in (waiting, first):
        given_up.cancel()
        given_up.addErrback(lambda failure: failure.trap(RequestRejected))
    while not last:
        asked.clock.advance(0)
    assert last[0].hash


def test_move_leader_requires_the_leader_and_a_voter_as_target(asked):
    member = asked.member
    handed: list[int] = []

    def transfer(target: int) -> Deferred:
        handed.append(target)
        return succeed(len(handed) == 1)

    member.transfer_leadership = transfer

    def move(target):
        return asked.ask("MoveLeader", pb.MoveLeaderRequest(targetID=target))

    assert move(member.member_id) == pb.MoveLeaderResponse()
    assert not handed
    assert move(0x1F) == pb.MoveLeaderResponse()
    assert move(0x1F) == rpc_errors.TRANSFER_TIMEOUT
    assert move(5) == rpc_errors.BAD_LEADER_TRANSFEREE
    member.is_leader = False
    assert move(0x1F) == rpc_errors.NOT_LEADER


def test_a_downgrade_is_never_possible(asked):
    answers = [
        asked.ask("Downgrade", pb.DowngradeRequest(action=action, version="3.4"))
        for action in range(4)
    ]
    assert answers == [
        rpc_errors.INVALID_DOWNGRADE_TARGET_VERSION,
        rpc_errors.INVALID_DOWNGRADE_TARGET_VERSION,
        rpc_errors.NO_INFLIGHT_DOWNGRADE,
        rpc_errors.UNKNOWN_METHOD,
    ]


# -- health ---------------------------------------------------------------------------


def test_grpc_health_check_reports_serving():
    rpcs = service_rpcs("grpc.health.v1.Health", Health())
    check = rpcs["/grpc.health.v1.Health/Check"].unary
    serving = pb.HealthCheckResponse(status=1).SerializeToString()
    assert check(Caller(), pb.HealthCheckRequest()) == serving
    with pytest.raises(RequestRejected) as caught:
        check(Caller(), pb.HealthCheckRequest(service="x"))
    assert caught.value.refusal.text == "unknown service"


class Outlet:
    def __init__(self):
        self.sent = []

    def send(self, response):
        self.sent.append(pb.HealthCheckResponse.FromString(response).status)


@pytest.mark.parametrize(("service", "status"), [("", 1), ("x", 3)])
def test_grpc_health_watch_sends_the_current_status(service, status):
    outlet = Outlet()
    watch = Health().watch(Caller(), outlet)
    watch.received(pb.HealthCheckRequest(service=service))
    watch.half_closed()
    watch.resume()
    watch.stop()
    assert outlet.sent == [status]
