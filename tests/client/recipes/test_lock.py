"""Tests acquiring, renewing, losing and releasing a ``Lock``."""

import gc
import weakref
from urllib.parse import parse_qs

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Limits
from kvd.client.recipes import Lock
from kvd.client.v2 import Unauthorized
from tests.client.cluster import (
    A,
    B,
    FakeCluster,
    error_body,
    event,
    is_pending,
    result,
)

TTL = 30


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def lock(cluster):
    names = iter(["u1", "u2", "u3"])
    client = cluster.client(A, limits=Limits(watch_idle_seconds=1e6))
    return Lock(client, "/lock", ttl=TTL, unique=lambda: next(names))


def key(index, value="other", **more):
    return {
        "key": f"/lock/{index}",
        "value": value,
        "createdIndex": index,
        "modifiedIndex": index,
        **more,
    }


def accept_creation(cluster, index, value="u1"):
    assert (cluster.last.method, cluster.last.target) == ("POST", "/v2/keys/lock")
    assert parse_qs(cluster.last.body.decode()) == {"value": [value], "ttl": ["30"]}
    cluster.last.reply_with(201, {"action": "create", "node": key(index, value)})


def respond_with_listing(cluster, *nodes, index=50):
    assert cluster.last.target == "/v2/keys/lock?quorum=true"
    node = {"key": "/lock", "dir": True, "nodes": list(nodes)}
    cluster.last.reply_with(200, {"action": "get", "node": node}, Etcd_Index=index)


def acquired(cluster, lock, index=7):
    acquiring = lock.acquire()
    accept_creation(cluster, index)
    respond_with_listing(cluster, key(index, "u1"))
    return result(acquiring)


def accept_refresh(cluster, index=20):
    assert b"refresh=true" in cluster.last.body
    assert b"prevValue=u1" in cluster.last.body
    cluster.last.reply_with(200, event("compareAndSwap", index=index))


def prev_index(request):
    return int(parse_qs(request.body.decode())["prevIndex"][0])


def respond_to_owner_check(cluster, node):
    """Respond to the read that checks the lock key's owner."""
    assert cluster.last.target == "/v2/keys/lock/7?quorum=true"
    cluster.last.reply_with(200, {"action": "get", "node": node})


def test_oldest_key_holds_the_lock_and_its_index_is_the_fencing_token(cluster, lock):
    held = acquired(cluster, lock, 7)
    assert held.is_held
    assert held.token == 7


def test_waiter_watches_only_the_key_just_before_its_own(cluster, lock):
    acquiring = lock.acquire()
    accept_creation(cluster, 7)
    directory = key(2, dir=True)
    respond_with_listing(
        cluster, key(9), key(3), key(7, "u1"), key(5), directory, index=50
    )
    assert cluster.last.target == "/v2/keys/lock/5?wait=true&waitIndex=51"
    cluster.last.reply_with(200, event("delete", "/lock/5", index=60))
    respond_with_listing(cluster, key(3), key(7, "u1"), index=60)
    assert cluster.last.target == "/v2/keys/lock/3?wait=true&waitIndex=61"
    cluster.last.reply_with(200, event("expire", "/lock/3", index=61))
    assert is_pending(acquiring)
    respond_with_listing(cluster, key(7, "u1"), key(9))
    assert result(acquiring).token == 7


def test_lock_key_is_found_after_a_lost_creation_response(cluster, lock):
    acquiring = lock.acquire()
    cluster.last.drop_connection()
    respond_with_listing(cluster, key(6), key(7, "u1"))
    respond_with_listing(cluster, key(7, "u1"))
    assert result(acquiring).token == 7


def test_missing_lock_key_is_recreated_with_a_new_unique_value(cluster, lock):
    acquiring = lock.acquire()
    cluster.last.drop_connection()
    respond_with_listing(cluster, key(6))
    respond_with_listing(cluster, key(6))
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    respond_with_listing(cluster, key(8, "u1"), key(9, "u2"))
    assert cluster.last.target.startswith("/v2/keys/lock/8?wait")
    assert is_pending(acquiring)


def test_acquire_retries_when_no_member_responds(cluster, lock):
    acquiring = lock.acquire()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    respond_with_listing(cluster, key(9, "u2"))
    assert result(acquiring).token == 9


def test_held_lock_key_is_refreshed(cluster, lock):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    for _ in range(10):
        cluster.clock.advance(10)
        accept_refresh(cluster)
    assert held.is_held
    assert is_pending(lost)


def test_lock_key_is_refreshed_while_waiting(cluster, lock):
    lock.acquire()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, key(5), key(7, "u1"))
    cluster.clock.advance(10)
    accept_refresh(cluster)


def test_failed_refresh_of_the_lock_key_is_retried_promptly(cluster, lock):
    held = acquired(cluster, lock)
    cluster.clock.advance(10)
    cluster.last.reply_with(500, b"no")
    cluster.clock.advance(0.2)
    accept_refresh(cluster)
    cluster.clock.advance(10)
    accept_refresh(cluster)
    assert held.is_held


def test_lock_refresh_fails_over_from_a_hung_member_before_the_ttl_runs_out(cluster):
    limits = Limits(watch_idle_seconds=1e6, request_seconds=TTL / 2)
    client = cluster.client(A, B, limits=limits)
    held = acquired(cluster, Lock(client, "/lock", ttl=TTL, unique=lambda: "u1"))
    cluster.clock.advance(TTL / 3)
    assert cluster.last.endpoint == A
    cluster.clock.advance(TTL / 2)
    cluster.clock.advance(0.2)
    assert cluster.last.endpoint == B
    accept_refresh(cluster)
    cluster.clock.advance(TTL / 3)
    assert held.is_held


def test_holder_is_told_that_the_lock_is_lost_before_its_key_can_expire(cluster, lock):
    """
    The time counts from when the last successful refresh was sent, less the margin.
    """
    held = acquired(cluster, lock)
    cluster.clock.advance(10)
    cluster.clock.advance(2)
    accept_refresh(cluster)  # sent at 10 s, acknowledged at 12 s
    lost = held.when_lost()
    cluster.clock.advance(24.9)
    assert held.is_held
    cluster.clock.advance(0.1)
    assert not held.is_held
    assert result(lost) == "the TTL could not be renewed in time"
    assert result(held.when_lost()) == "the TTL could not be renewed in time"
    assert not [timer for timer in cluster.clock.getDelayedCalls() if timer.active()]


@pytest.mark.parametrize("check", [lambda held: held.is_held, lambda held: None])
def test_lock_reads_as_lost_right_after_a_long_process_pause_before_timers_run(
    cluster, lock, check
):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    cluster.clock.rightNow += 27
    assert not check(held)
    held.release()
    assert result(lost) == "the TTL could not be renewed in time"
    assert result(held.when_lost()) == "the TTL could not be renewed in time"


def test_lock_is_lost_at_its_deadline_even_if_the_process_stalls_setting_the_timer(
    cluster, lock, monkeypatch
):
    call_later = cluster.clock.callLater

    def slow(seconds, *call):
        if seconds > TTL / 2:  # the timer for the loss deadline
            cluster.clock.rightNow += 5
        return call_later(seconds, *call)

    monkeypatch.setattr(cluster.clock, "callLater", slow)
    started = cluster.clock.seconds()
    held = acquired(cluster, lock)
    monkeypatch.undo()
    cluster.clock.rightNow = started + 26.9
    assert held.is_held
    cluster.clock.rightNow = started + 27
    assert not held.is_held


def test_waiter_suspended_past_its_ttl_rejoins_the_lock_queue(cluster, lock):
    acquiring = lock.acquire()
    accept_creation(cluster, 7)
    cluster.clock.rightNow += 27
    respond_with_listing(cluster, key(7, "u1"))
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(404, error_body(100))
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    respond_with_listing(cluster, key(9, "u2"))
    assert result(acquiring).token == 9


@pytest.mark.parametrize("code", [100, 102])
def test_holder_is_notified_when_its_key_is_gone(cluster, lock, code):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    cluster.clock.advance(10)
    cluster.last.reply_with(404, error_body(code))
    assert result(lost) == "the key expired or was deleted"
    assert not cluster.clock.getDelayedCalls()


def test_holder_is_notified_when_its_key_has_another_owner(cluster, lock):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    cluster.clock.advance(10)
    cluster.last.reply_with(412, error_body(101))
    assert is_pending(lost)
    respond_to_owner_check(cluster, key(7, "other", modifiedIndex=20))
    assert result(lost) == "the key expired or was deleted"
    assert not cluster.clock.getDelayedCalls()


def test_delayed_lock_refresh_cannot_take_effect_after_a_later_refresh(cluster, lock):
    """Otherwise the key would expire earlier than the holder expects."""
    held = acquired(cluster, lock)
    cluster.clock.advance(10)
    lost = cluster.last
    lost.drop_connection()
    cluster.clock.advance(0.2)
    assert prev_index(lost) == prev_index(cluster.last) == 7
    accept_refresh(cluster, index=21)  # the first refresh can no longer be applied
    cluster.clock.advance(10)
    assert prev_index(cluster.last) == 21
    assert held.is_held


def test_lock_renewal_continues_after_the_response_to_a_refresh_is_lost(cluster, lock):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    cluster.clock.advance(10)
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    cluster.last.reply_with(412, error_body(101))
    respond_to_owner_check(cluster, key(7, "u1", modifiedIndex=20))
    cluster.clock.advance(0)
    assert prev_index(cluster.last) == 20
    accept_refresh(cluster, index=21)
    cluster.clock.advance(10)
    assert prev_index(cluster.last) == 21
    assert is_pending(lost)


def test_lock_is_lost_at_its_deadline_if_its_ownership_cannot_be_verified(
    cluster, lock
):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    cluster.clock.advance(10)
    while not lost.called:
        cluster.last.reply_with(412, error_body(101))
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert 26 < cluster.clock.seconds() <= 27.2
    assert not held.is_held


def test_key_lost_while_waiting_is_recreated(cluster, lock):
    acquiring = lock.acquire()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, key(5), key(7, "u1"))
    cluster.clock.advance(10)
    cluster.last.reply_with(404, error_body(100))
    assert (cluster.last.method, cluster.last.target) == (
        "DELETE",
        "/v2/keys/lock/7?prevValue=u1",
    )
    cluster.last.reply_with(404, error_body(100))
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    respond_with_listing(cluster, key(9, "u2"))
    assert result(acquiring).token == 9


def test_lock_release_is_retried_until_its_outcome_is_known(cluster, lock):
    held = acquired(cluster, lock)
    lost = held.when_lost()
    released = held.release()
    assert not held.is_held
    assert result(lost) == "released by this client"
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    assert cluster.last.target == "/v2/keys/lock/7?prevValue=u1"
    cluster.last.reply_with(404, error_body(100))
    assert result(released) is None
    assert not cluster.clock.getDelayedCalls()


def test_release_continues_after_its_deferred_is_canceled(cluster, lock):
    released = acquired(cluster, lock).release()
    released.cancel()
    with pytest.raises(CancelledError):
        result(released)
    assert not cluster.last.cancelled
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    assert cluster.last.target == "/v2/keys/lock/7?prevValue=u1"
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert not cluster.clock.getDelayedCalls()


def test_lock_release_is_retried_until_the_lock_key_has_expired(cluster, lock):
    released = acquired(cluster, lock).release()
    start = cluster.clock.seconds()
    while cluster.clock.getDelayedCalls():
        assert cluster.clock.seconds() < start + TTL + 1
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert cluster.clock.seconds() > start + TTL - 1
    assert result(released) is None


def test_release_is_retried_for_one_ttl_after_a_refresh_whose_response_was_lost(
    cluster, lock
):
    """That refresh may have extended the key beyond the last acknowledged one."""
    held = acquired(cluster, lock)
    cluster.clock.advance(10)
    cluster.last.drop_connection()
    held.release()
    while cluster.clock.getDelayedCalls():
        assert cluster.clock.seconds() < 10 + TTL + 1
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert cluster.clock.seconds() > 10 + TTL - 1


def test_release_is_retried_for_one_ttl_if_a_refresh_is_still_in_flight(cluster, lock):
    held = acquired(cluster, lock)
    cluster.clock.advance(10)
    cluster.clock.advance(5)
    held.release()
    while cluster.clock.getDelayedCalls():
        assert cluster.clock.seconds() < 15 + TTL + 1
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert cluster.clock.seconds() > 15 + TTL - 1


def test_lock_release_is_retried_when_the_client_has_too_many_requests_in_flight(
    cluster,
):
    client = cluster.client(
        A, limits=Limits(watch_idle_seconds=1e6, pending_max=1, queued_max=0)
    )
    held = acquired(cluster, Lock(client, "/lock", ttl=TTL, unique=lambda: "u1"))
    client.set("/other", "v").addErrback(lambda _: None)
    writing = cluster.last
    released = held.release()
    assert cluster.last is writing
    assert is_pending(released)
    writing.reply_with(200, event())
    cluster.clock.advance(0.2)
    assert (cluster.last.method, cluster.last.target[:14]) == (
        "DELETE",
        "/v2/keys/lock/",
    )
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert result(released) is None


def test_cleanup_after_a_canceled_acquire_gives_up_after_one_ttl(cluster, lock):
    acquiring = lock.acquire()
    acquiring.addErrback(lambda _: None).cancel()
    while cluster.clock.getDelayedCalls():
        assert cluster.clock.seconds() < TTL + 1
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert cluster.clock.seconds() > TTL - 1


def test_canceled_waits_for_lock_loss_are_garbage_collected(cluster, lock):
    held = acquired(cluster, lock)
    first, second = held.when_lost(), held.when_lost()
    first.addCallback(lambda _: second.cancel())
    second.addErrback(lambda _: None)
    references = []
    for _ in range(3):
        received = held.when_lost()
        received.addErrback(lambda _: None).cancel()
        references.append(weakref.ref(received))
    del received
    gc.collect()
    assert [item() for item in references] == [None] * 3
    held.release()
    assert second.called


def test_canceling_a_wait_deletes_the_waiters_key(cluster, lock):
    acquiring = lock.acquire()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, key(5), key(7, "u1"))
    acquiring.cancel()
    with pytest.raises(CancelledError):
        result(acquiring)
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert not cluster.clock.getDelayedCalls()


def test_acquire_canceled_during_key_creation_finds_and_deletes_the_key(cluster, lock):
    acquiring = lock.acquire()
    acquiring.cancel()
    with pytest.raises(CancelledError):
        result(acquiring)
    respond_with_listing(cluster, key(7, "u1"))
    assert cluster.last.target == "/v2/keys/lock/7?prevValue=u1"
    cluster.last.reply_with(200, event("compareAndDelete"))


def test_permission_denied_error_is_raised_to_the_caller(cluster, lock):
    acquiring = lock.acquire()
    cluster.last.reply_with(401, error_body(110))
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(Unauthorized):
        result(acquiring)


def test_async_with_releases_the_lock_on_error(cluster, lock):
    inside = Deferred()

    async def work():
        async with lock as held:
            assert held.token == 7
            await inside

    working = Deferred.fromCoroutine(work())
    accept_creation(cluster, 7)
    respond_with_listing(cluster, key(7, "u1"))
    inside.errback(LookupError())
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(200, event("compareAndDelete"))
    with pytest.raises(LookupError):
        result(working)


def test_abandoned_async_with_block_releases_the_lock_in_the_next_reactor_iteration(
    cluster, lock
):
    """This happens on Ctrl-C under ``react``, where no further iteration runs."""

    async def work():
        async with lock:
            await Deferred()

    working = work()
    Deferred.fromCoroutine(working)
    accept_creation(cluster, 7)
    respond_with_listing(cluster, key(7, "u1"))

    working.close()

    assert cluster.last.method == "GET"
    cluster.clock.advance(0)
    assert cluster.last.method == "DELETE"


def test_invalid_lock_ttl_or_safety_margin_is_rejected(cluster):
    for times in ({"ttl": 0}, {"ttl": 10, "margin_seconds": 6}, {"margin_seconds": -1}):
        with pytest.raises(ValueError, match=list(times)[-1]):
            Lock(cluster.client(), "/lock", **times)


def test_waiter_queues_again_when_lock_directory_is_deleted(cluster, lock):
    acquiring = lock.acquire()
    accept_creation(cluster, 7)
    cluster.last.reply_with(404, error_body(100))
    cluster.last.reply_with(404, error_body(100))
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    respond_with_listing(cluster, key(9, "u2"))
    assert result(acquiring).token == 9


def test_search_for_the_lock_key_is_retried_after_a_lost_create_response(cluster, lock):
    acquiring = lock.acquire()
    cluster.last.drop_connection()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    respond_with_listing(cluster, key(7, "u1"))
    respond_with_listing(cluster, key(7, "u1"))
    assert result(acquiring).token == 7
