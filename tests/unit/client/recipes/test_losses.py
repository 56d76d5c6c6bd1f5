"""
Losses that need a faulty network or a controlled clock.

``tests/integration/clients/test_contract.py`` covers every flavor, recipe and form.
"""

import gc
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial, wraps

import pytest
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredList,
    inlineCallbacks,
)
from twisted.internet.task import deferLater

from kvd.client import Closed, LockLost
from kvd.client.recipes import ClaimLost, Election, Lock, Queue
from tests.unit.client.recipes.wire import FAULTS, cancel, suspend


@pytest.fixture
def lock(client):
    return Lock(client, "/lock")


@pytest.fixture
def losses(log_lines):
    return lambda: [line for line in log_lines if line.startswith("critical lost the")]


@pytest.fixture
def sleep(member):
    return partial(deferLater, member.reactor)


def test_function_is_canceled_before_a_rival_gets_the_lock(
    member, run, lock, other, wire, sleep, losses
):
    events = []

    @lock
    async def sell():
        wire.outage = "refuse"
        Lock(other, "/lock").acquire().addCallback(lambda _: events.append("rival"))
        try:
            await sleep(60)
        finally:
            events.append("stopped")

    selling = sell()
    member.advance(35)
    with pytest.raises(LockLost, match="could not be renewed"):
        run(selling)
    assert (events, len(losses())) == (["stopped", "rival"], 1)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_repeated_release_is_not_taken_for_a_loss(
    run, client, lock, wire, losses, fault, kind
):
    async def use():
        async with await (lock.acquire() if kind == "lock" else client.lease(30)) as it:
            wire.plan(fault)
            it.release()

    run(use())
    assert losses() == []


def test_key_that_expires_after_its_release_was_not_lost(
    member, run, lock, wire, losses
):
    held = run(lock.acquire())
    member.advance(9)
    wire.outage = "refuse"
    held.release()
    member.advance(25)
    wire.outage = None
    member.advance(1)
    assert losses() == []


def test_holder_may_rewrite_its_key_with_the_same_lease(run, client, lock, store):
    async def proclaim():
        async with lock as held:
            await client.put(held.key, "new", lease=(await client.get(held.key)).lease)

    run(proclaim())
    assert store.values("/lock/") == {}


def test_block_is_not_entered_after_a_loss_or_a_release(member, run, lock, store):
    async def enter(held):
        async with held:
            pytest.fail("the block ran")

    released = run(lock.acquire())
    run(released.release())
    with pytest.raises(RuntimeError, match="acquire it again"):
        run(enter(released))
    lost = run(lock.acquire())
    store.delete(lost.key)
    member.advance(11)
    with pytest.raises(LockLost):
        run(enter(lost))


def test_two_blocks_cannot_share_one_acquisition(run, lock):
    async def enter_twice():
        async with await lock.acquire() as held, held:
            pytest.fail("the block ran")

    with pytest.raises(RuntimeError, match="acquire it again"):
        run(enter_twice())


def test_block_is_not_entered_after_a_pause_that_outlasted_the_ttl(
    run, client, lock, monkeypatch
):
    async def enter_late():
        held = await lock.acquire()
        suspend(monkeypatch, client, 28)
        async with held:
            pytest.fail("the block ran")

    with pytest.raises(LockLost, match="could not be renewed"):
        run(enter_late())


def test_block_reports_a_pause_that_outlasted_the_ttl(run, client, lock, monkeypatch):
    async def leave_late():
        async with lock:
            suspend(monkeypatch, client, 28)

    with pytest.raises(LockLost, match="could not be renewed"):
        run(leave_late())


@pytest.mark.parametrize("has_rival", [True, False])
def test_done_alone_reports_whether_a_lost_claim_mattered(
    run, client, other, losses, has_rival
):
    async def work():
        await Queue(client, "/q").put("a")
        async with await Queue(client, "/q").take() as claim:
            await other.delete(claim.key)
            if has_rival:
                await (await Queue(other, "/q").take()).done()
            with suppress(ClaimLost):
                await claim.done()
                return True
        return False

    assert (run(work()), len(losses())) == (not has_rival, 1)


@pytest.mark.parametrize("step", range(2), ids=["removing", "cleaning up"])
def test_done_that_is_canceled_after_a_loss_leaves_the_report_to_the_block(
    run, client, other, wire, sleep, step
):
    async def work():
        await Queue(client, "/q").put("a")
        async with await Queue(client, "/q").take() as claim:
            await other.delete(claim.key)
            await (await Queue(other, "/q").take()).done()
            await claim.when_lost()
            await sleep(0)
            wire.plan("pause", skip=step)
            finishing = claim.done()
            await sleep(0.1)
            finishing.cancel()
            with pytest.raises(CancelledError):
                await finishing

    with pytest.raises(LockLost):
        run(work())


def test_checking_is_held_after_a_pause_does_not_use_up_the_cancellation(
    member, run, client, sleep, monkeypatch
):
    tokens = []

    async def work(held):
        tokens.append(held.token)
        if len(tokens) == 1:
            await sleep(1)
            suspend(monkeypatch, client, 28)
            assert not held.is_held
            await held.when_lost()
            try:
                await Deferred()
            finally:
                monkeypatch.undo()

    leading = Election(client, "/elect").lead("ann", work)
    member.advance(11)
    run(leading)
    assert len(tokens) == 2


def test_canceling_lead_stops_a_loop_that_swallows_the_cancellation(
    member, run, client, sleep, store, losses
):
    keys = []

    async def work(held):
        while held.is_held:
            await DeferredList([sleep(1)], consumeErrors=True)
        keys.append(await client.get(held.key))

    leading = Election(client, "/elect").lead("ann", work)
    member.advance(3)
    leading.cancel()
    with pytest.raises(CancelledError):
        run(leading)
    assert keys[0] is not None, "the key must remain until the work has stopped"
    assert (store.values("/elect/"), losses()) == ({}, [])


def test_canceled_lead_does_not_succeed_if_its_work_awaits_the_loss(
    member, run, client
):
    leading = Election(client, "/elect").lead("ann", lambda held: held.when_lost())
    member.settle()
    leading.cancel()
    with pytest.raises(CancelledError):
        run(leading)


def test_lead_does_not_succeed_if_closing_the_client_ends_its_work(member, run, client):
    leading = Election(client, "/elect").lead("ann", lambda held: held.when_lost())
    member.settle()
    client.close()
    with pytest.raises(Closed):
        run(leading)


def test_closing_the_client_waits_until_its_leader_has_cleaned_up_and_resigned(
    member, run, client, sleep, store, losses
):
    async def work(_):
        try:
            await Deferred()
        finally:
            await sleep(1)

    leading = Election(client, "/elect").lead("ann", work)
    member.settle()
    run(client.close())
    assert (store.values("/elect/"), losses()) == ({}, [])
    with pytest.raises(Closed):
        run(leading)


def test_lead_returns_its_result_if_the_client_closes_during_the_release(
    member, run, client
):
    finished = Deferred()
    leading = Election(client, "/elect").lead("ann", lambda _: finished)
    member.settle()
    finished.callback("result")
    assert not leading.called
    client.close()
    assert run(leading) == "result"


def test_leader_that_resigns_during_its_work_campaigns_again(member, run, client):
    terms = []

    async def work(held):
        terms.append(held)
        if len(terms) == 1:
            await Deferred()
        return len(terms)

    leading = Election(client, "/elect").lead("ann", work)
    member.settle()
    terms[0].release()
    assert run(leading) == 2


def test_work_that_raises_a_cancellation_as_the_leader_is_not_repeated(run, client):
    errors = [CancelledError()]

    async def work(_):
        if errors:
            raise errors.pop()

    with pytest.raises(CancelledError):
        run(Election(client, "/elect").lead("ann", work))


def test_renewal_does_not_take_a_slow_done_for_a_loss(
    member, run, client, wire, losses
):
    run(Queue(client, "/q").put("a"))
    claim = run(Queue(client, "/q").take())
    member.advance(9)
    wire.plan("lose response", "pause")
    finishing = claim.done()
    member.advance(2)
    wire.resume()
    assert (run(finishing), losses()) == (None, [])


def test_done_after_a_release_logs_no_loss(run, client, losses):
    run(Queue(client, "/q").put("a"))
    claim = run(Queue(client, "/q").take())
    run(claim.release())
    run(claim.done())
    assert losses() == []


def test_renewal_notices_a_loss_after_a_canceled_done(member, run, client, wire, store):
    run(Queue(client, "/q").put("a"))
    claim = run(Queue(client, "/q").take())
    wire.plan("pause")
    cancel(claim.done())
    store.delete(claim.key)
    member.advance(11)
    assert not claim.is_held


def test_block_reports_a_loss_after_a_canceled_done(run, client, wire, other, sleep):
    async def work():
        await Queue(client, "/q").put("a")
        async with await Queue(client, "/q").take() as claim:
            wire.plan("pause")
            cancel(claim.done())
            await other.delete(claim.key)
            await sleep(11)

    with pytest.raises(LockLost):
        run(work())


def test_function_that_swallows_a_loss_and_its_cancellation_does_not_succeed(
    member, run, lock, store
):
    @lock
    async def stubborn():
        for _ in range(2):
            with suppress(CancelledError):
                await Deferred()

    calling = stubborn()
    member.settle()
    store.revoke(*store.leases())
    member.advance(11)
    calling.cancel()
    with pytest.raises(CancelledError):
        run(calling)


@pytest.mark.parametrize("is_lost", [False, True], ids=["canceled", "lost"])
def test_failed_cleanup_of_an_interrupted_function_reaches_the_caller(
    member, run, lock, store, is_lost
):
    error = OSError("the rollback failed")

    @lock
    async def sell():
        try:
            await Deferred()
        finally:
            raise error

    selling = sell()
    member.settle()
    if is_lost:
        store.revoke(*store.leases())
        member.advance(11)
    else:
        selling.cancel()
    with pytest.raises(LockLost if is_lost else OSError) as caught:
        run(selling)
    assert (caught.value.__cause__ if is_lost else caught.value) is error


def test_error_of_a_deposed_leader_is_logged(run, client, log_lines):
    errors = [KeyError("cleanup")]

    async def work(held):
        if errors:
            await client.delete(held.key)
            raise errors.pop()

    run(Election(client, "/elect").lead("ann", work))
    assert any("work raised KeyError('cleanup')" in line for line in log_lines)


def test_cancellation_of_a_deposed_leader_is_not_logged(run, client, log_lines):
    terms = []

    async def work(held):
        terms.append(held)
        if len(terms) == 1:
            await client.delete(held.key)
            await Deferred()

    run(Election(client, "/elect").lead("ann", work))
    assert (len(terms), [line for line in log_lines if "raised" in line]) == (2, [])


def test_discarded_block_logs_why_it_releases_the_lock(member, lock, store, log_lines):
    async def wait_forever():
        async with lock:
            await Deferred()

    Deferred.fromCoroutine(wait_forever())
    member.advance(11)
    gc.collect()
    member.settle()
    assert store.values("/lock/") == {}
    (line,) = [line for line in log_lines if "'/lock/" in line]
    assert "its 'async with' block was discarded" in line


def generator():
    yield


async def async_generator():
    yield


def traced(function):
    @wraps(function)
    def call():
        return function()

    return call


@pytest.mark.parametrize(
    "function",
    [
        generator,
        async_generator,
        contextmanager(generator),
        asynccontextmanager(async_generator),
        partial(contextmanager(generator)),
        traced(contextmanager(generator)),
        traced(generator),
    ],
)
def test_lock_rejects_a_function_whose_body_runs_after_the_call(run, lock, function):
    with pytest.raises(TypeError, match="around the loop or block"):
        run(lock(function)())


def test_lock_accepts_inline_callbacks_and_a_lazy_result(run, lock):
    @lock
    @inlineCallbacks
    def count_holders():
        return len((yield lock.contenders()))

    assert run(count_holders()) == 1
    assert list(run(lock(lambda: (it for it in "ab"))())) == ["a", "b"]
