"""Tests that a client keeps most of its waiters for one path out of the cluster."""

import gc
from collections import Counter
from functools import partial

import pytest
from twisted.internet.defer import Deferred, gatherResults

from kvd.client import Closed, Limits, NoResponse
from kvd.client.core import local_queue
from kvd.client.recipes import Election, Lock, Queue, ReadLock, Semaphore, WriteLock
from tests.support.sizes import sized
from tests.unit.client.recipes.wire import cancel, is_waiting

WAITS = {
    "lock": lambda client: Lock(client, "/l").acquire(),
    "reader": lambda client: ReadLock(client, "/l").acquire(),
    "semaphore": lambda client: Semaphore(client, "/l", 3).acquire(),
    "election": lambda client: Election(client, "/l").campaign("ann"),
}


@pytest.fixture
def blocker(run, other):
    return run(Lock(other, "/l").acquire())


def start(member, wait, client, count):
    waits = [wait(client) for _ in range(count)]
    for pending in waits:
        is_waiting(member, pending, 0)
    member.advance(0.1)
    return waits


@pytest.mark.parametrize("kind", WAITS)
def test_crowd_has_16_keys_and_all_are_served(
    member, run, client, store, blocker, kind
):
    waits = start(member, WAITS[kind], client, sized(24, small=18))
    assert len(store.values("/l/")) == 1 + 16
    blocker.release()
    run(gatherResults([it.addCallback(lambda held: held.release()) for it in waits]))
    assert store.values("/l/") == {}
    gc.collect(0)
    assert not client._local_queues


def test_crowd_of_queue_workers_needs_16_watches(member, run, scale):
    count = 20 // scale
    queue = Queue(member.v3_client(limits=Limits(watches_max=16 // scale)), "/q")
    takes = start(member, Queue.take, queue, count)
    run(gatherResults([queue.put(str(number)) for number in range(count)]))
    assert len({claim.item.text for claim in run(gatherResults(takes))}) == count


def test_holders_and_other_paths_do_not_count(member, run, client, blocker, scale):
    start(member, WAITS["lock"], client, 16 // scale + 1)
    run(
        gatherResults(
            [Semaphore(client, "/s", 20).acquire() for _ in range(20 // scale)]
        ),
        1,
    )


def test_try_acquire_does_not_wait_behind_a_crowd(member, run, client, blocker, scale):
    start(member, WAITS["lock"], client, 16 // scale + 1)
    assert run(Lock(client, "/l").try_acquire(), 1) is None


@pytest.mark.parametrize("readers_ahead", [0, 15, 20])
def test_writer_is_not_overtaken_by_later_readers_of_its_client(
    run, client, blocker, scale, readers_ahead
):
    # The readers find idle leases, whereas the writer must wait for a new one.
    idle = run(
        gatherResults(
            [ReadLock(client, "/i").acquire() for _ in range(20 // scale + 2)]
        )
    )
    run(gatherResults([held.release() for held in idle]))
    kinds, order = "r" * (readers_ahead // scale) + "w" + "r" * 5, []

    async def hold(kind):
        lock = ReadLock(client, "/l") if kind == "r" else WriteLock(client, "/l", ttl=9)
        async with lock:
            order.append(kind)

    holding = [Deferred.fromCoroutine(hold(kind)) for kind in kinds]
    blocker.release()
    run(gatherResults(holding))
    assert "".join(order) == kinds


@pytest.mark.parametrize("timeout", [0, 0.5])
@pytest.mark.parametrize("settle", [False, True], ids=["joining", "blocked"])
def test_queued_waiter_times_out_as_busy(
    member, run, client, blocker, scale, timeout, settle
):
    for _ in range(16 // scale):
        WAITS["lock"](client).addErrback(lambda failure: failure.trap(Closed))
    if settle:
        member.advance(0.1)
    late = client.timeouts.limit_wait(Lock(client, "/l").acquire, timeout, writes=False)
    with pytest.raises(TimeoutError, match=blocker.key):
        run(late, 1)


def test_crowd_of_readers_that_try_once_all_succeed(run, client):
    acquire, limit = ReadLock(client, "/l").acquire, client.timeouts.limit_wait
    run(gatherResults([limit(acquire, 0, writes=False) for _ in range(20)]))


def test_canceling_a_crowd_sends_nothing_for_queued_waiters(
    member, client, wire, store, blocker
):
    waits = start(member, WAITS["lock"], client, 100)
    wire.reset()
    for pending in waits:
        cancel(pending)
    member.advance(1)
    assert (len(wire.methods), list(store.values("/l/"))) == (16, [blocker.key])


@pytest.fixture
def scale(monkeypatch):
    """The factor by which both the crowd and the limit of 16 waiters are reduced."""
    scale = sized(1, small=4)
    monkeypatch.setattr(
        local_queue, "_ADMITTED_MAX", local_queue._ADMITTED_MAX // scale
    )
    return scale


def keep_polling(member, client, acquire, *, count, timeout):
    """Start evenly staggered workers that retry forever, and count their outcomes."""
    outcomes = Counter()

    async def work():
        while True:
            try:
                held = await client.timeouts.limit_wait(acquire, timeout, writes=False)
            except (TimeoutError, NoResponse) as error:
                outcomes[type(error)] += 1
            except Closed:
                return
            else:
                outcomes["served"] += 1
                await held.release()

    for _ in range(count):
        Deferred.fromCoroutine(work())
        member.advance(timeout / count)
    return outcomes


@pytest.mark.exhaustive
@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "count"),
    [
        # In a small crowd, waiters give up after they have joined, and not before.
        ("lock", 40),
        ("queue", 100),
        *((kind, 200) for kind in WAITS),
    ],
)
def test_crowd_with_timeouts_makes_progress(
    member, client, other, wire, blocker, kind, count
):
    wire.delay_seconds = 0.25
    take = Queue(client, "/q").take
    acquire = take if kind == "queue" else partial(WAITS[kind], client)
    outcomes = keep_polling(member, client, acquire, count=count, timeout=4)
    member.advance(4)
    blocker.release()
    for _ in range(16):
        Queue(other, "/q").put("job")
    for _ in range(12):
        if outcomes["served"] < 8:
            member.advance(1)
    assert outcomes["served"] >= 8
    assert set(outcomes) == {"served", TimeoutError}


def test_writer_is_not_starved_by_its_clients_readers_with_timeouts(
    member, run, client, other, wire, blocker, scale
):
    wire.delay_seconds = 0.1
    keep_polling(
        member, client, ReadLock(client, "/l").acquire, count=40 // scale, timeout=2
    )
    writer = WriteLock(client, "/l").acquire()
    # The readers ahead of it leave within one timeout, and the jumpers within another.
    member.advance(5)
    contenders = run(Lock(other, "/l").contenders())
    blocker.release()
    assert run(writer, 3).key in [it.key for it in contenders]


@pytest.mark.parametrize(
    ("outage", "error"),
    [(None, TimeoutError), ("pause", NoResponse), ("refuse", NoResponse)],
)
def test_queued_waiter_blames_the_cluster_only_if_it_does_not_respond(
    run, client, wire, outage, error
):
    acquire = ReadLock(client, "/l").acquire
    held = run(acquire())
    wire.delay_seconds, wire.outage = 0.4, outage
    for _ in range(40):
        acquire().addCallbacks(lambda it: it.release(), lambda it: it.trap(Closed))
    with pytest.raises(error):
        run(client.timeouts.limit_wait(acquire, 2, writes=False))
    held.release()
