"""An application stops within one release deadline while the cluster is unreachable."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Limits
from kvd.client.recipes import DoubleBarrier, Election, Lock, Queue, ServiceRegistry
from kvd.client.v3 import prefix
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


async def hold(client, kind):
    """Create a leased key under ``/held``, and return the function that releases it."""
    if kind == "lock":
        return (await Lock(client, "/held", ttl=600).acquire()).release
    if kind == "registration":
        return (await ServiceRegistry(client, "/held").register("a", "1", "h:1")).stop
    lease = await client.lease(600)
    await client.put("/held", "", lease=lease)
    return lease.release


def release_warnings(log_lines):
    return [line for line in log_lines if line.startswith("warn could not release")]


@pytest.mark.parametrize("fault", ["pause", "isolate"])
@pytest.mark.parametrize(
    ("kind", "leader", "bad"),
    [("lease", 0, 0), ("lock", 1, 0), ("registration", 1, 1), ("lock", 2, 2)],
)
def test_release_before_close_survives_one_bad_member(
    cluster, kind, fault, leader, bad, log_lines
):
    members = sorted(cluster.members, key=lambda member: member.is_leader)
    members.insert(leader, members.pop())
    client = cluster.v3_client(*members)
    release = cluster.result_of(hold(client, kind))
    getattr(members.pop(bad), fault)()
    cluster.result_of(release())
    cluster.result_of(client.close())
    assert not cluster.result_of(cluster.v3_client(*members).range(prefix("/held")))
    assert not release_warnings(log_lines)


def test_release_takes_effect_if_all_members_are_slower_than_an_attempt(
    cluster, client
):
    release = cluster.result_of(hold(client, "lock"))
    for member in cluster.members:
        member.slow_disk(DEADLINE / 2)
    cluster.result_of(release())
    cluster.result_of(client.close())
    assert not cluster.result_of(cluster.v3_client().range(prefix("/held")))


@pytest.mark.parametrize("kind", ["lock", "registration", "lease"])
@pytest.mark.parametrize("was_released", [False, True])
def test_release_after_close_warns_if_the_key_remains(
    run, other, kind, was_released, log_lines
):
    release = run(hold(other, kind))
    if was_released:
        run(release())
    run(other.close())
    run(release())
    reasons = [line.rpartition(": ")[2] for line in release_warnings(log_lines)]
    assert reasons == ([] if was_released else ["the client is closed"])


def test_release_that_times_out_warns(cluster, client, cut_off, log_lines):
    release = cluster.result_of(hold(client, "lock"))
    cut_off()
    cluster.result_of(release())
    (warning,) = release_warnings(log_lines)
    assert "'/held/" in warning


def test_release_that_is_denied_warns(member, run, wire, log_lines):
    release = run(hold(member.v3_client(http=wire), "lock"))
    wire.outage = "deny"
    run(release())
    (warning,) = release_warnings(log_lines)
    assert warning.endswith("permission denied")


@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_release_of_a_revoked_lease_does_not_warn(run, other, store, kind, log_lines):
    release = run(hold(other, kind))
    store.revoke(*store.leases())
    run(release())
    assert not release_warnings(log_lines)
