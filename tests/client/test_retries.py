"""A retrying client logs why it is waiting, at a limited rate."""

from __future__ import annotations

import pytest
from twisted.logger import formatEvent, globalLogPublisher

from kvd.client.recipes import ConfigWatcher, Lock
from tests.client.cluster import A, Cluster, refusal, result, waiting


@pytest.fixture
def said():
    """Events that were logged during the test."""
    events = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def lines(said):
    return [formatEvent(each) for each in said]


def test_a_wrong_url_is_logged_at_once_and_every_ten_minutes(said):
    cluster = Cluster()
    client = cluster.client(A)
    waits = [Lock(client, f"/lock/{number}").acquire() for number in range(5)]
    while cluster.clock.seconds() < 1201:
        for asked in cluster.asked:
            asked.refuse()
        cluster.asked.clear()
        cluster.clock.advance(0.2)
    assert all(map(waiting, waits))
    assert len(said) == 3
    (line,) = set(lines(said))
    assert line.startswith(f"the cluster is not responding, retrying: {A}: ")
    for each in waits:
        each.addErrback(lambda _: None).cancel()


def test_recovery_is_logged_when_the_cluster_responds_again(said):
    cluster = Cluster()
    config = ConfigWatcher(cluster.client(A), "/config")
    started = config.start()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    cluster.last.answer(404, refusal(100))
    assert result(started) is None
    cluster.last.refuse()
    cluster.clock.advance(0.05)
    config.close()
    assert [each.partition(",")[0] for each in lines(said)] == [
        "the cluster is not responding",
        "the cluster is responding again",
        "the cluster is not responding",
    ]
