"""
Tests service lists, topics and configuration through long outages in virtual time.

``TEST_FOLLOWERS_SEEDS`` sets the number of random fault sequences for each topic test.
"""

import os
import random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvd.client import Closed, Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import (
    ConfigWatcher,
    Message,
    Missed,
    ServiceRegistry,
    Subscription,
    Topic,
)
from kvd.client.recipes.subscription import Retention
from kvd.client.v3 import prefix
from kvd.testing import InMemoryCluster

LIMITS = Limits(watch_idle_seconds=5, request_seconds=3)
RETAIN_SECONDS = 60
SECONDS = 300
SEEDS = range(int(os.environ.get("TEST_FOLLOWERS_SEEDS", "2")))


@pytest.fixture
def cluster():
    with InMemoryCluster(3) as made:
        yield made


def compact(cluster):
    """Discard the history, which watches use."""
    client = cluster.v3_client(*reversed(cluster.members), limits=LIMITS)

    async def write_and_compact():
        await client.compact(await client.put("/other", ""))

    cluster.result_of(client.retries.until_response(write_and_compact))
    cluster.result_of(client.close())


def test_service_registry_watcher_fails_over_from_a_partitioned_member(cluster):
    """Otherwise the partitioned member would keep serving its stale list forever."""
    near, far = cluster.members[:2]
    client = cluster.v3_client(near, far, limits=LIMITS)
    instances = ServiceRegistry(client, ttl=30).instances("web")
    cluster.result_of(instances.start())
    other = ServiceRegistry(cluster.v3_client(*cluster.members[1:]), ttl=30)
    near.isolate()
    cluster.advance(3)
    registration = cluster.result_of(other.register("web", "w1", "10.0.0.1:80"))
    cluster.advance(1)
    assert [instance.id for instance in instances.now] == ["w1"]
    cluster.advance(60)
    assert (
        instances.age_seconds < 2 * LIMITS.watch_idle_seconds + LIMITS.request_seconds
    )
    assert registration.is_registered
    cluster.result_of(registration.stop())
    instances.close()


def test_service_registry_watcher_reports_stale_data_in_an_outage_and_then_recovers(
    cluster,
):
    client = cluster.v3_client(limits=LIMITS)
    registry = ServiceRegistry(client, ttl=30)
    registration = cluster.result_of(registry.register("web", "w1", "10.0.0.1:80"))
    instances = registry.instances("web")
    cluster.result_of(instances.start())
    for member in cluster.members:
        member.kill()
    cluster.advance(100)
    assert [instance.id for instance in instances.now] == ["w1"]
    assert instances.age_seconds > 90
    assert not registration.is_registered
    for member in cluster.members:
        member.start()
    cluster.result_of(registration.when_registered())
    cluster.advance(10)
    assert [instance.id for instance in instances.now] == ["w1"]
    assert instances.age_seconds < 15
    cluster.result_of(registration.stop())
    instances.close()


def test_config_watcher_resynchronizes_after_the_event_history_it_needs_is_compacted(
    cluster,
):
    client = cluster.v3_client(limits=LIMITS)
    notified = []
    config = ConfigWatcher(
        client, "/config", changed=lambda settings, _: notified.append(settings.index)
    )
    cluster.result_of(config.start())
    cluster.result_of(client.put("/config/a", "1"))
    cluster.settle()
    for member in cluster.members:
        member.isolate(members=False, clients=True)
    for member in cluster.members[1:]:
        member.heal()
    other = cluster.v3_client(*cluster.members[1:])
    cluster.result_of(other.put("/config/b", "2"))
    cluster.result_of(other.delete("/config/a"))
    compact(cluster)
    cluster.advance(60)
    cluster.heal()
    cluster.advance(10)
    assert dict(config) == {"b": "2"}
    assert notified == sorted(set(notified))
    config.close()


class Publisher:
    """Publishes to a topic, and records the offsets of the published messages."""

    def __init__(self, cluster, rng, **retention):
        self.rng = rng
        self.clock = cluster.clock
        self.topics = [
            Topic(cluster.v3_client(limits=LIMITS), "/topic", **retention)
            for _ in range(2)
        ]
        self.at = []
        self.over = False

    async def publish(self):
        """Publish one message, and record its offset if it was acknowledged."""
        try:
            offset = await self.rng.choice(self.topics).publish("x")
        except NoResponse, OutcomeUnknown:
            return
        self.at.append(offset)

    async def publish_until_stopped(self):
        """Publish at random intervals, some of which exceed the retention time."""
        while not self.over:
            await self.publish()
            long = self.rng.random() < 0.05
            seconds = self.rng.uniform(50, 80) if long else self.rng.uniform(0, 3)
            await deferLater(self.clock, seconds)


class Listener:
    """
    A subscriber that records its messages and occasionally stalls.

    :param dozes_seconds: the longest stall, or 0 for a subscriber that never stalls.
    """

    def __init__(self, publisher, subscription: Subscription, dozes_seconds):
        self.publisher = publisher
        self.subscription = subscription
        self.dozes_seconds = dozes_seconds
        self.after = None
        self.received = []
        self.missed = []

    async def listen(self):
        clock, rng = self.publisher.clock, self.publisher.rng
        self.after = await self.subscription.start()
        try:
            while True:
                item = await self.subscription.next()
                match item:
                    case Message():
                        self.received.append(item.offset)
                    case Missed():
                        self.missed.append(item)
                if self.dozes_seconds and rng.random() < 0.1:
                    await deferLater(clock, rng.uniform(0, self.dozes_seconds))
        except Closed:
            return

    def problems(self):
        received, reached = self.received, self.subscription.position
        if received != sorted(set(received)):
            yield f"heard {received}"
        for offset in self.publisher.at:
            notified = offset in received or any(
                item.after < offset < item.before for item in self.missed
            )
            if self.after < offset <= reached and not notified:
                yield f"{offset} was skipped"


def inject_random_fault(cluster, rng):
    """
    Inject one random fault, and revert it after a few seconds.

    :return: the number of responses that will be lost.
    """
    lost = 0
    match rng.choice(["history", "leader", "cut", "answer", "pause", "nothing"]):
        case "history":
            compact(cluster)
        case "leader":
            cluster.drop_leader().restart()
        case "cut":
            rng.choice(cluster.members).isolate(clients=rng.random() < 0.5)
        case "answer":
            cluster.lose_next_response(method="POST")
            lost = 1
        case "pause":
            rng.choice(cluster.members).pause()
    cluster.advance(rng.uniform(0, 8))
    cluster.heal()
    cluster.advance(rng.uniform(0, 4))
    return lost


def run(cluster, seed, **retention):
    """Run a topic under faults for some minutes. Return publisher and subscribers."""
    rng = random.Random(seed)
    publisher = Publisher(cluster, rng, **retention)
    publishing = Deferred.fromCoroutine(publisher.publish_until_stopped())
    awake = Listener(publisher, publisher.topics[0].subscribe(), 0)
    dozing = [Listener(publisher, topic.subscribe(), 150) for topic in publisher.topics]
    listening = [
        Deferred.fromCoroutine(listener.listen()) for listener in (awake, *dozing)
    ]
    # An open watch receives messages during a stall. This one is not open yet.
    absent = Listener(publisher, publisher.topics[0].subscribe(), 150)
    cluster.result_of(absent.subscription.start())
    lost = 0
    while cluster.seconds < SECONDS:
        lost += inject_random_fault(cluster, rng)
    compact(cluster)
    dozing.append(absent)
    listening.append(Deferred.fromCoroutine(absent.listen()))
    publisher.over = True
    cluster.result_of(publishing, seconds=200)
    for _ in range(1 + lost):
        cluster.result_of(publisher.publish())
    cluster.advance(200)
    for listener in (awake, *dozing):
        listener.subscription.close()
    for listener in listening:
        cluster.result_of(listener, seconds=200)
    assert len(publisher.at) > 20, "too few messages were published"
    return publisher, awake, dozing


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", SEEDS)
def test_topic_subscriber_is_told_that_it_missed_messages_that_expired_undelivered(
    seed,
):
    with InMemoryCluster(3, seed=seed) as cluster:
        publisher, awake, dozing = run(cluster, seed, retain_seconds=RETAIN_SECONDS)
    for listener in (awake, *dozing):
        assert list(listener.problems()) == []
    # A subscriber that never stalled misses nothing and gets no false alarm.
    assert awake.missed == []
    assert max(publisher.at) in awake.received
    assert any(listener.missed for listener in dozing), "this seed proves nothing"


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", SEEDS)
def test_topic_subscriber_is_told_that_it_missed_messages_dropped_by_the_size_limit(
    seed,
):
    with InMemoryCluster(3, seed=seed) as cluster:
        publisher, awake, dozing = run(cluster, seed, retain_seconds=None, retain_max=8)
        client = cluster.v3_client()
        retained = cluster.result_of(client.range(prefix("/topic/")))
    for item in (awake, *dozing):
        assert list(item.problems()) == []
    assert 8 <= len(retained) <= 10
    kept = sorted(item.create_revision for item in retained)
    # The retained messages may include a late write that was never acknowledged.
    assert set(kept) >= {item for item in publisher.at if item >= kept[-8]}


def test_topic_subscriber_on_a_lagging_member_learns_it_missed_expired_messages(
    cluster,
):
    """The first events that the member delivers are old, although it just got them."""
    cluster.wait_for_leader()
    near, far = sorted(cluster.members, key=lambda item: not item.is_leader)[:2]
    client = cluster.v3_client(near)
    published = Topic(client, "/topic", retain_seconds=RETAIN_SECONDS)
    listening = Topic(
        cluster.v3_client(far, limits=LIMITS), "/topic", retain_seconds=RETAIN_SECONDS
    ).subscribe(after=0)
    cluster.result_of(published.publish("heard"))
    assert cluster.result_of(listening.next()).text == "heard"
    received = listening.next()
    cluster.settle()
    far.isolate()
    cluster.result_of(published.publish("first"))
    cluster.result_of(published.publish("never heard"))
    cluster.advance(RETAIN_SECONDS + 10)
    cluster.result_of(client.compact(cluster.result_of(client.put("/other", ""))))
    last = cluster.result_of(published.publish("last"))
    cluster.advance(1)
    far.heal()
    items = [cluster.result_of(received)]
    while items[-1] != Message(last, "last"):
        items.append(cluster.result_of(listening.next()))
    assert any(isinstance(item, Missed) for item in items), items
    listening.close()


@pytest.mark.exhaustive
def test_simulation_finds_topic_subscriber_that_never_reports_missed_messages(
    monkeypatch,
):
    monkeypatch.setattr(
        Retention, "may_have_dropped_unread_messages", lambda *_, **__: False
    )
    with InMemoryCluster(3, seed=0) as cluster:
        _, _, dozing = run(cluster, 0, retain_seconds=RETAIN_SECONDS)
    assert any(
        "skipped" in publisher
        for listener in dozing
        for publisher in listener.problems()
    )
