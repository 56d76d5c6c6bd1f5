"""Tests that ``Counter`` applies each addition at most once, and says which it did."""

import pytest
from twisted.internet.defer import gatherResults

from kvd.client import BadResponse, NoResponse, OutcomeUnknown
from kvd.client.recipes import AmbiguousWrite, Counter, NotANumber
from kvd.client.v3 import PermissionDenied
from tests.client.recipes.wire import FAULTS


@pytest.fixture
def counter(client):
    return Counter(client, "/n", history_max=3, retry_seconds=1)


@pytest.fixture
def rival(other):
    return Counter(other, "/n", history_max=3)


def test_counter_starts_at_zero_and_add_returns_the_new_value(run, counter):
    assert run(counter.value()) == 0
    assert [run(counter.add()), run(counter.add(-5)), run(counter.value())] == [
        1,
        -4,
        -4,
    ]


def test_counter_key_stores_only_the_most_recent_operation_ids(run, counter, store):
    for name in "abcd":
        run(counter.add(10, operation=name))
    assert store.get("/n").text == "40 4 b c d"


def test_counter_starts_from_a_plain_number_in_the_key(run, counter, store):
    store.put("/n", "41")
    assert run(counter.add()) == 42


def test_concurrent_additions_each_return_their_own_value(run, counter):
    assert sorted(run(gatherResults([counter.add() for _ in range(5)]))) == [
        1,
        2,
        3,
        4,
        5,
    ]


def test_add_with_an_already_recorded_operation_id_changes_nothing(run, counter, rival):
    run(rival.add(5, operation="order"))
    run(rival.add())
    assert run(counter.add(5, operation="order")) == 6


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(2))
def test_fault_at_any_step_counts_the_addition_once(run, counter, wire, fault, step):
    wire.plan(fault, skip=step)
    assert run(counter.add()) == 1
    wire.deliver_late_requests()
    assert run(counter.value()) == 1


def add_with_others_in_between(member, counter, rival, wire, fault, count):
    wire.plan(fault, "pause", skip=1)
    adding = counter.add(100)
    member.advance(0.3)
    for _ in range(count):
        member.result_of(rival.add())
    wire.resume()
    return member.result_of(adding)


@pytest.mark.parametrize(
    ("fault", "count", "value"),
    [("lose response", 2, 100), ("lose request", 3, 103), ("refuse", 9, 109)],
)
def test_outcome_of_an_addition_is_found_despite_later_additions(
    member, run, counter, rival, wire, fault, count, value
):
    assert (
        add_with_others_in_between(member, counter, rival, wire, fault, count) == value
    )
    assert run(counter.value()) == 100 + count


@pytest.mark.parametrize("fault", ["lose response", "lose request"])
def test_add_is_ambiguous_if_later_additions_have_overwritten_the_history(
    member, counter, rival, wire, fault
):
    with pytest.raises(AmbiguousWrite):
        add_with_others_in_between(member, counter, rival, wire, fault, 4)


@pytest.mark.parametrize("then", ["refuse", "deny", "lose request"])
def test_add_raises_outcome_unknown_if_its_response_is_lost_and_resending_fails(
    run, counter, wire, then
):
    wire.plan(None, "lose response")
    wire.outage = then
    with pytest.raises(OutcomeUnknown):
        run(counter.add(), 2)


@pytest.mark.parametrize(
    ("fault", "error"),
    [("refuse", NoResponse), ("deny", PermissionDenied), ("garble", BadResponse)],
)
@pytest.mark.parametrize("step", range(2))
def test_add_that_is_not_applied_raises_the_reason(
    run, counter, wire, fault, error, step
):
    wire.plan(*[None] * step)
    wire.outage = fault
    with pytest.raises(error):
        run(counter.add(), 2)


def test_reading_the_counter_is_retried_after_failures(run, counter, wire):
    wire.plan("refuse", "lose response")
    assert run(counter.value()) == 0


@pytest.mark.parametrize("value", ["", "many", "1 x"])
def test_non_numeric_value_raises_and_is_not_overwritten(run, counter, store, value):
    store.put("/n", value)
    for call in counter.value, counter.add:
        with pytest.raises(NotANumber):
            run(call())
    assert store.get("/n").text == value


@pytest.mark.parametrize("name", ["", "a b", " "])
def test_empty_or_whitespace_operation_id_is_rejected(counter, name):
    with pytest.raises(ValueError, match="operation name"):
        counter.add(operation=name)


def test_number_of_remembered_operation_ids_must_be_at_least_one(client):
    with pytest.raises(ValueError, match="history_max"):
        Counter(client, "/n", history_max=0)
