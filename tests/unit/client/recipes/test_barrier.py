"""Tests blocking, releasing and waiting at a ``Barrier``."""

import pytest
from twisted.internet.defer import gatherResults

from kvd.client.recipes import Barrier
from tests.unit.client.recipes.wire import FAULTS, cancel, is_waiting


@pytest.fixture
def barrier(client):
    return Barrier(client, "/gate")


@pytest.fixture
def keeper(other):
    return Barrier(other, "/gate")


def test_barrier_without_a_key_is_open(run, barrier):
    assert (run(barrier.is_blocked()), run(barrier.wait())) == (False, None)


@pytest.mark.parametrize("value", ["", "closed", "blockedx 1"])
def test_barrier_with_any_other_value_is_open(run, barrier, store, value):
    store.put("/gate", value)
    assert (run(barrier.is_blocked()), run(barrier.wait())) == (False, None)


def test_is_blocked_waits_through_an_outage(member, run, barrier, wire):
    wire.outage = "refuse"
    checking = barrier.is_blocked()
    member.advance(60)
    assert is_waiting(member, checking)
    wire.outage = None
    assert run(checking) is False


def test_barrier_key_holds_its_state(run, barrier, store):
    for call, state in (barrier.block, "blocked"), (barrier.release, "open"):
        run(call())
        assert store.get("/gate").text.split()[0] == state


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(2))
@pytest.mark.parametrize("blocks", [True, False])
def test_faulty_request_cannot_take_effect_after_a_later_one(
    run, barrier, wire, fault, step, blocks
):
    first, second = barrier.block, barrier.release
    if not blocks:
        first, second = second, first
    wire.plan(fault, skip=step)
    run(first())
    assert run(barrier.is_blocked()) is blocks
    run(second())
    wire.deliver_late_requests()
    assert run(barrier.is_blocked()) is not blocks


def test_block_is_retried_if_another_client_changes_the_key_first(
    member, run, barrier, keeper, wire
):
    wire.plan("pause", skip=1)
    blocking = barrier.block()
    member.settle()
    run(keeper.release())
    wire.resume()
    run(blocking)
    assert run(keeper.is_blocked())


@pytest.mark.parametrize("how", ["released", "deleted"])
def test_waiter_passes_even_if_the_barrier_is_blocked_again_at_once(
    member, run, barrier, keeper, store, wire, how
):
    run(keeper.block())
    wire.plan("pause", skip=1)
    waiting = barrier.wait()
    member.settle()
    if how == "released":
        run(keeper.release())
    else:
        store.delete("/gate")
    run(keeper.block())
    wire.resume()
    run(waiting, 1)


def test_waiter_does_not_pass_because_of_another_block_or_a_compaction(
    member, run, barrier, keeper, store, wire
):
    run(keeper.block())
    wire.plan("pause", skip=1)
    waiting = barrier.wait()
    member.settle()
    store.compact()
    wire.resume()
    run(keeper.block())
    assert is_waiting(member, waiting)
    run(keeper.release())
    run(waiting, 1)


def test_canceling_a_wait_closes_its_watch(member, run, barrier, keeper, wire):
    run(keeper.block())
    waiting = barrier.wait()
    member.settle()
    cancel(waiting)
    wire.reset()
    member.restart()
    member.advance(10)
    assert not wire.methods


@pytest.mark.parametrize("calls", ["bbrb", "bbbr", "brbr", "brrb"])
def test_newest_of_concurrent_calls_decides_and_no_release_is_skipped(
    member, run, barrier, keeper, wire, calls
):
    run(keeper.block())
    waiting = keeper.wait()
    member.settle()
    methods = {"b": barrier.block, "r": barrier.release}
    run(gatherResults([methods[call]() for call in calls]))
    assert len(wire.methods) == 6
    run(waiting, 1)
    assert run(keeper.is_blocked()) is calls.endswith("b")


def test_release_is_complete_if_another_client_releases_first(
    member, run, barrier, keeper, wire
):
    wire.plan("pause", skip=1)
    releasing = barrier.release()
    member.settle()
    run(keeper.release())
    wire.resume()
    run(releasing)
    assert len(wire.methods) == 2


def test_canceled_release_is_not_written_for_the_calls_beside_it(
    member, run, barrier, keeper, wire
):
    run(keeper.block())
    waiting = keeper.wait()
    wire.plan("pause", skip=2)
    _, releasing, blocking = barrier.block(), barrier.release(), barrier.block()
    member.settle()
    cancel(releasing)
    wire.resume()
    run(blocking)
    assert is_waiting(member, waiting)


def test_concurrent_calls_for_different_barriers_are_not_combined(run, client):
    barriers = [Barrier(client, key) for key in ("/a", "/b")]
    run(gatherResults([barrier.block() for barrier in barriers]))
    assert [run(barrier.is_blocked()) for barrier in barriers] == [True, True]
