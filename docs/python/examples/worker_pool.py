"""
A pool of workers on several machines, with an elected leader that assigns the tasks.

    python worker_pool.py --endpoints http://127.0.0.1:2379 --name w1

To submit a task, create an in-order key under ``/pool/tasks``. The leader assigns each
task to the least busy worker, and reassigns the tasks of workers that fail. All state
is in the cluster, so a new leader continues where the previous one stopped. A task can
run twice if its worker is wrongly presumed dead, but only one result is stored.

    /pool/workers/NAME      the registration of a running worker
    /pool/tasks/NUMBER      a task
    /pool/given/NAME/NUMBER a task that is assigned to a worker
    /pool/done/NUMBER       the result of a task
"""

from __future__ import annotations

import argparse
import contextlib
import sys

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import deferLater, react

from kvd.client import Limits, NoResponse, OutcomeUnknown, use_monotonic_clock
from kvd.client.recipes import Election, ServiceRegistry
from kvd.client.v2 import Client, KeyExists, KeyNotFound

TTL = 3
RETRY_SECONDS = 0.5
WORK_SECONDS = 0.1


class Worker:
    """A worker, which is also a candidate for leader."""

    def __init__(self, reactor, client, name):
        self._reactor = reactor
        self._client = client
        self._name = name

    async def run(self):
        """Run until an error occurs that cannot be retried."""
        registry = ServiceRegistry(self._client, "/pool", ttl=TTL)
        await registry.register("workers", self._name, "nowhere:0")
        jobs = [self._repeat(self._work), self._campaign()]
        await gatherResults([Deferred.fromCoroutine(job) for job in jobs])

    async def _campaign(self):
        """Campaign repeatedly, and assign tasks while this worker is the leader."""
        election = Election(self._client, "/pool-leader", ttl=TTL)
        while True:
            held = await election.campaign(self._name)
            self._say("leads")
            leading = Deferred.fromCoroutine(self._repeat(self._assign))
            held.when_lost().addCallback(lambda _, leading=leading: leading.cancel())
            with contextlib.suppress(CancelledError):
                await leading
            self._say("does not lead any more")
            await held.release()

    async def _repeat(self, step):
        """Run a step forever. Each run rereads the state, so retrying is safe."""
        while True:
            try:
                await step()
            except (NoResponse, OutcomeUnknown):
                await deferLater(self._reactor, RETRY_SECONDS)

    # -- work --------------------------------------------------------------------------

    async def _work(self):
        """Run the tasks that are assigned to this worker, or wait for one."""
        own = f"/pool/given/{self._name}"
        tree, index = await self._tree(own)
        for number, text in tree.items():
            result = f"{await self._do(text)} (by {self._name})"
            with contextlib.suppress(KeyExists):
                await self._client.create(f"/pool/done/{number}", result)
            for key in (f"/pool/tasks/{number}", f"{own}/{number}"):
                with contextlib.suppress(KeyNotFound):
                    await self._client.delete(key)
        if not tree:
            await self._change(own, index)

    async def _do(self, text):
        await deferLater(self._reactor, WORK_SECONDS)
        return text.upper()

    # -- lead --------------------------------------------------------------------------

    async def _assign(self):
        """Assign all unassigned tasks, then wait for a change."""
        pool, index = await self._tree("/pool")
        given = pool.get("given", {})
        loads = {name: dict(given.get(name, {})) for name in pool.get("workers", {})}
        for name in given.keys() - loads.keys():
            await self._forget(name)
        taken = {number for tasks in loads.values() for number in tasks}
        for number, text in pool.get("tasks", {}).items():
            if number not in taken and loads:
                name = min(loads, key=lambda worker: len(loads[worker]))
                await self._client.set(f"/pool/given/{name}/{number}", text)
                loads[name][number] = text
        await self._change("/pool", index)

    async def _forget(self, name):
        """Remove the assignments of a failed worker."""
        with contextlib.suppress(KeyNotFound):
            await self._client.delete(f"/pool/given/{name}", recursive=True)

    async def _tree(self, path):
        """Return a directory as nested dictionaries, and the index of the read."""
        try:
            found = await self._client.get(
                path, recursive=True, in_order=True, quorum=True
            )
        except KeyNotFound as absent:
            return {}, absent.index
        return _as_tree(found.node), found.etcd_index

    async def _change(self, path, index):
        """Wait for the first change under the path after the given index."""
        await self._client.watch(path, recursive=True, after_index=index).next()

    def _say(self, text):
        sys.stdout.write(f"{self._name} {text}\n")
        sys.stdout.flush()


def _as_tree(node):
    if not node.dir:
        return node.value
    return {child.name: _as_tree(child) for child in node.nodes}


async def main(reactor):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[1])
    parser.add_argument("--endpoints", default="http://127.0.0.1:2379")
    parser.add_argument("--name", required=True)
    options = parser.parse_args()
    use_monotonic_clock(reactor)  # the election depends on timers
    limits = Limits(connect_seconds=0.5, request_seconds=1.5)
    client = Client(reactor, options.endpoints.split(","), limits=limits)
    await Worker(reactor, client, options.name).run()


if __name__ == "__main__":
    react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
