"""
Tests for the registry, service agent, topic and configuration recipes on kvd and etcd.
"""

import json
from itertools import pairwise

import pytest
from treq.client import HTTPClient
from twisted.internet.defer import gatherResults
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.web.client import Agent, HTTPConnectionPool
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.client import Limits
from kvd.client.recipes import (
    ConfigWatcher,
    LeastRequests,
    Message,
    Missed,
    Replaced,
    ServiceAgent,
    ServiceRegistry,
    Topic,
)
from kvd.client.v3 import Client, prefix
from tests.integration.conftest import require
from tests.support.reactor_thread import react
from tests.support.servers import (
    HOST,
    Implementation,
    kill_all,
    missing_tools,
    single_member,
)

LIMITS = Limits(request_seconds=60, connect_seconds=20, watch_idle_seconds=0.5)
TTL = 5


@pytest.fixture(
    scope="module", params=list(Implementation), ids=lambda make: make.value
)
def server(request, tmp_path_factory):
    if request.param is Implementation.ETCD:
        require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    options = {"enable-grpc-gateway": True}
    made = single_member(request.param, tmp_path_factory.mktemp("services"), **options)
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        kill_all([made])


async def until(reactor, come):
    while not come():
        await deferLater(reactor, 0.02)


def ids(instances):
    return [item.id for item in instances.now]


def test_service_discovery_list_survives_a_server_restart_and_reports_staleness(server):
    notified = []

    async def work(reactor):
        client = Client(reactor, [server.url], limits=LIMITS)
        registry = ServiceRegistry(client, "/registry", ttl=TTL)
        first = await registry.register("web", "web-1", "10.0.0.1:80")
        instances = registry.instances("web", notified.append)
        await instances.start()
        second = await registry.register("web", "web-2", "10.0.0.2:80")
        await until(reactor, lambda: ids(instances) == ["web-1", "web-2"])
        lost = second.when_lost()
        await deferToThread(server.kill)
        # The cached list outlives the registrations, and its age shows that it is
        # stale.
        await lost
        await until(reactor, lambda: instances.age_seconds > 0.5)
        assert ids(instances) == ["web-1", "web-2"]
        server.start()
        await gatherResults([item.when_registered() for item in (first, second)])
        await until(reactor, lambda: instances.age_seconds < 1)
        await until(reactor, lambda: ids(instances) == ["web-1", "web-2"])
        # A new registration with the same ID replaces the old one.
        again = await registry.register("web", "web-1", "10.0.0.3:80")
        await until(reactor, lambda: instances.now[0].address == "10.0.0.3:80")
        with pytest.raises(Replaced):
            await until(reactor, lambda: first.is_finished)
            await first.when_registered()
        await again.stop()
        await until(reactor, lambda: ids(instances) == ["web-2"])
        await second.stop()
        await until(reactor, lambda: ids(instances) == [])
        instances.close()
        await client.close()

    react(work)
    lists = [tuple(item.id for item in now) for now in notified]
    assert all(before != after for before, after in pairwise(notified))
    assert lists[0] == ("web-1",)
    assert lists[-1] == ()


class Named(Resource):
    """A web resource whose response includes its server's name."""

    isLeaf = True

    def __init__(self, name):
        super().__init__()
        self._name = name

    def render(self, request):
        body = request.content.read().decode()
        return f"{self._name} {request.method.decode()} {body}".encode()


def test_load_balancing_agent_skips_a_registered_instance_that_is_down(server):
    async def work(reactor):
        client = Client(reactor, [server.url], limits=LIMITS)
        registry = ServiceRegistry(client, "/agents", ttl=60)
        ports = {}
        for name in ("a", "b"):
            ports[name] = reactor.listenTCP(0, Site(Named(name)), interface=HOST)
            address = f"{HOST}:{ports[name].getHost().port}"
            await registry.register("web", name, address)
        pool = HTTPConnectionPool(reactor)
        pool.retryAutomatically = False
        agent = ServiceAgent(registry, Agent(reactor, pool=pool), picker=LeastRequests)
        http = HTTPClient(agent)

        async def say(text):
            response = await http.post("service://web/x", data=text.encode())
            return await response.text()

        assert {await say("1"), await say("1")} == {"a POST 1", "b POST 1"}
        await ports["a"].stopListening()
        await pool.closeCachedConnections()
        # Instance a is still registered but down, and no request may fail because of
        # it.
        assert [await say("2") for _ in range(4)] == ["b POST 2"] * 4
        await ports["b"].stopListening()
        agent.close()
        await pool.closeCachedConnections()
        await client.close()

    react(work)


def test_topic_keeps_recent_messages_and_tells_a_slow_subscriber_what_it_missed(server):
    async def work(reactor):
        client = Client(reactor, [server.url], limits=LIMITS)
        topic = Topic(client, "/topic", retain_seconds=None, retain_max=20)
        early = topic.durable("early", oldest=True)
        offsets = [await topic.publish(f"ü {number}") for number in range(15)]
        first = await early.next()
        assert first == Message(offsets[0], "ü 0")
        await early.done(first)
        early.close()
        offsets += [await topic.publish(f"ü {number}") for number in range(15, 45)]
        await client.compact(offsets[-1])
        late = topic.durable("early")
        missed = await late.next()
        assert isinstance(missed, Missed)
        kept = [await late.next() for _ in range(20)]
        oldest = offsets.index(missed.before)
        assert 20 <= len(offsets[oldest:]) <= 22, "at most 10% above the limit"
        assert [item.offset for item in kept] == offsets[oldest : oldest + 20]
        assert missed.after == first.offset
        await late.done(kept[-1])
        late.close()
        assert (await topic.durable("early").start()) == kept[-1].offset
        await client.close()

    react(work)


def test_config_watcher_tracks_added_and_removed_settings(server):
    notified = []

    async def work(reactor):
        client = Client(reactor, [server.url], limits=LIMITS)
        config = ConfigWatcher(
            client,
            "/config",
            decode=json.loads,
            defaults={"d/a": 0},
            changed=lambda settings, changes: notified.append((settings, changes)),
        )
        await config.start()
        await client.put("/config/d/a", "1")
        await client.put("/config/d/b", '{"x": 2}')
        await client.put("/config/e", "3", ttl=5)  # long enough to be observed
        await until(
            reactor, lambda: dict(config) == {"d/a": 1, "d/b": {"x": 2}, "e": 3}
        )
        await until(reactor, lambda: "e" not in config)
        await client.delete(prefix("/config/d/"))
        await until(reactor, lambda: "d/b" not in config)
        assert dict(config) == {"d/a": 0}
        config.close()
        await client.close()

    react(work)
    assert [[change.name for change in changes] for _, changes in notified] == [
        ["d/a"],
        ["d/b"],
        ["e"],
        ["e"],
        ["d/a", "d/b"],
    ]
    indexes = [settings.index for settings, _ in notified]
    assert indexes == sorted(set(indexes))
