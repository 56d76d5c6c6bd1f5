"""Tests advancing virtual time, and the diagnostics for hangs and infinite loops."""

from itertools import pairwise

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall, deferLater

from kvd.client import NoResponse
from kvd.client.v2 import KeyNotFound
from kvd.testing import InMemoryCluster, InMemoryMember, TooManyIterations, WaitTimeout


def test_members_are_serving_as_soon_as_they_are_created():
    with InMemoryMember() as member:
        assert member.is_serving
        assert member.is_leader
    with InMemoryCluster(members=5) as cluster:
        assert all(item.is_serving for item in cluster.members)
        assert cluster.leader in cluster.members


def test_virtual_time_does_not_pass_by_itself(member):
    before = member.seconds
    pending = member.client().get("/")

    assert not pending.called
    assert member.seconds == before


def test_key_expires_after_advancing_by_its_ttl(member):
    client = member.client()
    member.result_of(client.set("/session", "ann", ttl=30))

    member.advance(29)
    assert member.result_of(client.get("/session")).node.ttl == 1
    member.advance(1)
    with pytest.raises(KeyNotFound):
        member.result_of(client.get("/session"))


def test_advance_delivers_a_key_expiry_to_watchers_before_it_returns(cluster):
    client = cluster.client()
    cluster.result_of(client.set("/session", "ann", ttl=3))
    watch = client.watch("/session")
    cluster.result_of(watch.start())
    changed = watch.next()

    cluster.advance(3)

    assert cluster.result_of(changed, seconds=0).action == "expire"


def test_settling_the_cluster_completes_requests_within_virtual_milliseconds(cluster):
    before = cluster.seconds
    pending = cluster.client().set("/a", "1")

    cluster.settle()

    assert pending.result.node.value == "1"
    assert len({member.etcd_index for member in cluster.members}) == 1
    assert cluster.seconds - before < 0.1


def test_settling_the_cluster_does_not_wait_for_timers(member):
    ran = []
    waiting = member.reactor.callLater(0.05, ran.append, 1)

    member.settle()

    assert not ran
    waiting.cancel()


def test_settling_the_cluster_times_out_when_activity_never_stops(member):
    def again():
        if not ended:
            client.get("/").addCallback(lambda _: again())

    client, ended = member.client(), []
    again()

    with pytest.raises(WaitTimeout, match=r"the cluster to become idle.*leader: m1"):
        member.settle(seconds=0.1)
    ended.append(True)


def test_timers_fire_at_their_scheduled_virtual_time(member):
    reactor, ran = member.reactor, []
    for seconds in (3, 1, 2):
        reactor.callLater(seconds, ran.append, seconds)

    member.advance(2)
    assert ran == [1, 2]
    member.advance(1)
    assert ran == [1, 2, 3]


def test_advance_also_runs_the_timers_that_other_timers_schedule(member):
    ran = []

    def again():
        ran.append(member.seconds)
        if len(ran) < 5:
            member.clock.callLater(1, again)

    member.clock.callLater(1, again)
    member.advance(5)

    assert len(ran) == 5


def test_a_looping_call_runs_once_each_interval(member):
    ran = []
    loop = LoopingCall(lambda: ran.append(member.seconds))
    loop.clock = member.clock
    loop.start(0.1, now=False)

    member.advance(100)
    loop.stop()

    # advance runs slightly longer to settle
    assert len(ran) in {1000, 1001, 1002, 1003, 1004}
    gaps = [later - sooner for sooner, later in pairwise(ran)]
    assert min(gaps) > 0.09


def test_exception_in_a_timer_propagates_to_the_caller_that_advances_the_clock(member):
    def fail():
        raise LookupError("of the program")

    member.reactor.callLater(1, fail)

    with pytest.raises(LookupError, match="of the program"):
        member.advance(2)
    member.advance(2)


def test_waiting_for_a_deferred_returns_its_value_or_raises_its_error(member):
    async def work():
        await deferLater(member.clock, 5)
        return "done"

    assert member.result_of(work()) == "done"
    with pytest.raises(KeyNotFound):
        member.result_of(member.client().get("/none"))


def test_timeout_error_of_a_wait_lists_the_requests_in_flight(cluster):
    leader = cluster.leader
    client = cluster.client(leader)
    watch = client.watch("/never")

    async def work():
        await watch.start()
        return await watch.next()

    with pytest.raises(WaitTimeout) as observed:
        cluster.result_of(work(), seconds=5)

    text = str(observed.value)
    assert "5 s of virtual time" in text
    assert "work (line" in text
    assert "GET /v2/keys/never?wait=true" in text
    assert f"at {leader.name}, for 5 s" in text
    watch.close()


def test_timeout_error_of_a_wait_lists_the_active_injected_faults(cluster):
    cluster.fail_next(5, method="GET", key="/k")
    with pytest.raises(NoResponse):
        cluster.result_of(cluster.client(cluster.members[0]).get("/k"))
    leader = cluster.drop_leader()
    others = [member for member in cluster.members if member is not leader]
    others[0].pause()
    others[1].isolate(clients=True)
    pending = cluster.client(others[1]).get("/")
    pending.addErrback(lambda failure: failure.trap(CancelledError))

    with pytest.raises(WaitTimeout) as observed:
        cluster.result_of(Deferred(), seconds=1)

    text = str(observed.value)
    assert "the result of a Deferred" in text
    assert "leader: none" in text
    assert f"{leader.name} is down" in text
    assert f"{others[0].name} is paused" in text
    away = [member.name for member in cluster.members if member is not others[1]]
    cut = (
        f"{others[1].name} is partitioned from {' and '.join(away)} and is unreachable"
    )
    assert cut in text
    assert f"1 packets between the clients and {others[1].name}" in text
    assert "fail 2 x GET /v2/keys/k" in text
    pending.cancel()


def test_timeout_error_of_a_wait_lists_the_pending_timers(member):
    def keep_alive():
        pass

    kept = member.clock.callLater(60, keep_alive)

    with pytest.raises(WaitTimeout, match=r"pending timers: \S*keep_alive in 50"):
        member.result_of(Deferred(), seconds=10)
    kept.cancel()


def spin(reactor, seconds):
    reactor.callLater(seconds, spin, reactor, seconds)


@pytest.mark.parametrize("seconds", [0, 1e-7])
def test_infinite_loop_raises_an_error_that_names_the_function(seconds):
    with InMemoryMember(iterations_max=1000) as member:
        spin(member.reactor, seconds)
        with pytest.raises(
            TooManyIterations, match=r"1000 event-loop iterations .* x .*\.spin"
        ):
            member.advance(3600)
        for timer in member.reactor.getDelayedCalls():
            timer.cancel()


def test_iteration_limit_does_not_trip_during_a_long_idle_advance():
    with InMemoryMember(iterations_max=100) as member:
        member.advance(60)


def test_clock_cannot_be_advanced_reentrantly(member):
    member.reactor.callLater(1, member.advance, 1)

    with pytest.raises(RuntimeError, match="already advancing"):
        member.advance(1)


def run_scenario(seed):
    """Run a short scenario, and return its observable times and results."""
    with InMemoryCluster(seed=seed) as cluster:
        observed = [cluster.seconds, cluster.leader.name]
        client = cluster.client()
        cluster.result_of(client.set("/a", "1"))
        cluster.drop_leader()
        cluster.wait_for_leader()
        response = cluster.result_of(client.set("/b", "2"))
        return [*observed, cluster.seconds, cluster.leader.name, response]


def test_same_seed_gives_the_same_results():
    first = run_scenario(7)
    assert first == run_scenario(7)
    assert first != run_scenario(8)


@pytest.mark.parametrize("members", [0, 10])
def test_invalid_cluster_size_is_rejected(members):
    with pytest.raises(ValueError, match="1 to 9"):
        InMemoryCluster(members)


def test_negative_times_and_zero_iteration_limit_are_rejected(member):
    with pytest.raises(ValueError, match="negative"):
        member.advance(-1)
    with pytest.raises(ValueError, match="negative"):
        member.reactor.callLater(-1, print)
    with pytest.raises(ValueError, match="iterations_max"):
        InMemoryMember(iterations_max=0)


def test_closed_cluster_raises_on_further_use():
    member = InMemoryMember()
    member.close()
    member.close()

    for action in (member.settle, member.client, lambda: member.advance(1)):
        with pytest.raises(RuntimeError, match="cluster is closed"):
            action()
