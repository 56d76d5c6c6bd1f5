"""Tests campaigning in an ``Election``, and observing its leaders."""

import gc
import weakref

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Closed
from kvd.client.recipes import Election, Leader
from tests.unit.client.recipes.wire import cancel, is_waiting


@pytest.fixture
def election(client):
    return Election(client, "/elect")


def test_first_candidate_stores_its_name_and_becomes_leader(run, election, store):
    held = run(election.campaign("ann of the hill"))
    assert store.values("/elect/") == {held.key: "ann of the hill"}
    assert run(election.leader()) == Leader("ann of the hill", held.token)


def test_leader_lookup_returns_the_oldest_candidate_or_none(run, election, store):
    assert run(election.leader()) is None
    token = store.put("/elect/z", "ann")
    store.put("/elect/a", "bob")
    assert run(election.leader()) == Leader("ann", token)


def test_observer_yields_every_leader_once_even_if_it_is_slow(
    member, run, election, store
):
    observer = election.observe()
    assert observer.is_stale
    assert run(observer.next()) is None
    tokens = {name: store.put(f"/elect/{name}", name) for name in "cba"}
    store.put("/elect/c", "renamed")
    for name in "bca":
        store.delete(f"/elect/{name}")
    assert [run(observer.next()) for _ in range(4)] == [
        Leader("c", tokens["c"]),
        Leader("renamed", tokens["c"]),
        Leader("a", tokens["a"]),
        None,
    ]
    assert is_waiting(member, observer.next())
    assert not observer.is_stale


def test_observer_reads_only_the_leader(run, election, store, wire):
    store.put("/elect/leader", "ann")
    store.put_all((f"/elect/{number}", "other") for number in range(300))
    assert run(election.observe().next()).name == run(election.leader()).name == "ann"
    assert wire.received_bytes < 1500


def test_observer_skips_to_the_current_leader_after_a_compaction(run, election, store):
    store.put("/elect/a", "ann")
    observer = election.observe()
    run(observer.next())
    store.put("/elect/b", "bob")
    token = store.put("/elect/c", "cat")
    store.delete("/elect/a")
    store.delete("/elect/b")
    store.compact()
    assert run(observer.next()) == Leader("cat", token)


def test_canceling_a_wait_for_the_next_leader_loses_no_leader(
    member, run, election, store, wire
):
    observer = election.observe()
    run(observer.next())
    wire.plan("pause", skip=1)
    waiting = observer.next()
    store.put("/elect/a", "ann")
    store.delete("/elect/a")
    assert is_waiting(member, waiting)
    cancel(waiting)
    assert run(observer.next()).name == "ann"


def test_loop_over_observer_exits_when_it_is_closed(member, run, election):
    observer, seen = election.observe(), []
    looping = observer.each(seen.append)
    member.settle()
    observer.close()
    assert (run(looping), seen) == (None, [None])


def test_loop_over_observer_ignores_a_plain_result(member, run, election):
    observer = election.observe()
    looping = observer.each(str)
    member.settle()
    observer.close()
    assert run(looping) is None


def test_observer_closed_before_start_sends_no_request(run, election, wire):
    observer = election.observe()
    observer.close()
    with pytest.raises(Closed):
        run(observer.next())
    assert not wire.methods


def test_closing_an_observer_ends_its_retries(member, run, election, wire):
    wire.outage = "refuse"
    observer = election.observe()
    first = observer.next()
    observer.close()
    with pytest.raises(Closed):
        run(first)
    wire.reset()
    member.advance(5)
    assert not wire.methods


def test_lead_resigns_if_its_work_cannot_be_called(run, election, store):
    async def work_without_a_parameter(): ...

    with pytest.raises(TypeError):
        run(election.lead("ann", work_without_a_parameter))
    assert store.values("/elect/") == {}


def test_lead_accepts_work_that_returns_a_deferred(run, election, store):
    assert run(election.lead("ann", lambda _: election.leader())).name == "ann"
    assert store.values("/elect/") == {}


def test_lead_keeps_no_finished_leadership_in_memory(run, election):
    async def work(held):
        return weakref.ref(held)

    reference = run(election.lead("ann", work))
    gc.collect()
    assert reference() is None


def test_canceling_during_cleanup_after_lost_leadership_does_not_campaign_again(
    member, run, election, store
):
    async def work(_held):
        try:
            await Deferred()
        finally:
            await Deferred()  # simulates slow cleanup

    leading = election.lead("ann", work)
    member.settle()
    store.revoke(*store.leases())
    member.advance(11)
    leading.cancel()
    with pytest.raises(CancelledError):
        run(leading)
    assert store.values("/elect/") == {}
