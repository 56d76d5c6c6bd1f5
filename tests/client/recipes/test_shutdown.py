"""An application stops within one release deadline while the cluster is unreachable."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Limits
from kvd.client.recipes import DoubleBarrier, Election, Lock, Queue, ServiceRegistry
from kvd.testing import InMemoryCluster

DEADLINE = Limits().release_seconds

# The in-flight requests of a closed client are left to time out.
pytestmark = pytest.mark.filterwarnings("ignore::kvd.testing.LeftoverWarning")


@pytest.fixture
def cluster():
    with InMemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.v3_client()


@pytest.fixture(params=["refused", "silent", "no quorum"])
def cut_off(request, cluster):
    def cut_off():
        for member in cluster.members:
            if request.param == "refused":
                member.kill()
            elif request.param == "silent":
                member.pause()
            else:
                member.isolate()
        cluster.advance(0.1)

    return cut_off


def seconds_for(cluster, awaitable):
    start = cluster.seconds
    cluster.result_of(awaitable, 600)
    return cluster.seconds - start


async def use_every_recipe(client):
    """Return a function for each recipe that stops it."""
    queue = Queue(client, "/queue")
    await queue.put("job")
    lock = await Lock(client, "/lock").acquire()
    contender = Lock(client, "/lock")
    waiting = contender.acquire()

    async def work_forever(_):
        await Deferred()

    leading = Election(client, "/election").lead("me", work_forever)

    def cancel(deferred):
        deferred.cancel()
        return deferred.addErrback(lambda failure: failure.trap(CancelledError))

    return [
        lock.release,
        lambda: cancel(waiting).addCallback(lambda _: contender.withdrawn()),
        lambda: cancel(leading),
        (await queue.take()).release,
        (await DoubleBarrier(client, "/barrier", 1).enter()).release,
        (await ServiceRegistry(client).register("web", "web-1", "host:80")).stop,
        (await client.lease(30)).release,
    ]


def test_all_recipes_stop_within_one_shared_timeout_if_the_cluster_is_unreachable(
    cluster, client, cut_off
):
    stops = cluster.result_of(use_every_recipe(client))
    cluster.advance(1)
    cut_off()

    async def stop():
        for stop_recipe in [*stops, client.close]:
            await stop_recipe()

    assert seconds_for(cluster, stop()) == pytest.approx(DEADLINE, abs=0.1)


def test_lock_canceled_during_key_creation_cleans_up_within_the_shutdown_deadline(
    cluster, client, cut_off
):
    cut_off()
    lock = Lock(client, "/lock")
    acquiring = lock.acquire().addErrback(lambda failure: failure.trap(CancelledError))
    cluster.advance(0.05)
    acquiring.cancel()
    assert seconds_for(cluster, lock.withdrawn()) < DEADLINE + 0.1


def test_lock_release_that_timed_out_completes_once_the_cluster_is_back(
    cluster, client
):
    held = cluster.result_of(Lock(client, "/lock", ttl=600).acquire())
    other = cluster.result_of(Lock(client, "/other", ttl=600).acquire())
    for member in cluster.members:
        member.kill()
    cluster.result_of(held.release())
    for member in cluster.members:
        member.start()
    assert seconds_for(cluster, Lock(client, "/lock").acquire()) < 30
    # With the cluster back, a release waits for its acknowledgment again.
    cluster.result_of(other.release())
    for member in cluster.members:
        member.restart()
    assert seconds_for(cluster, Lock(client, "/other").acquire()) < 30
