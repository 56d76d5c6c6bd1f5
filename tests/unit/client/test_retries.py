"""A retrying client logs why it is waiting, at a limited rate."""

import pytest
from twisted.logger import formatEvent, globalLogPublisher

from kvd.client import Attempt, NoResponse
from kvd.client.recipes import ConfigWatcher, Lock
from tests.unit.client.cluster import A, is_pending, result
from tests.unit.client.v3.gateway import FakeGateway


@pytest.fixture
def log_events():
    """Events that were logged during the test."""
    events = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def lines(log_events):
    return [formatEvent(event) for event in log_events]


@pytest.mark.exhaustive
@pytest.mark.slow
def test_unreachable_cluster_is_logged_immediately_and_then_every_ten_minutes(
    log_events,
):
    cluster = FakeGateway()
    client = cluster.client(A)
    waits = [Lock(client, f"/lock/{number}").acquire() for number in range(5)]
    while cluster.clock.seconds() < 1201:
        for request in cluster.requests:
            request.refuse()
        cluster.requests.clear()
        cluster.clock.advance(0.2)
    assert all(map(is_pending, waits))
    assert len(log_events) == 3
    (line,) = set(lines(log_events))
    assert line.startswith(f"the cluster is not responding, retrying: {A}: ")
    for item in waits:
        item.addErrback(lambda _: None).cancel()


def test_each_new_reason_of_an_outage_is_logged_up_to_a_limit(log_events):
    retries = FakeGateway().client(A).retries
    for reason in ("refused", "expired", "refused", *map(str, range(100))):
        retries.wait(NoResponse((Attempt(A, reason),)))
    reasons = [line.split()[-1] for line in lines(log_events)]
    assert reasons == ["refused", "expired", *map(str, range(14))]


def test_recovery_is_logged_when_the_cluster_responds_again(log_events):
    cluster = FakeGateway()
    config = ConfigWatcher(cluster.client(A), "/config")
    started = config.start()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    cluster.respond()
    assert result(started) is None
    cluster.last.refuse()
    cluster.clock.advance(0.05)
    config.close()
    assert [event.partition(",")[0] for event in lines(log_events)] == [
        "the cluster is not responding",
        "the cluster is responding again",
        "the cluster is not responding",
    ]
