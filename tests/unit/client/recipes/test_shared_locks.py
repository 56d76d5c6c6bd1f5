"""The semaphore, the read-write lock, and the list of a lock's contenders."""

import os
from random import Random

import pytest

from kvd.client import CompareFailed
from kvd.client.recipes import LimitMismatch, Lock, ReadLock, Semaphore, WriteLock
from kvd.client.v3 import owned
from tests.unit.client.recipes.wire import FAULTS, cancel, is_waiting

KINDS = {
    "r": lambda client: ReadLock(client, "/l"),
    "w": lambda client: WriteLock(client, "/l"),
    "s": lambda client: Semaphore(client, "/l", 2),
}


def may_hold(kinds):
    """Return True if contenders of these kinds can all hold the lock together."""
    return len(kinds) == 1 or kinds == "ss" or set(kinds) == {"r"}


@pytest.mark.slow
@pytest.mark.parametrize("choices", ["s", "rrw", "rssw"])
def test_holders_are_the_longest_compatible_head_of_the_queue(
    member, run, other, choices
):
    random, queue, holders = Random(choices), [], {}
    for number in range(30):
        if len(queue) < random.randint(2, 7):
            kind = random.choice(choices)
            pending = KINDS[kind](other).acquire()
            pending.addCallback(lambda held, key=number: holders.update({key: held}))
            queue.append((number, kind, pending))
            is_waiting(member, pending, 0)
        else:
            leaving, _, pending = queue.pop(random.randrange(len(queue)))
            if leaving in holders:
                run(holders.pop(leaving).release())
            else:
                cancel(pending)
        member.advance(0.2)
        kinds = "".join(kind for _, kind, _ in queue)
        expected = [may_hold(kinds[: end + 1]) for end in range(len(queue))]
        assert [number in holders for number, _, _ in queue] == expected, kinds
        listed = run(Lock(other, "/l").contenders())
        assert [contender.is_holder for contender in listed] == expected, kinds


def test_contender_has_the_process_key_and_token_of_the_holder(run, client):
    lock = Lock(client, "/l")
    assert run(lock.contenders()) == ()
    held = run(lock.acquire())
    (found,) = run(lock.contenders())
    assert (found.key, found.token) == (held.key, held.token)
    assert found.name.endswith(f"pid={os.getpid()}")


@pytest.mark.parametrize(("kind", "ahead"), [("w", 1), ("s", 2)])
def test_release_does_not_wake_a_waiter_further_back(
    member, run, client, other, wire, kind, ahead
):
    held = run(KINDS[kind](other).acquire())
    for owner in [*[other] * ahead, client]:
        is_waiting(member, KINDS[kind](owner).acquire(), 0)
    wire.reset()
    run(held.release())
    member.settle()
    assert wire.methods == []


@pytest.mark.parametrize("kinds", ["sss", "rrrw", "wr"])
def test_try_acquire_fails_only_if_it_would_have_to_wait(run, client, store, kinds):
    *holders, last = [run(KINDS[kind](client).try_acquire()) for kind in kinds]
    assert last is None
    assert set(store.values("/l/")) == {held.key for held in holders}


@pytest.mark.parametrize("limit", [1, 3, 20])
def test_other_limit_is_rejected_until_the_semaphore_is_idle(run, client, store, limit):
    held = run(Semaphore(client, "/l", 2).acquire())
    with pytest.raises(LimitMismatch, match=f"limit 2, not {limit} "):
        run(Semaphore(client, "/l", limit).acquire())
    assert list(store.values("/l/")) == [held.key]
    run(held.release())
    assert run(Semaphore(client, "/l", limit).acquire()).is_held


def test_semaphore_needs_a_positive_limit(client):
    with pytest.raises(ValueError, match="at least 1"):
        Semaphore(client, "/l", 0)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("skip", range(3))
def test_failed_request_does_not_use_up_a_slot(
    run, client, other, wire, store, fault, skip
):
    first = run(KINDS["s"](other).acquire())
    wire.plan(fault, skip=skip)
    second = run(KINDS["s"](client).acquire())
    wire.deliver_late_requests()
    assert set(store.values("/l/")) == {first.key, second.key}


@pytest.mark.parametrize("kinds", ["sss", "rw"])
def test_disconnected_holder_is_notified_and_fenced(run, client, other, wire, kinds):
    lost = run(KINDS[kinds[0]](client).acquire())
    wire.outage = "refuse"
    holders = [run(KINDS[kind](other).acquire(), 60) for kind in kinds[1:]]
    assert lost.when_lost().called
    assert all(held.is_held and held.token > lost.token for held in holders)
    with pytest.raises(CompareFailed):
        run(other.put("/k", "", when=[owned(lost)]))


def test_semaphore_decorates_a_function(run, client):
    semaphore = Semaphore(client, "/l", 2)
    assert len(run(semaphore(semaphore(semaphore.contenders))())) == 2
