"""
Tests clients with default settings that reach all members through one address.

``make bad-network`` injects the same faults with real processes and HAProxy.
"""

from itertools import cycle
from urllib.parse import urlsplit

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import TimeoutError as DeferredTimeout

from kvd.client import v3
from kvd.client.recipes import ConfigWatcher, Lock
from kvd.client.v2 import Client
from kvd.testing import InMemoryCluster

FAULTS = {
    "hung": lambda member: member.pause(),
    "without quorum": lambda member: member.isolate(),
    "black hole": lambda member: member.isolate(members=False, clients=True),
}


class NameWithSeveralAddresses:
    """A reactor for which every name has all members' addresses, in a fixed order."""

    def __init__(self, cluster, first):
        self._reactor = cluster.reactor
        members = sorted(cluster.members, key=lambda member: member is not first)
        self.hosts = [urlsplit(member.url).hostname for member in members]
        self.nameResolver = self
        self.connections = 0

    def __getattr__(self, name):
        return getattr(self._reactor, name)

    def resolveHostName(self, receiver, name):
        for host in self.hosts:
            receiver.addressResolved(IPv4Address("TCP", host, 0))
        receiver.resolutionComplete()

    def connectTCP(self, *arguments, **options):
        self.connections += 1
        return self._reactor.connectTCP(*arguments, **options)

    def spread(self):
        """Let new connections reach members other than the first."""


class BalancerWithoutHealthChecks(NameWithSeveralAddresses):
    def __init__(self, cluster, first):
        super().__init__(cluster, first)
        self._backends, self.hosts = self.hosts, ["192.0.2.1"]
        self._next = cycle(self._backends[:1])

    def spread(self):
        self._next = cycle(self._backends)

    def connectTCP(self, _, *arguments, **options):
        return super().connectTCP(next(self._next), *arguments, **options)


@pytest.fixture
def cluster():
    with InMemoryCluster(3) as made:
        yield made


@pytest.fixture
def connect(cluster):
    clients = []

    def connect(reactor, kind=v3.Client):
        port = urlsplit(cluster.endpoints[0]).port
        clients.append(kind(reactor, [f"kvd.test:{port}"]))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
@pytest.mark.parametrize(
    "route", [NameWithSeveralAddresses, BalancerWithoutHealthChecks]
)
def test_lock_and_watch_survive_the_loss_of_their_member(
    cluster, connect, route, fault
):
    victim = cluster.leader
    healthy = next(member for member in cluster.members if member is not victim)
    reactor = route(cluster, victim)
    client, writer = connect(reactor), connect(route(cluster, healthy))
    config = ConfigWatcher(client, "/config")
    cluster.result_of(config.start())
    # Concurrent requests leave several connections to the victim in the pool.
    acquiring = [Lock(client, f"/lock{number}").acquire() for number in range(4)]
    locks = [cluster.result_of(pending) for pending in acquiring]
    reactor.spread()
    fault(victim)
    cluster.advance(4)
    cluster.result_of(writer.put("/config/mode", "new"))
    cluster.advance(25)
    assert dict(config) == {"mode": "new"}
    cluster.advance(10)
    assert all(held.is_held for held in locks)
    assert not config.is_stale
    cluster.heal()
    for held in locks:
        cluster.result_of(held.release())


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_v2_watch_survives_the_loss_of_its_member(cluster, connect, fault):
    victim = cluster.leader
    healthy = next(member for member in cluster.members if member is not victim)
    watch = connect(NameWithSeveralAddresses(cluster, victim), Client).watch("/mode")
    change = watch.next()
    cluster.settle()
    fault(victim)
    cluster.advance(4)
    cluster.result_of(cluster.client(healthy).set("/mode", "new"))
    assert cluster.result_of(change, 25).node.value == "new"
    cluster.heal()


def test_idle_watch_stays_connected_and_is_stale_only_without_a_quorum(
    cluster, connect
):
    reactor = NameWithSeveralAddresses(cluster, cluster.members[0])
    config = ConfigWatcher(connect(reactor), "/config")
    cluster.result_of(config.start())
    cluster.advance(40)
    assert (reactor.connections, config.is_stale) == (1, False)
    assert config.age_seconds < 10
    for member in cluster.members:
        member.isolate()
    cluster.advance(26)
    assert config.is_stale
    assert config.age_seconds >= 26
    cluster.heal()
    cluster.advance(25)
    assert not config.is_stale


@pytest.mark.parametrize("kind", [Client, v3.Client], ids=["v2", "v3"])
def test_caller_with_a_short_timeout_leaves_a_hung_member(cluster, connect, kind):
    victim = next(member for member in cluster.members if not member.is_leader)
    client = connect(NameWithSeveralAddresses(cluster, victim), kind)
    cluster.result_of(client.get("/"))
    victim.pause()
    with pytest.raises(DeferredTimeout):
        cluster.result_of(client.get("/").addTimeout(0.5, cluster.clock))
    cluster.result_of(client.get("/").addTimeout(0.5, cluster.clock))


def test_bursts_of_requests_share_a_bounded_pool(cluster, connect):
    reactor = NameWithSeveralAddresses(cluster, cluster.leader)
    client = connect(reactor)
    for _ in range(3):
        for pending in [client.get("/") for _ in range(50)]:
            cluster.result_of(pending)
    assert reactor.connections == 32
