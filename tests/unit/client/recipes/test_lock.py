"""Tests acquiring, renewing, losing and releasing a ``Lock``."""

import gc
import os
import socket
import weakref

import pytest
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvd.client import Limits, NoResponse, recipes
from kvd.client.recipes import Lock
from kvd.client.v3 import PermissionDenied, Put, owned
from tests.unit.client.recipes.wire import (
    FAULTS,
    LOSSES,
    Wire,
    cancel,
    is_waiting,
    suspend,
)

TTL = 30
EXPIRED = "the key expired or was deleted"
DROPPED = "is still held, but nothing refers to it"
OVERDUE = "the TTL could not be renewed in time"


@pytest.fixture
def lock(client):
    return Lock(client, "/lock", ttl=TTL)


@pytest.fixture
def rival(other):
    return Lock(other, "/lock", ttl=TTL)


@pytest.mark.parametrize(
    ("recipe", "arguments"),
    [
        *((it, ()) for it in (Lock, recipes.Election, recipes.Queue, recipes.Topic)),
        *((it, ()) for it in (recipes.Counter, recipes.Barrier)),
        *((it, ()) for it in (recipes.ServiceRegistry, recipes.ConfigWatcher)),
        (recipes.DoubleBarrier, (2,)),
    ],
)
def test_every_recipe_rejects_a_v2_client(member, recipe, arguments):
    with pytest.raises(TypeError, match=r"must be a kvd\.client\.v3\.Client"):
        recipe(member.client(), "/path", *arguments)


def test_invalid_lock_ttl_or_safety_margin_is_rejected(client):
    for times in ({"ttl": 0}, {"ttl": 10, "margin_seconds": 6}, {"margin_seconds": -1}):
        with pytest.raises(ValueError, match=list(times)[-1]):
            Lock(client, "/lock", **times)


# -- Acquiring -------------------------------------------------------------------------


def test_lock_key_has_the_layout_of_etcds_concurrency_package(run, lock, store):
    held = run(lock.acquire())
    kv = store.get(held.key)
    assert (kv.name, kv.create_revision) == (f"/lock/{kv.lease:x}", held.token)
    assert kv.text == f"host={socket.gethostname()} pid={os.getpid()}"


def test_contenders_acquire_the_lock_in_arrival_order(member, run, lock):
    held, waiting = run(lock.acquire()), []
    for _ in range(5):
        waiting.append(lock.acquire())
        member.settle()
    while waiting:
        assert all(is_waiting(member, pending, 0.1) for pending in waiting)
        run(held.release())
        previous, held = held, run(waiting.pop(0), 1)
        assert held.token > previous.token


def test_waiter_keeps_waiting_when_the_waiter_ahead_gives_up(member, run, lock, rival):
    held = run(rival.acquire())
    ahead = rival.acquire()
    member.settle()
    acquiring = lock.acquire()
    member.settle()
    cancel(ahead)
    assert is_waiting(member, acquiring)
    run(held.release())
    assert run(acquiring, 1).is_held


def test_handover_costs_the_same_with_any_number_of_waiters(member, run, store, wire):
    client, costs = member.v3_client(http=wire), []
    for path, count in ("/few", 2), ("/all", 300):
        first = run(Lock(client, path).acquire())
        second = Lock(client, path).acquire()
        member.settle()
        store.put_all((f"{path}/{number}", "") for number in range(count))
        wire.reset()
        run(first.release())
        run(second)
        assert run(Lock(client, path).try_acquire()) is None
        costs.append((wire.methods, wire.received_bytes))
    assert len(costs[1][0]) <= len(costs[0][0])
    assert costs[1][1] < costs[0][1] + 50


def test_waiter_watches_only_the_key_ahead(
    member, run, client, lock, rival, monkeypatch
):
    held, watched, watch = run(rival.acquire()), [], client.watch

    def record(keys, **options):
        watched.append(keys)
        return watch(keys, **options)

    monkeypatch.setattr(client, "watch", record)
    assert is_waiting(member, lock.acquire())
    assert watched == [held.key.encode()]


def test_try_acquire_leaves_no_key_behind_if_the_lock_is_busy(run, lock, rival, store):
    held = run(rival.acquire())
    assert run(lock.try_acquire()) is None
    assert list(store.values("/lock/")) == [held.key]


@pytest.mark.parametrize("is_oldest", [True, False])
def test_key_that_never_expires_blocks_the_lock_with_a_warning(
    member, run, lock, rival, store, log_lines, is_oldest
):
    held = None if is_oldest else run(rival.acquire())
    store.put(b"/lock/\xff", "")
    acquiring = lock.acquire()
    assert is_waiting(member, acquiring)
    assert len([line for line in log_lines if "never expires" in line]) == 1
    store.delete(b"/lock/\xff")
    if held is not None:
        run(held.release())
    assert run(acquiring, 1).is_held


def test_waiter_notices_a_release_whose_history_was_compacted(
    member, run, lock, rival, store, wire
):
    held = run(rival.acquire())
    wire.plan("pause", skip=3)
    acquiring = lock.acquire()
    member.settle()
    assert wire.methods[-1] == "watch"
    run(held.release())
    store.compact()
    wire.resume()
    assert run(acquiring, 1).is_held


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(6))
def test_fault_at_any_step_of_a_contended_lock_leaves_no_key_behind(
    member, run, lock, rival, store, wire, fault, step
):
    first = run(rival.acquire())
    wire.plan(fault, skip=step)
    acquiring = lock.acquire()
    assert is_waiting(member, acquiring)
    run(first.release())
    held = run(acquiring, 1)
    assert list(store.values("/lock/")) == [held.key]
    run(held.release(), 1)
    # The next acquisition reuses the lease if it can. Late requests must not affect it.
    again = run(lock.acquire(), 1)
    wire.deliver_late_requests()
    assert list(store.values("/lock/")) == [again.key]
    run(again.release())
    assert store.values("/lock/") == {}
    wire.reset()


@pytest.mark.parametrize("fault", LOSSES)
def test_lock_request_without_a_response_cannot_block_the_lock_later(
    run, lock, store, wire, fault
):
    run(run(lock.acquire()).release())
    wire.plan(fault)
    run(run(lock.acquire(), 1).release())
    wire.deliver_late_requests()
    assert store.values("/lock/") == {}


def test_acquire_waits_through_an_outage(member, run, lock, wire):
    wire.outage = "refuse"
    acquiring = lock.acquire()
    assert is_waiting(member, acquiring, 2 * TTL)
    wire.outage = None
    assert run(acquiring, 1).is_held


def test_permission_denied_error_is_raised_to_the_caller(run, lock, wire):
    wire.plan("deny", skip=1)
    with pytest.raises(PermissionDenied):
        run(lock.acquire())


@pytest.mark.parametrize("step", range(4))
def test_acquire_canceled_at_any_step_leaves_no_key_behind(
    member, run, lock, rival, store, wire, step
):
    held = run(rival.acquire())
    wire.plan("pause", skip=step)
    acquiring = lock.acquire()
    member.settle()
    cancel(acquiring)
    run(lock.withdrawn())
    assert list(store.values("/lock/")) == [held.key]


@pytest.mark.parametrize("notices", ["at the handover", "at its renewal"])
def test_waiter_whose_key_is_deleted_joins_again(
    member, run, lock, rival, store, notices
):
    held = run(rival.acquire())
    acquiring = lock.acquire()
    member.settle()
    (key,) = store.values("/lock/").keys() - {held.key}
    token = store.get(key).create_revision
    store.delete(key)
    if notices == "at its renewal":
        assert is_waiting(member, acquiring, TTL / 2)
        assert len(store.values("/lock/")) == 2
    run(held.release())
    again = run(acquiring, 1)
    assert store.get(again.key).create_revision == again.token > token


def test_waiter_suspended_past_its_ttl_joins_again(
    member, run, client, lock, rival, store, monkeypatch
):
    held = run(rival.acquire())
    acquiring = lock.acquire()
    member.settle()
    revision = store.put("/unrelated", "")
    suspend(monkeypatch, client, 27)
    run(held.release())
    member.settle()
    monkeypatch.undo()
    assert run(acquiring, 1).token > revision


def test_client_suspended_while_it_creates_its_key_does_not_use_that_key(
    member, run, client, lock, store, wire, monkeypatch
):
    wire.plan("pause response", skip=1)
    acquiring = lock.acquire()
    member.settle()
    revision = store.put("/unrelated", "")
    suspend(monkeypatch, client, 27)
    wire.resume()
    monkeypatch.undo()
    assert run(acquiring, 1).token > revision


def test_waiter_that_times_out_has_left_the_queue(run, client, lock, rival, wire):
    held = run(rival.acquire())
    wire.delay_seconds = 0.1
    with pytest.raises(TimeoutError):
        run(client.timeouts.limit_wait(lock.acquire, 1, writes=False))
    assert [contender.key for contender in run(rival.contenders())] == [held.key]


@pytest.mark.parametrize(("seconds", "error"), [(0.5, TimeoutError), (2, NoResponse)])
def test_waiter_that_times_out_blames_the_cluster_only_for_a_lasting_outage(
    member, run, client, lock, rival, wire, seconds, error
):
    run(rival.acquire())
    acquiring = client.timeouts.limit_wait(lock.acquire, 3, writes=False)
    member.advance(3 - seconds)
    wire.outage = "refuse"
    with pytest.raises(NoResponse):
        run(client.get("/unrelated"))
    with pytest.raises(error):
        run(acquiring)


# -- Reusing leases --------------------------------------------------------------------


def test_lock_and_release_take_two_requests_once_the_client_has_a_lease(
    run, client, wire
):
    run(run(Lock(client, "/first").acquire()).release())
    wire.reset()
    run(run(Lock(client, "/second").acquire()).release())
    assert wire.methods == ["kv/txn", "kv/txn"]


def test_locks_that_are_held_together_have_separate_leases(run, client, store):
    run(run(Lock(client, "/a").acquire()).release())
    held = run(gatherResults([Lock(client, path).acquire() for path in ("/a", "/b")]))
    assert len({store.get(it.key).lease for it in held}) == 2


def test_idle_lease_is_not_reused_for_another_ttl(run, client, lock, store):
    run(run(lock.acquire()).release())
    held = run(Lock(client, "/lock", ttl=5).acquire())
    assert len(store.leases()) == 2
    assert held.is_held


def test_idle_lease_expires_without_requests(member, run, lock, store, wire):
    run(run(lock.acquire()).release())
    wire.reset()
    member.advance(TTL + 1)
    assert (store.leases(), wire.methods) == ([], [])


@pytest.mark.parametrize("idle_seconds", [9, 11, 29])
def test_holder_of_a_reused_lease_is_warned_before_the_lease_expires(
    member, run, lock, rival, wire, idle_seconds
):
    run(run(lock.acquire()).release())
    member.advance(idle_seconds)
    held = run(lock.acquire())
    wire.outage = "refuse"
    acquiring = rival.acquire()
    member.advance(TTL / 2)
    assert held.is_held
    run(acquiring)
    assert not held.is_held


def test_ttl_of_a_new_lease_counts_from_when_it_was_requested(member, run, lock, wire):
    wire.plan("pause response")
    acquiring = lock.acquire()
    member.advance(2)
    wire.resume()
    held = run(acquiring)
    wire.outage = "refuse"
    member.advance(25.5)
    assert not held.is_held


def test_idle_lease_is_not_reused_after_the_clock_was_set_back(
    run, client, lock, store
):
    lease_id, _ = run(client.leases.take(TTL))
    client.leases.put_back(lease_id, TTL, client.clock.seconds() + 60)
    assert store.get(run(lock.acquire()).key).lease != lease_id


def test_revoked_idle_leases_are_replaced(run, client, lock, store):
    paths = [f"/{number}" for number in range(10)]
    for held in run(gatherResults([Lock(client, path).acquire() for path in paths])):
        run(held.release())
    for lease_id in store.leases():
        store.revoke(lease_id)
    assert run(lock.acquire(), 0.5).is_held


@pytest.mark.parametrize("overlap", [True, False])
def test_second_release_does_not_affect_the_next_holder_of_the_lease(
    member, run, lock, store, overlap
):
    held = run(lock.acquire())
    first = held.release()
    second = held.release() if overlap else None
    run(first)
    again = run(lock.acquire())
    run(second or held.release())
    member.advance(TTL)
    assert again.is_held
    assert list(store.values("/lock/")) == [again.key]


def test_previous_holder_is_fenced_although_the_key_has_the_same_name(
    run, client, lock
):
    held = run(lock.acquire())
    run(held.release())
    again = run(lock.acquire())
    assert again.key == held.key
    assert not run(client.txn(when=[owned(held)], then=[Put("/data", "")]))
    assert run(client.txn(when=[owned(again)], then=[Put("/data", "")]))


def test_modified_key_is_removed_by_revoking_its_lease(run, lock, store):
    held = run(lock.acquire())
    store.put(held.key, "changed", lease=store.get(held.key).lease)
    run(held.release())
    assert (store.values("/lock/"), store.leases()) == ({}, [])


# -- Holding ---------------------------------------------------------------------------


def test_keys_of_the_holder_and_the_waiters_are_renewed(member, run, lock, store):
    held, acquiring = run(lock.acquire()), lock.acquire()
    member.settle()
    keys = store.values("/lock/")
    assert is_waiting(member, acquiring, 3 * TTL)
    assert (held.is_held, store.values("/lock/")) == (True, keys)


@pytest.mark.parametrize("fault", [*FAULTS, "deny", "pause"])
@pytest.mark.parametrize("step", range(2))
def test_failed_renewal_is_retried_in_time(member, run, lock, wire, fault, step):
    held = run(lock.acquire())
    wire.plan(fault, skip=step)
    member.advance(TTL + 5)
    assert held.is_held
    wire.reset()


def test_short_ttl_leaves_each_renewal_enough_time(member, run, client, wire):
    held = run(Lock(client, "/lock", ttl=3).acquire())
    wire.delay_seconds = 0.4
    member.advance(4)
    assert held.is_held


def test_holder_is_told_that_the_lock_is_lost_before_its_key_can_expire(
    member, run, lock, store, wire
):
    held = run(lock.acquire())
    lost = held.when_lost()
    wire.outage = "refuse"
    assert is_waiting(member, lost, 26.5)
    assert run(lost, 0.6).startswith(OVERDUE)
    assert not held.is_held
    assert store.get(held.key) is not None


def test_lock_reads_as_lost_right_after_a_long_process_pause_before_timers_run(
    run, client, lock, monkeypatch
):
    held = run(lock.acquire())
    suspend(monkeypatch, client, 27)
    assert not held.is_held
    assert run(held.when_lost(), 0) == OVERDUE


@pytest.mark.parametrize("how", ["deleted", "overwritten", "revoked"])
def test_holder_is_notified_at_the_next_renewal_when_its_key_is_gone(
    run, lock, store, how
):
    held = run(lock.acquire())
    if how == "deleted":
        store.delete(held.key)
    elif how == "overwritten":
        store.put(held.key, "")
    else:
        store.revoke(store.get(held.key).lease)
    assert run(held.when_lost(), TTL / 3 + 1) == EXPIRED


@pytest.mark.slow
def test_canceled_waits_for_lock_loss_are_garbage_collected(run, lock):
    held = run(lock.acquire())
    waiting = held.when_lost()
    cancel(waiting)
    reference = weakref.ref(waiting)
    del waiting
    gc.collect()
    assert reference() is None


@pytest.mark.slow
@pytest.mark.parametrize("what", ["lock", "lease", "claim", "leadership"])
def test_dropping_something_that_is_held_warns_and_keeps_it(
    member, run, client, lock, store, log_lines, what
):
    queue = recipes.Queue(client, "/queue")
    run(queue.put("job"))
    acquire = {
        "lock": lock.acquire,
        "lease": lambda: client.lease(TTL),
        "claim": queue.take,
        "leadership": lambda: recipes.Election(client, "/election").campaign("me"),
    }
    gc.collect()
    log_lines.clear()
    run(acquire[what]().addCallback(lambda _: None))
    gc.collect()
    assert str(log_lines).count(DROPPED) == 1
    member.advance(2 * TTL)
    assert len(store.leases()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("how", ["released", "lost", "closed", "watched"])
def test_dropping_a_lock_that_is_taken_care_of_does_not_warn(
    member, run, client, lock, store, log_lines, how
):
    gc.collect()
    log_lines.clear()
    held = run(lock.acquire())
    if how == "released":
        run(held.release())
    elif how == "lost":
        store.delete(held.key)
        member.advance(TTL / 2)
    elif how == "closed":
        run(client.close())
    else:
        held.when_lost()
    reference = weakref.ref(held)
    del held
    gc.collect()
    assert reference() is None
    assert DROPPED not in str(log_lines)


# -- Releasing -------------------------------------------------------------------------


def test_release_ends_the_hold_before_it_sends_a_request(run, lock):
    held = run(lock.acquire())
    lost = held.when_lost()
    held.release()
    assert (held.is_held, run(lost, 0)) == (False, "released by this client")


def test_release_continues_after_its_deferred_is_canceled(
    member, run, lock, store, wire
):
    held = run(lock.acquire())
    wire.plan("lose request", "refuse")
    cancel(held.release())
    member.advance(1)
    assert store.values("/lock/") == {}


def test_release_gets_past_a_request_that_hangs(run, lock, store, wire):
    held = run(lock.acquire())
    wire.plan("pause", "pause")
    run(held.release())
    assert store.values("/lock/") == {}


def test_release_that_has_timed_out_waits_longer_for_a_slow_cluster(
    member, run, lock, store, wire
):
    held = run(lock.acquire())
    wire.delay_seconds = 2
    run(held.release())
    member.advance(3)
    assert store.values("/lock/") == {}


@pytest.mark.parametrize("outage", [None, "refuse", "deny"])
def test_release_warns_unless_it_is_confirmed(run, lock, wire, log_lines, outage):
    held = run(lock.acquire())
    wire.outage = outage
    run(held.release())
    warnings = [line for line in log_lines if line.startswith("warn could not release")]
    assert len(warnings) == (outage is not None)


def test_release_is_retried_until_the_key_has_expired(member, run, lock, wire):
    held = run(lock.acquire())
    wire.outage = "refuse"
    run(held.release(), Limits().release_seconds + 0.1)
    member.advance(TTL - 5)
    wire.reset()
    member.advance(5)
    assert wire.methods
    wire.reset()
    member.advance(5)
    assert not wire.methods


def test_release_is_retried_when_the_client_has_too_many_requests_in_flight(
    member, run, store
):
    wire = Wire(member)
    client = member.v3_client(http=wire, limits=Limits(pending_max=1, queued_max=0))
    held = run(Lock(client, "/lock").acquire())
    wire.plan("pause")
    leasing = client.lease(TTL)
    releasing = held.release()
    assert is_waiting(member, releasing)
    wire.resume()
    run(gatherResults([releasing, leasing.addCallback(lambda it: it.release())]), 1)
    assert store.values("/lock/") == {}


def test_async_with_releases_the_lock_on_error(run, lock, store):
    async def work():
        async with lock as held:
            raise LookupError(held.key)

    with pytest.raises(LookupError, match="/lock/"):
        run(work())
    assert store.values("/lock/") == {}


def test_abandoned_async_with_block_releases_the_lock_in_the_next_reactor_iteration(
    member, lock, store, wire
):
    """This happens on Ctrl-C under ``react``, where no further iteration runs."""

    async def work():
        async with lock:
            await Deferred()

    working = work()
    Deferred.fromCoroutine(working)
    member.settle()
    wire.reset()
    working.close()
    assert wire.methods == []
    member.advance(0.1)
    assert store.values("/lock/") == {}


def test_calls_of_a_decorated_function_exclude_each_other(member, run, lock, store):
    events = []

    @lock
    async def work(name):
        events.append(name)
        await deferLater(member.reactor, 1)
        events.append(name)
        return name

    assert store.values("/lock/") == {}
    assert run(gatherResults([work("a"), work(name="b")])) == ["a", "b"]
    assert "".join(events) in {"aabb", "bbaa"}
    assert (work.__name__, store.values("/lock/")) == ("work", {})
