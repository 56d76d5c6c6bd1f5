"""An attempt that does not wait never takes its client's old key for a rival's."""

from functools import partial

import pytest

from kvd.client.core.abandoned_keys import KEYS_MAX, AbandonedKeys
from kvd.client.recipes import DoubleBarrier, Election, Lock, Queue, ReadLock, Semaphore
from tests.unit.client.recipes.wire import cancel, is_waiting

STARTS = {
    "lock": lambda client: Lock(client, "/p").acquire(),
    "semaphore": lambda client: Semaphore(client, "/p", 1).acquire(),
    "election": lambda client: Election(client, "/p").campaign("ann"),
    "queue": lambda client: Queue(client, "/q").take(),
}


@pytest.fixture(params=STARTS)
def attempt(request, run, other):
    """Start an attempt as the other flavors do with ``timeout=0``."""
    run(Queue(other, "/q").put("a"))

    def attempt(client):
        start = partial(STARTS[request.param], client)
        return client.timeouts.limit_wait(start, 0, writes=False)

    return attempt


def test_attempt_succeeds_after_a_release_that_timed_out(run, client, wire, attempt):
    held = run(attempt(client))
    wire.outage = "pause"
    run(held.release())
    wire.outage = None
    assert run(attempt(client)).is_held


def test_attempt_succeeds_after_a_restart_has_extended_the_old_lease(
    member, run, client, attempt
):
    held = run(attempt(client))
    member.kill()
    held.release()
    member.advance(40)
    member.start()
    member.wait_until_serving()
    assert run(attempt(client)).is_held


def test_attempt_succeeds_if_the_old_key_is_removed_while_a_response_is_in_flight(
    member, run, client, wire, attempt
):
    held = run(attempt(client))
    wire.plan("pause")
    held.release()
    wire.broken["kv/txn"] = "pause response"
    trying = attempt(client)
    member.settle()
    wire.broken.clear()
    wire.resume_oldest()
    wire.resume()
    assert run(trying).is_held


def test_take_waits_through_an_outage_during_the_removal_of_an_old_claim(
    member, run, client, other, wire, store
):
    queue = Queue(client, "/q", ttl=2)
    name = run(queue.put("a"))
    claim = run(queue.take())
    store.delete(f"/q/items/{name}")
    wire.outage = "refuse"
    run(claim.release())
    wire.plan(None)
    taking = queue.take()
    assert is_waiting(member, taking, 3)
    wire.outage = None
    run(Queue(other, "/q").put("b"))
    assert run(taking).item.text == "b"


@pytest.mark.parametrize(
    ("outage", "count"), [(None, 0), ("deny", 0), ("refuse", 1)], ids=str
)
def test_old_key_is_remembered_only_while_its_removal_may_still_succeed(
    run, client, wire, outage, count
):
    held = run(Lock(client, "/p", ttl=2).acquire())
    wire.outage = outage
    run(held.release())
    assert len(client.abandoned_keys.at("/p")) == count
    assert client.abandoned_keys.at("/other") == {}


def test_attempt_still_fails_for_a_key_that_its_client_holds(run, client, attempt):
    run(run(attempt(client)).release())
    run(attempt(client))
    with pytest.raises(TimeoutError):
        run(attempt(client))


def test_try_acquire_succeeds_after_a_lost_response(member, run, client, wire):
    wire.plan("lose response", skip=1)
    wire.broken["lease/revoke"] = "refuse"
    trying = Lock(client, "/p").try_acquire()
    member.advance(6)
    wire.broken.clear()
    assert run(trying) is not None


def test_try_acquire_sees_a_rival_behind_the_old_key(member, run, client, other, wire):
    held = run(Lock(client, "/p").acquire())
    rival = Lock(other, "/p").acquire()
    wire.outage = "pause"
    run(held.release())
    wire.outage = None
    assert run(Lock(client, "/p").try_acquire()) is None
    assert run(rival).is_held


def test_reader_sees_the_writer_ahead_of_the_old_key(member, run, client, other, wire):
    held = run(Lock(other, "/p").acquire())
    waiting = Lock(client, "/p").acquire()
    member.settle()
    wire.plan("pause")
    cancel(waiting)
    member.settle()
    reading = ReadLock(client, "/p").acquire()
    assert is_waiting(member, reading, 10)
    run(held.release())
    assert run(reading).is_held


def test_old_key_does_not_complete_a_double_barrier(member, client, wire):
    barrier = DoubleBarrier(client, "/p", 2)
    entering = barrier.enter()
    member.settle()
    wire.plan("pause")
    cancel(entering)
    assert is_waiting(member, barrier.enter(), 10)


def test_only_the_latest_abandoned_keys_are_remembered():
    keys = AbandonedKeys()
    for lease_id in range(KEYS_MAX + 1):
        keys.add(object(), "/p", lease_id)
    assert list(keys.at("/p")) == list(range(1, KEYS_MAX + 1))
