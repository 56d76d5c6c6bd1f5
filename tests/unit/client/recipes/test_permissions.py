"""The manual's table of the permissions that each recipe needs."""

import csv
from pathlib import Path

import pytest

from kvd.client import recipes
from kvd.client.v3 import PermissionDenied
from tests.support.secured_cluster import SecuredCluster

TABLE = Path(__file__).parents[4] / "docs/python/recipe-permissions.csv"
ROWS = list(csv.DictReader(TABLE.read_text().splitlines()))
WEAKER = {"readwrite": ("READ", "WRITE"), "read": ("WRITE",)}


async def use_locks(client, _root, path):
    for lock in (
        recipes.Lock(client, path),
        recipes.Semaphore(client, path, 2),
        recipes.ReadLock(client, path),
        recipes.WriteLock(client, path),
    ):
        async with lock:
            await lock.contenders()


async def campaign(client, _root, path):
    async with await recipes.Election(client, path).campaign("a"):
        pass


async def observe(client, root, path):
    election = recipes.Election(client, path)
    async with await recipes.Election(root, path).campaign("a"):
        assert (await election.leader()).name == "a"
        observer = election.observe()
        await observer.next()
    assert await observer.next() is None
    observer.close()


async def work_on_queue(client, _root, path):
    queue = recipes.Queue(client, path)
    await queue.put("a")
    async with await queue.take() as claim:
        await claim.done()
    await queue.put("b")
    await queue.discard(*await queue.items())


async def inspect_queue(client, root, path):
    await recipes.Queue(root, path).put("a")
    queue = recipes.Queue(client, path)
    assert await queue.size() == len(await queue.items()) == 1
    assert not await queue.failed()


async def add(client, _root, path):
    assert await recipes.Counter(client, path).add() == 1


async def read_counter(client, _root, path):
    assert await recipes.Counter(client, path).value() == 0


async def block(client, _root, path):
    barrier = recipes.Barrier(client, path)
    await barrier.block()
    await barrier.release()


async def wait_at_barrier(client, root, path):
    await recipes.Barrier(root, path).block()
    barrier = recipes.Barrier(client, path)
    assert await barrier.is_blocked()
    waiting = barrier.wait()
    await recipes.Barrier(root, path).release()
    await waiting


async def meet(client, _root, path):
    async with await recipes.DoubleBarrier(client, path, 1).enter() as entered:
        await entered.leave()


async def register(client, _root, path):
    registry = recipes.ServiceRegistry(client, path)
    async with await registry.register("web", "a", "http://10.0.0.1"):
        pass


async def list_instances(client, _root, path):
    async with recipes.ServiceRegistry(client, path).instances("web") as instances:
        assert not instances.now


async def publish(client, _root, path):
    for topic in (
        recipes.Topic(client, path),
        recipes.Topic(client, path, retain_max=1),
    ):
        for text in "abc":
            await topic.publish(text)
    async with topic.durable("billing", oldest=True) as billing:
        await billing.done(await billing.next())
    await topic.forget("billing")


async def subscribe(client, root, path):
    async with recipes.Topic(client, path).subscribe() as subscription:
        await recipes.Topic(root, path).publish("a")
        assert (await subscription.next()).text == "a"


async def watch_configuration(client, _root, path):
    async with recipes.ConfigWatcher(client, path) as config:
        assert not config


USES = {
    ("Lock", "readwrite"): use_locks,
    ("Election", "readwrite"): campaign,
    ("Election", "read"): observe,
    ("Queue", "readwrite"): work_on_queue,
    ("Queue", "read"): inspect_queue,
    ("Counter", "readwrite"): add,
    ("Counter", "read"): read_counter,
    ("Barrier", "readwrite"): block,
    ("Barrier", "read"): wait_at_barrier,
    ("DoubleBarrier", "readwrite"): meet,
    ("ServiceRegistry", "readwrite"): register,
    ("ServiceRegistry", "read"): list_instances,
    ("Topic", "readwrite"): publish,
    ("Topic", "read"): subscribe,
    ("ConfigWatcher", "read"): watch_configuration,
}


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row['Recipe']}: {row['Use']}")
def test_recipe_works_with_the_documented_permission_and_with_no_weaker_one(row):
    use, needed = USES[row["Recipe"], row["Permission"]], row["Permission"]
    with SecuredCluster(1) as cluster:
        cluster.enable()

        def run_with(kind):
            # Each attempt has its own user and path, both named after the permission.
            *option, keys = row["On"].replace("SERVICE", "web").split()
            pattern = keys.replace("PATH", f"/{kind}") + "*" * len(option)
            cluster.add_user(kind, f"{kind} {pattern}")
            cluster.result_of(use(cluster.v3(kind), cluster.v3("root"), f"/{kind}"))

        run_with(needed.upper())
        for kind in WEAKER[needed]:
            missing = "write" if kind == "READ" else "read"
            reason = f'the user "{kind}" needs {missing} permission for the .*"/{kind}'
            with pytest.raises(PermissionDenied, match=reason):
                run_with(kind)
