"""Tests entering and leaving a ``DoubleBarrier``."""

import pytest
from twisted.internet.defer import gatherResults

from kvd.client.recipes import DoubleBarrier
from kvd.client.v3 import PermissionDenied, prefix
from tests.unit.client.recipes.wire import FAULTS, cancel, is_waiting, suspend

pytestmark = pytest.mark.slow


@pytest.fixture
def barrier(client):
    return DoubleBarrier(client, "/meet", 2)


@pytest.fixture
def partner(other):
    return DoubleBarrier(other, "/meet", 2)


def test_clients_enter_when_the_last_one_arrives(member, run, barrier, partner, store):
    entering = barrier.enter()
    assert is_waiting(member, entering)
    inside = run(gatherResults([entering, partner.enter()]), 1)
    round_key = store.get("/meet/round")
    assert {it.round for it in inside} == {round_key.mod_revision}
    names = round_key.text.split()[1:]
    assert [f"/meet/present/{name}" for name in names] == [it.key for it in inside]


def test_round_does_not_start_if_a_waiter_withdraws_at_the_last_moment(
    member, barrier, store, wire
):
    store.put(key := "/meet/present/partner", "")
    wire.plan("pause", skip=3)
    entering = barrier.enter()
    member.settle()
    store.delete(key)
    wire.resume()
    assert is_waiting(member, entering)


def test_client_suspended_past_its_ttl_does_not_enter_with_its_old_key(
    member, run, client, barrier, partner, monkeypatch
):
    entering = barrier.enter()
    member.settle()
    suspend(monkeypatch, client, 27)
    run(partner.enter())
    member.settle()
    monkeypatch.undo()
    assert is_waiting(member, entering)


def test_leave_waits_for_all_participants(member, run, barrier, partner):
    here, there = run(gatherResults([barrier.enter(), partner.enter()]))
    leaving = here.leave()
    assert is_waiting(member, leaving)
    run(gatherResults([leaving, there.leave()]), 1)


def test_leave_completes_if_the_keys_are_gone(run, barrier, partner, store):
    here, _ = run(gatherResults([barrier.enter(), partner.enter()]))
    store.delete(prefix("/meet/"))
    run(here.leave(), 1)


def test_next_group_waits_until_the_previous_one_has_left(
    member, run, barrier, partner
):
    first = run(gatherResults([barrier.enter(), partner.enter()]))
    entering = gatherResults([barrier.enter(), partner.enter()])
    member.settle()
    extra = barrier.enter()
    run(first[0].release())
    assert is_waiting(member, entering)
    run(first[1].leave(), 1)
    assert run(entering, 1)[0].round > first[0].round
    assert is_waiting(member, extra)


def test_client_that_enters_again_is_not_mistaken_for_a_participant(
    member, run, barrier, partner
):
    inside = run(gatherResults([barrier.enter(), partner.enter()]))
    run(gatherResults([it.leave() for it in inside]))
    assert is_waiting(member, barrier.enter())


def test_waiting_behind_many_clients_reads_only_one_group(member, barrier, store, wire):
    store.put_all((f"/meet/present/{number}", "") for number in range(300))
    assert is_waiting(member, barrier.enter())
    assert wire.received_bytes < 3000


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(5))
def test_fault_at_any_step_still_lets_the_clients_meet(
    run, client, store, wire, fault, step
):
    wire.plan(fault, skip=step)
    entered = run(DoubleBarrier(client, "/meet", 1).enter(), 1)
    wire.deliver_late_requests()
    assert store.get("/meet/round").mod_revision == entered.round
    assert list(store.values("/meet/present/")) == [entered.key]
    wire.reset()


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(3))
def test_client_stays_in_a_round_that_starts_during_its_fault(
    member, run, barrier, partner, wire, fault, step
):
    waiting = partner.enter()
    member.settle()
    wire.plan(fault, "pause", skip=step)
    entering = barrier.enter()
    assert is_waiting(member, entering, 1)
    wire.resume()
    here, there = run(gatherResults([entering, waiting]), 2)
    assert here.round == there.round
    assert is_waiting(member, there.leave())
    assert here.is_held


def test_delayed_entry_has_no_effect_after_the_client_has_left(
    run, client, store, wire
):
    wire.plan("late", skip=1)
    run(run(DoubleBarrier(client, "/meet", 1).enter(), 1).leave())
    wire.deliver_late_requests()
    assert store.values("/meet/present/") == {}


def test_client_enters_with_a_new_key_after_an_outage_beyond_its_ttl(
    member, run, barrier, partner, wire
):
    wire.plan(None, "lose response")
    wire.outage = "refuse"
    entering = barrier.enter()
    assert is_waiting(member, entering, 40)
    wire.outage = None
    here, there = run(gatherResults([entering, partner.enter()]), 5)
    assert here.round == there.round


def test_participant_key_is_renewed_and_its_loss_is_reported(
    member, run, barrier, partner, store
):
    here, _ = run(gatherResults([barrier.enter(), partner.enter()]))
    lost = here.when_lost()
    assert is_waiting(member, lost, 60)
    store.delete(here.key)
    assert run(lost, 11) == "the key expired or was deleted"


def test_waiting_client_creates_a_new_key_if_its_own_key_is_lost(
    member, run, barrier, partner, store
):
    entering = barrier.enter()
    member.settle()
    store.delete(prefix("/meet/"))
    run(gatherResults([entering, partner.enter()]), 1)


def test_canceling_a_wait_deletes_the_waiters_key(member, run, barrier, store):
    entering = barrier.enter()
    member.settle()
    cancel(entering)
    run(barrier.withdrawn())
    assert store.values("/meet/") == {}


def test_entering_fails_on_an_error_that_cannot_be_retried(run, barrier, store, wire):
    wire.plan("deny", skip=2)
    with pytest.raises(PermissionDenied):
        run(barrier.enter())
    assert store.values("/meet/") == {}


@pytest.mark.parametrize("options", [{"size": 0}, {"size": 2, "ttl": 0}])
def test_invalid_size_or_ttl_is_rejected(client, options):
    with pytest.raises(ValueError, match=r"size|ttl"):
        DoubleBarrier(client, "/meet", **options)
