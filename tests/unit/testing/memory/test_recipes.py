"""Tests the client's recipes against in-memory members with virtual time."""

import random

import pytest
import treq
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.logger import formatEvent, globalLogPublisher
from twisted.web.client import Agent, HTTPConnectionPool
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.client import Limits
from kvd.client.recipes import (
    Barrier,
    ConfigWatcher,
    Counter,
    DoubleBarrier,
    Election,
    Full,
    Lock,
    Queue,
    ServiceAgent,
    ServiceRegistry,
)
from kvd.client.v3 import prefix
from tests.support.sizes import sized


def test_a_lock_is_kept_as_long_as_it_is_refreshed(member):
    held = member.result_of(Lock(member.v3_client(), "/lock", ttl=10).acquire())

    member.advance(sized(100, small=30))

    assert held.is_held
    member.result_of(held.release())


def test_client_connections_are_not_logged(member):
    logged = []
    globalLogPublisher.addObserver(logged.append)
    try:
        member.result_of(member.client().sync())
    finally:
        globalLogPublisher.removeObserver(logged.append)
    assert not [line for line in map(formatEvent, logged) if "factory" in line]


@pytest.mark.slow
def test_a_lock_is_lost_when_time_passes_without_a_refresh(cluster):
    first, second = cluster.members[:2]
    held = cluster.result_of(Lock(cluster.v3_client(first), "/lock", ttl=10).acquire())
    waiting = Lock(cluster.v3_client(second), "/lock", ttl=10).acquire()
    lost = held.when_lost()
    cluster.settle()

    first.isolate(clients=True)
    cluster.advance(8)
    assert held.is_held
    assert not waiting.called
    cluster.advance(2)

    assert not held.is_held
    assert "could not be renewed" in cluster.result_of(lost, seconds=0)
    following = cluster.result_of(waiting)
    assert following.token > held.token
    cluster.result_of(following.release())
    cluster.heal()
    cluster.advance(30)


@pytest.mark.slow
def test_new_candidate_is_elected_when_the_leader_is_partitioned(cluster):
    ours, theirs = cluster.members[:2]
    leading = cluster.result_of(
        Election(cluster.v3_client(ours), "/cron", ttl=5).campaign("ours")
    )
    election = Election(cluster.v3_client(theirs), "/cron", ttl=5)
    coming = election.campaign("theirs")
    cluster.settle()

    ours.isolate(clients=True)
    held = cluster.result_of(coming)

    assert not leading.is_held
    assert cluster.result_of(election.leader()).name == "theirs"
    assert held.token > leading.token
    cluster.result_of(held.release())
    cluster.heal()
    cluster.advance(30)


@pytest.mark.slow
def test_v3_lock_has_one_holder_under_random_faults(cluster):
    """
    Tokens must increase, and every client must get the lock. Failures print the seed.
    """
    seed = random.randrange(1 << 32)
    rng = random.Random(seed)
    held, tokens, iterations = {}, [0], set()

    async def contend(name):
        client = cluster.v3_client(limits=Limits(request_seconds=1.5))
        while True:
            held[name] = mine = await Lock(client, "/lock", ttl=6).acquire()
            holders = [other for other, item in held.items() if item.is_held]
            assert holders == [name], seed
            assert mine.token > tokens[-1], seed
            tokens.append(mine.token)
            iterations.add(name)
            await deferLater(cluster.reactor, rng.uniform(0.05, 2))
            await mine.release()

    contending = [Deferred.fromCoroutine(contend(name)) for name in range(3)]
    for _ in range(5):
        member = rng.choice(cluster.members)
        rng.choice([member.kill, member.pause, lambda: member.isolate(clients=True)])()
        cluster.advance(rng.uniform(0.5, 8))
        if not member.is_running:
            member.start()
        member.heal()
        cluster.advance(rng.uniform(0.5, 3))
    cluster.advance(10)
    for item in contending:
        assert not item.called, item
        item.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert iterations == {0, 1, 2}, seed
    cluster.result_of(gatherResults([item.release() for item in held.values()]))
    cluster.settle()


@pytest.mark.slow
def test_leader_task_is_canceled_on_lost_leadership_and_restarted_on_reelection(
    cluster,
):
    ours, theirs = cluster.members[:2]
    started, ended = [], []

    async def work(held):
        started.append(held.token)
        try:
            await deferLater(cluster.reactor, 60)
        except CancelledError:
            ended.append(held.is_held)
            raise
        return "done"

    leading = Election(cluster.v3_client(ours), "/cron", ttl=5).lead("ours", work)
    cluster.settle()
    following = Election(cluster.v3_client(theirs), "/cron", ttl=5).campaign("theirs")
    cluster.settle()
    ours.isolate(clients=True)
    held = cluster.result_of(following)
    assert (len(started), ended) == (1, [False])

    cluster.heal()
    cluster.advance(5)
    cluster.result_of(held.release())
    assert cluster.result_of(leading, seconds=90) == "done"
    assert started[0] < held.token < started[1]


def test_a_leader_that_is_canceled_resigns(member):
    election = Election(member.v3_client(), "/cron")
    working = []

    async def work(held):
        working.append(held)
        await Deferred()

    leading = election.lead("ann", work)
    member.settle()
    leading.cancel()
    with pytest.raises(CancelledError):
        member.result_of(leading)
    assert not working[0].is_held
    assert member.result_of(election.leader()) is None


@pytest.mark.slow
def test_election_survives_a_raft_leader_failure(cluster):
    election = Election(cluster.v3_client(), "/cron", ttl=30)
    held = cluster.result_of(election.campaign("ours"))

    cluster.drop_leader()
    cluster.advance(60)

    assert held.is_held
    cluster.result_of(held.release())


def test_lock_is_acquired_after_a_lost_creation_response(member):
    client = member.v3_client()
    member.lose_next_response(method="POST")

    held = member.result_of(Lock(client, "/lock").acquire())

    assert len(member.result_of(client.range(prefix("/lock/")))) == 1
    member.result_of(held.release())


def test_counter_barriers_and_queue_work_together(member):
    first, second = member.v3_client(), member.v3_client()

    async def work():
        counters = [Counter(item, "/counters/n") for item in (first, second)]
        assert sorted(await gatherResults([item.add() for item in counters])) == [1, 2]
        # A counter ignores the keys under its own key.
        assert await Counter(first, "/counters").add() == 1

        barrier = Barrier(first, "/barrier")
        await barrier.block()
        passing = Barrier(second, "/barrier").wait()
        await barrier.release()
        await passing

        meeting = [DoubleBarrier(item, "/meet", 2) for item in (first, second)]
        inside = await gatherResults([item.enter() for item in meeting])
        assert inside[0].round == inside[1].round
        await gatherResults([item.leave() for item in inside])

        queue, other = (Queue(item, "/queue", size_max=2) for item in (first, second))
        taking = other.take()
        await queue.put("a")
        await queue.put("b")
        with pytest.raises(Full):
            await queue.put("c")
        claim = await taking
        assert claim.item.text == "a"
        await claim.release()
        claim = await queue.take()
        assert (claim.item.text, claim.item.attempts) == ("a", 2)
        await claim.done()
        assert [item.text for item in await other.items()] == ["b"]

    member.result_of(work())


@pytest.mark.slow
def test_long_sleeps_pass_instantly_in_virtual_time(member):
    client = member.client()

    async def report():
        for _ in range(3):
            await deferLater(member.reactor, 600)
            await client.set("/report", str(member.seconds), ttl=900)

    member.result_of(report(), seconds=3600)
    assert member.seconds > 1800


class Named(Resource):
    isLeaf = True

    def __init__(self, name):
        super().__init__()
        self.name = name

    def render_GET(self, request):
        return self.name.encode()


@pytest.mark.slow
def test_service_discovery_and_balancing_work_in_memory(cluster):
    """Two web servers, a registry and a balancing agent run in virtual time."""
    reactor, near = cluster.reactor, cluster.members[0]
    registry = ServiceRegistry(cluster.v3_client(*cluster.members[1:]), ttl=10)
    ports, registered = {}, {}
    for name, via in (("one", cluster.v3_client(near)), ("two", cluster.v3_client())):
        ports[name] = reactor.listenTCP(0, Site(Named(name), reactor=reactor))
        address = f"127.0.0.1:{ports[name].getHost().port}"
        registered[name] = cluster.result_of(
            ServiceRegistry(via, ttl=10).register("web", name, address)
        )
    pool = HTTPConnectionPool(reactor, persistent=False)
    agent = ServiceAgent(registry, Agent(reactor, pool=pool))
    http = treq.client.HTTPClient(agent)

    async def fetch():
        response = await http.get("service://web/")
        return await response.text()

    def responding_instances():
        return {cluster.result_of(fetch()) for _ in range(4)}

    assert responding_instances() == {"one", "two"}
    near.isolate(members=False, clients=True)
    cluster.advance(15)
    assert not registered["one"].is_registered
    assert responding_instances() == {"two"}

    near.heal()
    cluster.result_of(registered["one"].when_registered())
    cluster.settle()
    assert responding_instances() == {"one", "two"}

    agent.close()
    for name, port in ports.items():
        cluster.result_of(registered[name].stop())
        port.stopListening()
        port.factory.stopFactory()
    cluster.settle()


def test_config_watcher_converges_after_history_is_lost(cluster):
    cut, *others = sorted(cluster.members, key=lambda item: item.is_leader)
    writer = cluster.v3_client(*others)
    cluster.result_of(writer.put("/config/size", "1"))
    config = ConfigWatcher(cluster.v3_client(cut), "/config", decode=int)
    cluster.result_of(config.start())
    assert config["size"] == 1

    cut.kill()
    cluster.result_of(writer.put("/config/size", "2"))
    revision = cluster.result_of(writer.put("/config/size", "3"))
    cluster.result_of(writer.compact(revision))
    cut.start()
    cut.wait_until_serving()
    cluster.advance(10)

    assert config["size"] == 3
    config.close()
