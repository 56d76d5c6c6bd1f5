"""Every wait ends even if its watch delivers nothing, while requests still work."""

from itertools import product

import pytest

from kvd.client.recipes import Barrier, DoubleBarrier, Lock, Queue, ReadLock, Semaphore
from tests.support.sizes import sized
from tests.unit.client.recipes.wire import is_waiting

# Each of these starts a wait, and returns it with the function that ends it.


async def lock(client, other):
    held = await Lock(other, "/p").acquire()
    return Lock(client, "/p").acquire(), held.release


async def read_lock(client, other):
    held = await Lock(other, "/p").acquire()
    return ReadLock(client, "/p").acquire(), held.release


async def semaphore(client, other):
    held, _ = [await Semaphore(other, "/p", 2).acquire() for _ in range(2)]
    return Semaphore(client, "/p", 2).acquire(), held.release


async def queue(client, other):
    await Queue(other, "/p").put("a")
    claim = await Queue(other, "/p").take()
    return Queue(client, "/p").take(), claim.release


async def barrier(client, other):
    await Barrier(other, "/p").block()
    return Barrier(client, "/p").wait(), Barrier(other, "/p").release


async def enter(client, other):
    return DoubleBarrier(client, "/p", 2).enter(), DoubleBarrier(other, "/p", 2).enter


async def leave(client, other):
    ours, theirs = [DoubleBarrier(it, "/p", 2).enter() for it in (client, other)]
    return (await ours).leave(), (await theirs).leave


STARTS = [lock, read_lock, semaphore, queue, barrier, enter, leave]
FAULTS = ["pause", "buffer body", "refuse"]


@pytest.mark.parametrize(
    ("fault", "start"), [*product(FAULTS, STARTS)][:: sized(1, small=3)]
)
def test_wait_ends_although_its_watch_is_broken(
    member, run, client, other, wire, start, fault
):
    wire.broken["watch"] = fault
    waiting, unblock = run(start(client, other))
    assert is_waiting(member, waiting, 12)
    run(unblock())
    assert not is_waiting(member, waiting, 6)
    run(waiting)


def test_waiter_with_heartbeats_does_not_poll(member, run, client, other, wire):
    waiting, _ = run(barrier(client, other))
    member.settle()
    wire.reset()
    assert is_waiting(member, waiting, 60)
    assert wire.methods == []


def test_waiter_keeps_polling_after_a_poll_has_failed(member, run, client, other, wire):
    wire.broken["watch"] = "pause"
    waiting, release = run(lock(client, other))
    member.settle()
    wire.outage = "refuse"
    assert is_waiting(member, waiting, 6)
    wire.outage = None
    run(release())
    assert run(waiting, 6).is_held


def test_waiter_for_a_lock_polls_only_the_key_ahead(member, run, client, other, wire):
    wire.broken["watch"] = "buffer body"
    waiting, _ = run(lock(client, other))
    member.settle()
    wire.reset()
    assert is_waiting(member, waiting, 6)
    assert [name for name in wire.methods if name.startswith("kv/")] == ["kv/range"]


def test_polling_does_not_make_a_waiter_miss_a_brief_release(
    member, run, client, other, wire
):
    wire.broken["watch"] = "refuse"
    waiting, release = run(barrier(client, other))
    member.settle()
    run(release())
    run(Barrier(other, "/p").block())
    assert is_waiting(member, waiting, 12)
    wire.broken.clear()
    run(waiting)
