"""
The writes inside a lock's block need that lock.

``tests/integration/clients/test_flavors.py`` covers the blocking and asyncio clients.
"""

import pickle
from contextlib import AsyncExitStack, suppress

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvd.client import CompareFailed, LockLost, RequestRejected
from kvd.client.recipes import (
    Barrier,
    Counter,
    DoubleBarrier,
    Election,
    Lock,
    Queue,
    ReadLock,
    Semaphore,
    ServiceRegistry,
    Topic,
)
from kvd.client.v3 import Delete, Get, Put, Txn, absent, owned, prefix
from tests.unit.client.recipes.wire import suspend

WRITES = {
    "put": lambda client: client.put("/k", "new"),
    "put with a TTL": lambda client: client.put("/k", "new", ttl=60),
    "conditional put": lambda client: client.put("/k", "new", when=[absent("/x")]),
    "delete": lambda client: client.delete("/k"),
    "then": lambda client: client.txn(then=[Put("/k", "new")]),
    "otherwise": lambda client: client.txn(
        when=[absent("/k")], otherwise=[Delete("/k")]
    ),
    "nested": lambda client: client.txn(then=[Txn(then=[Delete("/k")])]),
}


async def take_item(client):
    queue = Queue(client, "/held")
    await queue.put("item")
    return await queue.take()


ACQUISITIONS = {
    "lock": lambda client: Lock(client, "/held").acquire(),
    "read lock": lambda client: ReadLock(client, "/held").acquire(),
    "semaphore": lambda client: Semaphore(client, "/held", 2).acquire(),
    "leadership": lambda client: Election(client, "/held").campaign("a"),
    "claim": take_item,
    "double barrier": lambda client: DoubleBarrier(client, "/held", 1).enter(),
}


@pytest.fixture
def lock(client):
    return Lock(client, "/lock")


@pytest.fixture(autouse=True)
def _old_value(store, log_lines):
    store.put("/k", "old")


@pytest.fixture
def after_loss(run, lock, other):
    """Run a function in a block whose key was deleted, and return its result."""

    async def block(function):
        with suppress(LockLost):
            async with lock as held:
                await other.delete(held.key)
                try:
                    result = await function(held)
                except LockLost as lost:
                    result = lost
        return result

    return lambda function: run(block(function))


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_is_applied_while_the_lock_is_held(run, client, lock, store, write):
    async def block():
        async with lock:
            await write(client)

    run(block())
    assert store.values("/k") != {"/k": "old"}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_fails_after_an_unnoticed_loss(after_loss, client, store, write):
    assert isinstance(after_loss(lambda _: write(client)), LockLost)
    assert store.values("/k") == {"/k": "old"}


@pytest.mark.parametrize("acquire", ACQUISITIONS.values(), ids=ACQUISITIONS)
def test_every_kind_of_holder_is_fenced(run, client, other, store, acquire):
    async def block():
        async with await acquire(client) as held:
            await client.put("/k", "held")
            await other.delete(held.key)
            await client.put("/k", "lost")

    with pytest.raises(LockLost, match="expired or was deleted"):
        run(block())
    assert store.values("/k") == {"/k": "held"}


def test_write_is_not_sent_after_the_deadline(run, client, lock, wire, monkeypatch):
    async def block():
        async with lock:
            suspend(monkeypatch, client, 30)
            wire.reset()
            with pytest.raises(LockLost, match="could not be renewed"):
                await client.put("/k", "new")
            assert wire.methods == []

    with pytest.raises(LockLost):
        run(block())


def test_delayed_write_does_not_overwrite_the_next_holder(
    member, run, client, lock, wire, store
):
    async def block():
        async with lock as held:
            wire.plan("pause")
            writing = client.put("/k", "first")
            started.callback(held)
            await writing

    started = Deferred()
    working = Deferred.fromCoroutine(block())
    store.delete(run(started).key)
    store.put("/k", "second")
    wire.resume()
    with pytest.raises(LockLost):
        run(working)
    assert store.values("/k") == {"/k": "second"}


def test_write_needs_every_enclosing_lock(run, client, lock, other, store):
    async def block():
        async with lock as outer, Lock(client, "/inner"):
            await other.delete(outer.key)
            with pytest.raises(LockLost, match=outer.key):
                await client.put("/k", "new")

    with pytest.raises(LockLost):
        run(block())
    assert store.values("/k") == {"/k": "old"}


def test_decorated_function_and_its_coroutines_are_fenced(
    run, client, lock, other, store
):
    async def write():
        await other.delete(prefix("/lock/"))
        await client.put("/k", "new")

    with pytest.raises(LockLost):
        run(lock(lambda: Deferred.fromCoroutine(write()))())
    assert store.values("/k") == {"/k": "old"}


def test_leader_campaigns_again_after_a_fenced_write(run, client, other, store):
    tokens = []

    async def work(held):
        tokens.append(held.token)
        if len(tokens) == 1:
            await other.delete(held.key)
        await client.put("/k", str(len(tokens)))

    run(Election(client, "/election").lead("a", work))
    assert (store.get("/k").text, store.get("/k").version) == ("2", 2)


def test_results_are_those_of_the_callers_transaction(run, client, lock):
    async def block():
        async with lock:
            with pytest.raises(CompareFailed):
                await client.put("/k", "new", when=[absent("/k")])
            return [
                await client.txn(when=[absent(key)], then=[Delete("/x")], **branch)
                for key in ("/x", "/k")
                for branch in ({}, {"otherwise": [Delete("/k")]})
            ]

    outcomes = [(done.succeeded, done.results) for done in run(block())]
    assert outcomes == [(True, (0,)), (True, (0,)), (False, ()), (False, (1,))]


def test_only_a_transaction_with_two_branches_loses_an_operation(run, client, lock):
    puts = [Put(f"/many/{number}", "") for number in range(128)]

    async def block():
        async with lock:
            assert await client.txn(when=[absent("/x")], then=puts)
            assert await client.txn(then=puts[1:], otherwise=[Get("/k")])
            with pytest.raises(RequestRejected, match="too many operations"):
                await client.txn(then=puts, otherwise=[Get("/k")])

    run(block())


def test_caller_that_passes_owned_gets_its_own_outcome(after_loss, client, store):
    async def write(held):
        with pytest.raises(CompareFailed):
            await client.put("/k", "new", when=[owned(held)])
        return await client.txn(when=[owned(held)], otherwise=[Put("/k", "else")])

    assert after_loss(write).succeeded is False
    assert store.values("/k") == {"/k": "else"}


def test_reads_and_other_clients_are_not_fenced(after_loss, client, other):
    async def use(_):
        await other.put("/k", "new")
        return await client.txn(then=[Txn(then=[Get("/k")])])

    assert after_loss(use).results[0].results[0][0].text == "new"


def test_coroutine_outside_the_block_is_not_fenced(after_loss, client, store):
    async def unrelated():
        await signal
        await client.put("/k", "new")

    signal = Deferred()
    writing = Deferred.fromCoroutine(unrelated())
    after_loss(lambda _: signal.callback(None) or writing)
    assert store.values("/k") == {"/k": "new"}


def test_recipes_are_not_fenced(after_loss, client, store):
    async def use(_):
        await Counter(client, "/counter").add(1)
        await Barrier(client, "/barrier").block()
        await Topic(client, "/topic", retain_max=1).publish("a")
        await Topic(client, "/topic", retain_max=1).publish("b")
        await Topic(client, "/timed", retain_seconds=60).publish("a")
        await (await take_item(client)).done()
        registry = ServiceRegistry(client, "/services")
        await (await registry.register("web", "a", "a:80")).stop()
        await (await Lock(client, "/inner").acquire()).release()
        return "completed"

    assert after_loss(use) == "completed"
    assert len(store.values("/topic/")) == 1
    assert store.values("/held/items") == store.values("/inner/") == {}


def test_fence_ends_with_the_block(run, client, lock, other, store):
    async def cleanup_after_loss():
        with pytest.raises(LockLost):
            async with lock as held:
                await other.delete(held.key)
        await client.put("/k", "new")

    run(cleanup_after_loss())
    assert store.values("/k") == {"/k": "new"}


@pytest.mark.parametrize("delay", [0, 1])
@pytest.mark.parametrize("is_lost", [False, True])
def test_task_that_outlives_its_block_writes_unless_the_lock_was_lost(
    member, run, client, lock, other, store, is_lost, delay
):
    async def write_later():
        await deferLater(member.reactor, delay)
        with suppress(LockLost):
            await client.put("/k", "new")

    async def block():
        with suppress(LockLost):
            async with lock as held:
                if is_lost:
                    await other.delete(held.key)
                writing = Deferred.fromCoroutine(write_later())
        return [writing]

    (writing,) = run(block())
    run(writing)
    assert store.values("/k") == {"/k": "old" if is_lost else "new"}


def test_fence_ends_with_a_block_that_ends_in_another_context(
    run, client, lock, other, store
):
    async def cleanup_after_loss():
        stack = AsyncExitStack()
        held = await stack.enter_async_context(lock)
        await other.delete(held.key)
        with pytest.raises(LockLost):
            await Deferred.fromCoroutine(stack.aclose())
        await client.put("/k", "new")

    run(cleanup_after_loss())
    assert store.values("/k") == {"/k": "new"}


@pytest.mark.parametrize("ending", ["release", "done"])
def test_fence_ends_when_the_holder_gives_up(run, client, wire, store, ending):
    async def block():
        async with await take_item(client) as claim:
            await getattr(claim, ending)()
            wire.reset()
            await client.put("/k", "new")
            assert wire.methods == ["kv/txn"]

    run(block())
    assert store.values("/k") == {"/k": "new"}


def test_lock_without_a_block_does_not_fence(run, client, lock, other, store):
    async def use():
        await other.delete((held := await lock.acquire()).key)
        await client.put("/k", "new")
        await held.release()

    run(use())
    assert store.values("/k") == {"/k": "new"}


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("release_fault", [None, "pause response"])
def test_write_that_a_release_overtakes_is_repeated_unless_the_lock_was_lost(
    member, run, client, lock, other, wire, store, is_lost, release_fault
):
    outcomes = []

    async def block():
        with suppress(LockLost):
            async with lock as held:
                if is_lost:
                    await other.delete(held.key)
                wire.plan("pause", release_fault)
                client.put("/k", "new").addBoth(outcomes.append)
                await deferLater(member.reactor, 0)

    working = Deferred.fromCoroutine(block())
    member.advance(0.1)
    wire.resume_oldest()
    wire.resume()
    run(working)
    member.settle()
    assert isinstance(outcomes[0], int) is not is_lost
    assert store.values("/k") == {"/k": "old" if is_lost else "new"}


@pytest.mark.parametrize("is_lost", [False, True])
def test_write_that_an_inner_release_overtakes_still_needs_the_outer_lock(
    member, run, client, lock, other, wire, store, is_lost
):
    outcomes, may_leave = [], Deferred()
    outer_keys = []

    async def block():
        with suppress(LockLost):
            async with lock as outer:
                outer_keys.append(outer.key)
                async with Lock(client, "/inner"):
                    # The write waits for the release, and its repetition waits again.
                    wire.plan("pause", None, "pause")
                    client.put("/k", "new").addBoth(outcomes.append)
                    await deferLater(member.reactor, 0)
                await may_leave

    working = Deferred.fromCoroutine(block())
    member.advance(0.1)
    wire.resume_oldest()
    assert not outcomes
    if is_lost:
        run(other.delete(outer_keys[0]))
    wire.resume()

    assert store.values("/k") == {"/k": "old" if is_lost else "new"}
    assert outcomes[0].check(LockLost) if is_lost else isinstance(outcomes[0], int)
    may_leave.callback(None)
    run(working)


def test_error_keeps_its_reason_when_it_is_pickled():
    lost = pickle.loads(pickle.dumps(LockLost.of_key("/lock/1", "why")))
    assert (str(lost), lost.reason) == ("/lock/1 was lost: why", "why")
