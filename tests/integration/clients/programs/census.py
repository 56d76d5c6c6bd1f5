"""
Repeats each public operation and form, and prints what accumulates.

Pools and caches fill up, so something counts as a leak only if it grows with the
repetitions in every round.
"""

import gc
import heapq
import itertools
import logging
import socket
import weakref
from collections import Counter, deque
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from portable import FOREVER, resolve, run
from twisted.logger import globalLogBeginner

from kvd.client import CompareFailed, LockLost, NoResponse, recipes
from kvd.client.v3 import Compacted, Get, absent, prefix

REPETITIONS = 8
ROUNDS = 8
BRIEFLY = 0.01


@contextmanager
def raises(*kinds):
    with suppress(*kinds):
        yield
        raise AssertionError(f"none of {kinds} was raised")


async def nothing(*_):
    pass


async def fail(*_):
    raise KeyError


class Owner:
    """An application's object, which its live configuration refers to."""

    def decode(self, text):
        return int(text)


class Operations:
    """Each public method runs some operations once, below a path that is new."""

    def __init__(self, flavor):
        self._flavor = flavor
        self._client = flavor.client()
        # A port that is bound but not listening refuses connections.
        self._closed_port = socket.socket()
        self._closed_port.bind(("127.0.0.1", 0))
        _, port = self._closed_port.getsockname()
        self._unreachable = flavor.client(endpoints=f"http://127.0.0.1:{port}")

    async def _time_out(self, method, *args):
        # On a busy machine, a short timeout can blame the cluster instead.
        with raises(TimeoutError, NoResponse):
            await self._flavor.within(BRIEFLY, method, *args)

    async def _cancel(self, make):
        async def wait(cancel):
            await self._flavor.sleep(0)
            await self._flavor.block(make(), partial(hold, cancel))

        async def hold(cancel, _):
            cancel()
            await self._flavor.sleep(FOREVER)

        with raises(self._flavor.cancellation):
            await self._flavor.cancelable(wait)

    async def keys(self, path):
        client = self._client
        await resolve(client.put(path, "a"))
        await resolve(client.get(path, timeout=FOREVER))
        await resolve(client.range(prefix(path)))
        await resolve(client.txn(then=[Get(path)]))
        await self._flavor.first(client.scan(prefix(path)))
        with raises(CompareFailed):
            await resolve(client.put(path, "b", ttl=FOREVER, when=[absent(path)]))
        await resolve(client.delete(path))
        await resolve(client.members())

    async def unreachable_cluster(self, path):
        with raises(NoResponse):
            await resolve(self._unreachable.get(path))
        with raises(NoResponse):
            await resolve(self._unreachable.lease(FOREVER))

    async def short_lived_client(self, path):
        async def use(client):
            await self._flavor.block(client.watch(path), nothing)
            await resolve(client.sync())

        await self._flavor.block(self._flavor.client(), use)

    async def closed_watch(self, path):
        async def use(watch):
            await resolve(self._client.put(path, ""))
            await resolve(watch.next())
            await self._time_out(watch.next)

        await self._flavor.block(self._client.watch(path), use)

    async def dropped_watch(self, path):
        revision = await resolve(self._client.put(path, ""))
        await self._flavor.first(self._client.watch(path, after=revision - 1))
        await self._time_out(self._client.watch(path, after=revision).next)

    async def compacted_watch(self, path):
        await resolve(self._client.compact(await resolve(self._client.put(path, ""))))
        await self._flavor.first(self._client.watch(path, after=1))
        with raises(Compacted):
            await self._flavor.first(self._client.watch(path, after=1, relist=False))

    async def leases(self, _path):
        await self._flavor.block(self._client.lease(FOREVER), nothing)
        await resolve((await resolve(self._client.lease(FOREVER))).release())

    async def locks(self, path):
        client, flavor = self._client, self._flavor
        await flavor.block(client.read_lock(path), nothing)
        await resolve((await flavor.open(client.write_lock(path))).release())
        await resolve(client.locked(path)(flavor.function(nothing))())
        await resolve(client.contenders(path))
        with raises(KeyError):
            await resolve(client.locked(path)(flavor.function(fail))())
        await self._cancel(partial(client.lock, path))

    async def busy_locks(self, path):
        async def contend(_):
            await self._time_out(self._client.lock, path)
            with raises(recipes.LimitMismatch):
                await self._flavor.open(self._client.semaphore(path, 3))

        await self._flavor.block(self._client.semaphore(path, 2), contend)

    async def lost_locks(self, path):
        async def lose(*_):
            await resolve(self._client.delete(prefix(path)))

        with raises(LockLost):
            await self._flavor.block(self._client.lock(path), lose)
        with raises(LockLost):
            await resolve(self._client.locked(path)(self._flavor.function(lose))())

    async def elections(self, path):
        election, flavor = self._client.election(path), self._flavor

        async def observe(observer):
            await resolve(observer.next())
            await self._time_out(observer.next)

        await flavor.block(election.campaign("ann"), nothing)
        await resolve(election.lead("ann", flavor.function(nothing)))
        with raises(KeyError):
            await resolve(election.lead("ann", flavor.function(fail)))
        await resolve(election.leader())
        await flavor.block(election.observe(), observe)
        await observe(election.observe())

    async def queues(self, path):
        queue = self._client.queue(path, size_max=1)
        await resolve(queue.put("a"))
        with raises(recipes.Full):
            await resolve(queue.put("b"))
        await self._flavor.block(queue.take(), nothing)
        await self._flavor.block(queue.take(), lambda claim: resolve(claim.done()))
        await self._time_out(queue.take)
        for read in queue.size, queue.items, queue.failed:
            await resolve(read())
        await resolve(queue.discard(recipes.Item("name", "", 1)))

    async def counters(self, path):
        await resolve(self._client.counter(path).add())
        await resolve(self._client.counter(path).value())

    async def barriers(self, path):
        barrier = self._client.barrier(path)
        await resolve(barrier.block())
        await self._time_out(barrier.wait)
        for call in barrier.is_blocked, barrier.release, barrier.wait:
            await resolve(call())
        alone = self._client.double_barrier(path, 1)
        await self._flavor.block(alone.enter(), lambda it: resolve(it.leave()))
        await self._time_out(self._client.double_barrier(path, 2).enter)

    async def services(self, path):
        registry = self._client.registry(path)
        await self._flavor.block(registry.register("web", "1", "h:1"), nothing)
        await self._flavor.block(registry.instances("web"), nothing)

    async def topics(self, path):
        topic = self._client.topic(path, retain_seconds=None, retain_max=5)

        async def consume(subscription):
            await resolve(subscription.done(await resolve(subscription.next())))
            await self._time_out(subscription.next)

        offset = await resolve(topic.publish("a"))
        await self._flavor.first(topic.subscribe(after=offset - 1))
        await self._flavor.block(topic.subscribe(), lambda it: self._time_out(it.next))
        await self._flavor.block(topic.durable("billing", oldest=True), consume)
        await resolve(topic.forget("billing"))

    async def configuration(self, path):
        await resolve(self._client.put(f"{path}/size", "invalid"))
        with suppress(recipes.InvalidSettings):
            await self._flavor.block(self._client.config(path, decode=int), nothing)
        await resolve(self._client.put(f"{path}/size", "1"))
        await self._flavor.block(self._client.config(path, decode=int), nothing)
        owner = Owner()
        opening = self._client.config(path, decode=owner.decode)
        owner.config = await self._flavor.open(opening)
        if hasattr(owner.config, "changes"):
            await self._flavor.first(owner.config.changes())
        owner.config.close()


def count_descriptors():
    return len(list(Path("/proc/self/fd").iterdir()))


def drop_canceled_timers(reactor):
    """Twisted does this only after 50 cancellations, which can look like a leak."""
    timers = [it for it in reactor._pendingTimedCalls if not it.cancelled]
    heapq.heapify(timers)
    reactor._pendingTimedCalls = timers


class Census:
    def __init__(self, flavor):
        self._flavor = flavor
        self._client = flavor.client()
        self._paths = (f"/census/{flavor.name}/{it}/x" for it in itertools.count())

    async def _count(self):
        gc.collect()
        reactor = self._flavor.reactor
        reactor.callFromThread(drop_canceled_timers, reactor)
        # During this request, the client also closes what the collector has found.
        leases = await resolve(self._client.call("lease/leases", {}, reads=True))
        gc.collect()
        objects = gc.get_objects()
        counts = Counter(type(it).__qualname__ for it in objects)
        counts["entries"] = sum(
            len(it) for it in objects if type(it) in {dict, list, set, deque}
        )
        counts["finalizers"] = len(weakref.finalize._registry)
        counts["timers"] = len(reactor.getDelayedCalls())
        counts["descriptors"] = count_descriptors()
        counts["leases"] = len(leases.get("leases", ()))
        return counts

    async def leaks(self, operation, rounds=ROUNDS):
        """Return the names of the counts that an operation increases for good."""
        await operation(next(self._paths))
        before, suspects = await self._count(), None
        for _ in range(rounds):
            for _ in range(REPETITIONS):
                await operation(next(self._paths))
            after = await self._count()
            growing = {it for it in after if after[it] - before[it] > REPETITIONS / 2}
            before, suspects = after, growing & (suspects or growing)
            if not suspects:
                break
        return suspects


async def check_planted_leaks(flavor, census):
    """Show that the census notices each kind of leak."""
    client, kept = flavor.client(), []

    async def leak(path):
        weakref.finalize(client, id, Owner())
        revision = await resolve(client.put(path, ""))
        # Leak several, because idle leases and connections expire meanwhile.
        for _ in range(4):
            kept.append(client.watch(path, after=revision - 1))
            await flavor.first(kept[-1])
            kept.append(await resolve(client.lease(FOREVER)))

    planted = {"Owner", "entries", "finalizers", "timers", "descriptors", "leases"}
    if missed := planted - await census.leaks(leak, rounds=1):
        print("missed the planted leaks of", sorted(missed))


async def check_dropped_directories(flavor, census):
    client = flavor.client()

    async def drop(path):
        await flavor.open(client.config(path, decode=str))
        await flavor.open(client.registry(path).instances("web"))

    if bool(await census.leaks(drop)) == flavor.promises("close when you drop them"):
        print("the table of differences is wrong about dropped configuration")


def print_failure(event):
    if "log_failure" in event:
        print(event["log_failure"].getTraceback())


async def main(flavor):
    # Twisted would otherwise keep the events until logging begins.
    globalLogBeginner.beginLoggingTo([print_failure], redirectStandardIO=False)
    logging.getLogger("kvd.client").addHandler(logging.NullHandler())
    gc.collect()
    gc.freeze()
    operations, census = Operations(flavor), Census(flavor)
    for name in [name for name in vars(Operations) if not name.startswith("_")]:
        if leaks := await census.leaks(getattr(operations, name)):
            print(name, "accumulates", sorted(leaks))
    await check_planted_leaks(flavor, census)
    await check_dropped_directories(flavor, census)


if __name__ == "__main__":
    run(main)
