"""RPCs to the leader: routing, retries, timeouts and limits."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock

from kvd.errors import PeerError, Unavailable, UnavailableReason
from kvd.replica.node.requests.rpcs import PENDING_MAX, PeerRpcs
from kvd.store.v2.commands import Command, Op, encode_command
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import value_or_none


def with_leader_rpc(
    cluster, response=lambda one, body: succeed(b"%d " % one.member_id + body)
):
    for one in cluster.all():
        one.node.rpcs.register_leader_rpc(
            "who", lambda body, one=one: response(one, body)
        )
    return cluster


def test_leader_rpc_from_any_member_reaches_the_leader():
    cluster = with_leader_rpc(FakeCluster(3).start())
    leader = cluster.leader.member_id
    for one in cluster.all():
        response = cluster.result(one.node.rpcs.call_leader("who", b"leads"))
        assert response == b"%d leads" % leader


def test_leader_rpc_waits_until_there_is_a_leader():
    cluster = with_leader_rpc(FakeCluster(3).start())
    leader, (one, other) = cluster.leader, cluster.followers
    for member in (leader, other):
        member.stop()
    cluster.run_until(lambda: one.node.status().leader == 0)
    response = one.node.rpcs.call_leader("who", b"")
    other.start()
    other.node.rpcs.register_leader_rpc(
        "who", lambda _: succeed(b"%d " % other.member_id)
    )
    assert cluster.result(response) == b"%d " % cluster.leader.member_id


def test_leader_rpc_is_resent_to_the_new_leader_after_a_failover():
    responses = []

    def never(one, body):
        responses.append(one.member_id)
        return Deferred() if len(responses) == 1 else succeed(b"done")

    cluster = with_leader_rpc(FakeCluster(3).start(), never)
    one, leader = cluster.followers[0], cluster.leader
    response = one.node.rpcs.call_leader("who", b"")
    cluster.run(0.01)
    leader.stop()
    assert cluster.result(response) == b"done"
    assert responses[0] == leader.member_id != responses[1]


def test_every_pending_leader_rpc_is_resent_after_a_failover():
    cluster = FakeCluster(3).start()
    one, leader = cluster.followers[0], cluster.leader
    with_leader_rpc(cluster, lambda it, body: Deferred() if it is leader else body)
    responses = [one.node.rpcs.call_leader("who", body) for body in (b"a", b"b")]
    cluster.run(0.01)
    leader.stop()
    assert [cluster.result(response) for response in responses] == [b"a", b"b"]


def test_failed_leader_rpc_is_retried_after_a_delay():
    times = []

    def second_time(_, body):
        times.append(cluster.clock.seconds())
        return succeed(body) if len(times) == 2 else fail(PeerError("not yet"))

    cluster = with_leader_rpc(FakeCluster(3).start(), second_time)
    assert (
        cluster.result(cluster.followers[0].node.rpcs.call_leader("who", b"x")) == b"x"
    )
    assert 0.5 <= times[1] - times[0] < 0.7


def test_leader_rpc_without_a_response_times_out_and_is_no_longer_pending():
    cluster = with_leader_rpc(FakeCluster(3).start(), lambda *_: Deferred())
    one = cluster.followers[0]
    started = cluster.clock.seconds()
    error = cluster.result(one.node.rpcs.call_leader("who", b""))
    assert isinstance(error, Unavailable)
    assert 7.0 <= cluster.clock.seconds() - started < 7.3
    assert len(one.node.rpcs) == 0


def test_exception_in_a_leader_rpc_handler_is_logged(logged_failures):
    def broken(*_):
        raise ZeroDivisionError

    cluster = with_leader_rpc(
        FakeCluster(1, request_timeout_seconds=0.4).start(), broken
    )
    error = cluster.result(cluster[1].node.rpcs.call_leader("who", b""))
    assert error.reason is UnavailableReason.TIMED_OUT
    assert {failure.type for failure in logged_failures} == {ZeroDivisionError}
    logged_failures.clear()


def test_rpc_fails_if_its_kind_is_unknown_or_a_follower_gets_one_meant_for_a_leader():
    cluster = FakeCluster(3).start()
    for one, why in (
        (cluster.leader, "does not support"),
        (cluster.followers[0], "lead"),
    ):
        assert why in str(
            cluster.result(one.node.peer_events.rpc_received(b"what", b""))
        )


def test_rpc_addressed_to_a_specific_peer_is_served_by_leaders_and_followers_alike():
    cluster = FakeCluster(3).start()
    leader, (one, other) = cluster.leader, cluster.followers
    for member in cluster.all():
        member.node.rpcs.register_peer_rpc(
            "how", lambda body, member=member: succeed(b"well " + body)
        )
    for requesting, requested in ((leader, one), (one, other), (other, leader)):
        response = requesting.node.rpcs.call_peer(requested.member_id, "how", b"now")
        assert cluster.result(response) == b"well now"
    old = cluster.result(one.node.rpcs.call_peer(other.member_id, "why", b""))
    assert isinstance(old, PeerError)


@pytest.fixture
def requests():
    context = SimpleNamespace(
        settings=SimpleNamespace(member_id=1, election_timeout_seconds=1.0),
        raft=SimpleNamespace(leader=0),
        transport=None,
        clock=Clock(),
    )
    return PeerRpcs(context)


@pytest.mark.source_only("fakes a compiled class")
def test_number_of_pending_rpcs_to_the_leader_is_limited(requests):
    responses = [requests.call_leader("who", b"") for _ in range(PENDING_MAX)]
    errors = []
    requests.call_leader("who", b"").addErrback(
        lambda failure: errors.append(failure.value)
    )
    assert errors[0].reason is UnavailableReason.TOO_MANY_REQUESTS
    responses[0].addErrback(lambda _: None).cancel()
    assert len(requests) == PENDING_MAX - 1
    requests.stop()
    assert len(requests) == 0
    for member in responses[1:]:
        member.addErrback(lambda failure: errors.append(failure.value))
    requests.call_leader("who", b"").addErrback(
        lambda failure: errors.append(failure.value)
    )
    assert {member.reason for member in errors[1:]} == {UnavailableReason.STOPPED}
    assert len(errors) == PENDING_MAX + 1


@pytest.mark.source_only("fakes a compiled class")
@pytest.mark.parametrize("end", ["stop", "time-out"])
def test_errback_of_a_failed_rpc_may_cancel_other_rpcs(requests, end):
    first, second, third = (requests.call_leader("who", b"") for _ in "123")
    failures = []
    first.addErrback(lambda _: second.cancel())
    for member in (second, third):
        member.addErrback(lambda failure: failures.append(failure.type))
    if end == "stop":
        requests.stop()
    else:
        requests.tick(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert failures == [CancelledError, Unavailable]


def test_leader_only_proposals_are_dropped_on_a_follower_instead_of_being_forwarded():
    cluster = FakeCluster(3).start()
    leader, follower = cluster.leader, cluster.followers[0]
    commands = [encode_command(Command(Op.SET, f"/{n}", value="x")) for n in (1, 2)]
    assert not follower.node.propose_if_leader("v2", commands)
    cluster.run(1)
    assert value_or_none(leader, "/1") is None
    assert leader.node.propose_if_leader("v2", commands)
    cluster.run(1)
    assert value_or_none(follower, "/1") == value_or_none(follower, "/2") == "x"
    leader.node.leadership.transfer(follower.member_id)
    assert not leader.node.propose_if_leader("v2", commands)
    leader.stop()
    assert not leader.node.propose_if_leader("v2", commands)
