"""
What each of many concurrent callers does, for ``test_costs.py``.

All callers of a workload use the same key or path wherever the operation allows that,
because that is where they can get in each other's way.
"""

from contextlib import suppress
from typing import NamedTuple

from kvd.client import recipes, v2, v3

PATH = "/shared"
TTL = 3600
RETAINED = 10
WORKLOADS = {}


class Caller(NamedTuple):
    """One of the concurrent callers. Several of them share each client."""

    client: v3.Client
    v2_client: v2.Client
    number: int

    @property
    def own_key(self):
        return f"/own/{self.number:04}"


def workload(function):
    WORKLOADS[function.__name__] = function
    return function


async def fill_topic(client):
    """Bring the topic to its limit, so that the first message already needs a trim."""
    await client.txn(then=[v3.Put(f"{PATH}/{it}", "") for it in range(RETAINED)])


PREPARATIONS = {"publishing_with_retain_max": fill_topic}


@workload
async def keys(caller):
    client = caller.client
    await client.put(PATH, "value")
    await client.get(PATH)
    await client.range(v3.prefix(PATH))
    await client.txn(then=[v3.Get(PATH)])
    async for _ in client.scan(v3.prefix(PATH)):
        pass
    await client.history(PATH, limit=1)
    await client.delete(caller.own_key)


@workload
async def keys_with_a_ttl(caller):
    await caller.client.put(PATH, "value", ttl=TTL)


@workload
async def leases(caller):
    await (await caller.client.lease(TTL)).release()


@workload
async def watches(caller):
    async with caller.client.watch(caller.own_key) as watch:
        await caller.client.put(caller.own_key, "value")
        await watch.next()


@workload
async def cluster(caller):
    await caller.client.members()
    await caller.client.sync()
    await caller.client.call("maintenance/status", {}, reads=True)
    with suppress(v3.Compacted):
        await caller.client.compact(1)


@workload
async def v2_keys(caller):
    client, key = caller.v2_client, caller.own_key
    await client.set(PATH, "value")
    await client.get(PATH)
    await client.create_in_order("/ordered", "value")
    await client.create(key, "a", ttl=TTL)
    await client.refresh(key, TTL)
    await client.update(key, "b")
    await client.compare_and_swap(key, "c", prev_value="b")
    await client.compare_and_delete(key, prev_value="c")


@workload
async def v2_directories(caller):
    client, key = caller.v2_client, caller.own_key
    await client.mkdir(key)
    await client.update_dir(key, ttl=TTL)
    await client.set_dir(f"{key}/inner")
    await client.ls(key)
    await client.rmdir(f"{key}/inner")


@workload
async def v2_cluster(caller):
    await caller.v2_client.version()
    await caller.v2_client.health()
    await caller.v2_client.stats("store")


@workload
async def v2_watches(caller):
    async with caller.v2_client.watch(caller.own_key) as watch:
        await caller.v2_client.set(caller.own_key, "value")
        await watch.next()


@workload
async def lock(caller):
    await (await recipes.Lock(caller.client, PATH).acquire()).release()


@workload
async def lock_without_waiting(caller):
    if held := await recipes.Lock(caller.client, PATH).try_acquire():
        await held.release()


@workload
async def contenders(caller):
    await recipes.Lock(caller.client, PATH).contenders()


@workload
async def read_write_lock(caller):
    kind = recipes.ReadLock if caller.number % 2 else recipes.WriteLock
    async with kind(caller.client, PATH):
        pass


@workload
async def semaphore(caller):
    async with recipes.Semaphore(caller.client, PATH, 3):
        pass


@workload
async def election(caller):
    async def work(_):
        await candidate.leader()

    candidate = recipes.Election(caller.client, PATH)
    await candidate.lead("ann", work)


@workload
async def observing_an_election(caller):
    candidate = recipes.Election(caller.client, caller.own_key)
    async with await candidate.campaign("ann"), candidate.observe() as observer:
        await observer.next()


@workload
async def queue_producers(caller):
    queue = recipes.Queue(caller.client, PATH)
    await queue.put("job")
    await queue.size()
    await queue.discard(recipes.Item("name", "", 1))
    await queue.requeue(recipes.Item("name", "", 1))


@workload
async def queue_listings(caller):
    queue = recipes.Queue(caller.client, PATH)
    await queue.items()
    await queue.failed()
    await queue.withdrawn()


@workload
async def queue_workers(caller):
    queue = recipes.Queue(caller.client, PATH)
    taking = queue.take()
    await queue.put("job")
    await (await taking).done()


@workload
async def counter(caller):
    await recipes.Counter(caller.client, PATH).add()


@workload
async def counter_with_operation_ids(caller):
    await recipes.Counter(caller.client, PATH).add(operation=f"{caller.number:032}")


@workload
async def reading_a_counter(caller):
    await recipes.Counter(caller.client, PATH).value()


@workload
async def releasing_a_barrier(caller):
    await recipes.Barrier(caller.client, PATH).release()


@workload
async def blocking_and_releasing_a_barrier(caller):
    barrier = recipes.Barrier(caller.client, PATH)
    await (barrier.block() if caller.number % 3 else barrier.release())


@workload
async def waiting_at_a_barrier(caller):
    barrier = recipes.Barrier(caller.client, PATH)
    if caller.number:
        await barrier.is_blocked()
        await barrier.wait()
    else:
        await barrier.block()
        await barrier.release()


@workload
async def double_barrier(caller):
    await (await recipes.DoubleBarrier(caller.client, PATH, 2).enter()).leave()


@workload
async def registry(caller):
    services = recipes.ServiceRegistry(caller.client, PATH)
    registration = await services.register("web", f"{caller.number:04}", "host:80")
    await registration.when_registered()
    await registration.stop()


@workload
async def registering_one_id(caller):
    services = recipes.ServiceRegistry(caller.client, PATH)
    await services.register("web", "web-1", "host:80")


@workload
async def live_directories(caller):
    async with recipes.ServiceRegistry(caller.client, PATH).instances("web"):
        config = recipes.ConfigWatcher(caller.client, PATH)
        await config.start()
        # Without a wait, a few callers would finish before their watches were sent.
        await caller.client.put("elsewhere", "")
        config.close()


@workload
async def publishing(caller):
    await recipes.Topic(caller.client, PATH).publish("text")


@workload
async def publishing_with_retain_max(caller):
    await recipes.Topic(caller.client, PATH, retain_max=RETAINED).publish("text")


@workload
async def subscriptions(caller):
    topic = recipes.Topic(caller.client, caller.own_key)
    async with topic.durable("billing") as subscription:
        await topic.publish("text")
        await subscription.done(await subscription.next())
    await topic.forget("billing")
