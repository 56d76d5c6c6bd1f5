"""Tests that ``Counter`` applies each addition at most once, and says which it did."""

import pytest
from twisted.internet.defer import DeferredList, gatherResults

from kvd.client import BadResponse, NoResponse, OutcomeUnknown, RequestRejected
from kvd.client.recipes import AmbiguousWrite, Counter, NotANumber
from kvd.client.recipes import counter as counter_module
from kvd.client.v3 import PermissionDenied
from tests.unit.client.recipes.wire import FAULTS, cancel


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


# -- Additions that share a swap -------------------------------------------------------


def start_behind_another(member, counter, wire, additions, *faults):
    """
    Start additions that share the round after a first one, which adds 0.

    :param faults: apply to the shared swap and the requests after it.
    """
    wire.plan(*faults, skip=3)
    counter.add(0)
    calls = [counter.add(amount, operation=name) for amount, name in additions]
    member.advance(0.3)
    return calls


def outcomes(run, calls):
    """Return the value or the type of the error of each call."""
    results = run(DeferredList(calls, consumeErrors=True))
    return [result if is_ok else result.type for is_ok, result in results]


@pytest.fixture
def roomy(client):
    """A counter that applies up to four operation IDs in one swap."""
    return Counter(client, "/n", history_max=8, retry_seconds=1)


def test_waiting_additions_of_separate_objects_share_one_swap(run, client, wire, store):
    calls = [Counter(client, "/n").add(amount) for amount in (1, 10, -3, 0, 100)]
    assert outcomes(run, calls) == [1, 11, 8, 8, 108]
    assert len(wire.methods) == 4
    # Earlier releases require one step of the serial for each ID.
    number, serial, *history = store.get("/n").text.split()
    assert (number, serial, len(history)) == ("108", "2", 2)


def test_id_that_cannot_be_encoded_fails_only_its_own_addition(run, counter):
    calls = [counter.add(), counter.add()]
    with pytest.raises(UnicodeEncodeError):
        counter.add(operation="\ud800")
    assert outcomes(run, calls) == [1, 2]


def test_id_that_is_too_large_fails_only_its_own_addition(run, counter):
    calls = [counter.add(operation=it) for it in (None, None, "x" * 2_000_000, None)]
    first, second, rejected, last = outcomes(run, calls)
    assert ([first, second, last], rejected) == ([1, 2, 3], RequestRejected)


def test_other_keys_and_settings_do_not_share_a_swap(run, client, store):
    calls = [
        Counter(client, "/n").add(),
        Counter(client, "/m").add(),
        Counter(client, "/n", history_max=1).add(operation="last"),
    ]
    run(gatherResults(calls))
    assert store.get("/m").text.split()[0] == "1"
    assert store.get("/n").text == "2 2 last"


@pytest.mark.parametrize("fault", FAULTS)
def test_shared_swap_is_applied_once_despite_a_fault(member, run, roomy, wire, fault):
    additions = [(1, None), (10, "a"), (100, None), (10, "a"), (1000, "b")]
    calls = start_behind_another(member, roomy, wire, additions, fault)
    assert outcomes(run, calls) == [1, 11, 111, 111, 1111]
    wire.deliver_late_requests()
    assert run(roomy.value()) == 1111


def test_lost_swap_is_not_mistaken_for_a_rival_that_repeats_one_of_its_ids(
    member, run, roomy, other, wire
):
    additions = [(1, "a"), (10, "b")]
    calls = start_behind_another(member, roomy, wire, additions, "late", "pause")
    run(Counter(other, "/n").add(1, operation="a"))
    wire.resume()
    assert outcomes(run, calls) == [1, 11]
    wire.deliver_late_requests()
    assert run(roomy.value()) == 11


def test_lost_swap_is_not_mistaken_for_a_rival_that_repeats_it_later(
    member, run, counter, rival, wire
):
    wire.plan("lose request", "pause", skip=1)
    adding = counter.add(1, operation="a")
    member.advance(0.3)
    run(rival.add(10))
    run(rival.add(1, operation="a"))
    wire.resume()
    assert run(adding) == 11


@pytest.mark.parametrize("value", ["7", "text"])
def test_add_is_ambiguous_if_the_key_is_overwritten_after_a_lost_response(
    member, run, counter, store, wire, value
):
    run(counter.add())
    wire.plan("lose response", "pause", skip=1)
    adding = counter.add()
    member.advance(0.3)
    store.put("/n", value)
    wire.resume()
    with pytest.raises(AmbiguousWrite):
        run(adding)


def test_full_swap_leaves_enough_history_to_find_it_after_other_additions(
    member, run, roomy, other, wire
):
    additions = [(1, name) for name in "abcdefgh"]
    calls = start_behind_another(
        member, roomy, wire, additions, "lose response", "pause"
    )
    for _ in range(4):
        run(Counter(other, "/n", history_max=8).add(100))
    wire.resume()
    assert outcomes(run, calls) == [1, 2, 3, 4, 405, 406, 407, 408]


def test_ambiguous_swap_fails_only_the_additions_that_it_contained(
    member, run, counter, rival, wire
):
    additions = [(1, "a"), (10, "b")]
    calls = start_behind_another(member, counter, wire, additions, "late", "pause")
    for _ in range(4):
        run(rival.add(100))
    wire.resume()
    assert outcomes(run, calls) == [AmbiguousWrite, 410]


def test_repeated_id_is_recognized_behind_more_additions_than_the_history_holds(
    member, run, counter, wire
):
    run(counter.add(100, operation="order"))
    additions = [*((1, name) for name in "abcdef"), (100, "order")]
    run(gatherResults(start_behind_another(member, counter, wire, additions)))
    assert run(counter.value()) == 106


def test_repeated_id_does_not_postpone_the_additions_beside_it(
    member, run, counter, wire
):
    run(counter.add(100, operation="order"))
    wire.reset()
    calls = start_behind_another(member, counter, wire, [(100, "order"), (1, None)])
    assert (outcomes(run, calls), len(wire.methods)) == ([100, 101], 4)


def test_addition_that_is_canceled_while_it_waits_is_not_applied(run, counter):
    first, canceled, last = counter.add(1), counter.add(10), counter.add(100)
    cancel(canceled)
    assert outcomes(run, [first, last]) == [1, 101]


@pytest.mark.parametrize(("has_rival", "value"), [(False, 11), (True, 110)])
def test_addition_that_is_canceled_during_its_swap_is_applied_at_most_once(
    member, run, counter, rival, wire, has_rival, value
):
    additions = [(1, None), (10, None)]
    canceled, kept = start_behind_another(member, counter, wire, additions, "pause")
    cancel(canceled)
    if has_rival:
        run(rival.add(100))
    wire.resume()
    assert (run(kept), run(counter.value())) == (value, value)


def test_swap_whose_callers_have_all_left_does_not_hold_up_the_next(
    member, run, counter, wire
):
    (canceled,) = start_behind_another(member, counter, wire, [(1, None)], "pause")
    later = counter.add(10)
    cancel(canceled)
    assert run(later, 0.5) == 10


def test_loser_of_a_race_backs_off_and_takes_later_additions_along(
    member, run, counter, rival, wire, monkeypatch
):
    monkeypatch.setattr(counter_module._random, "uniform", max)
    wire.plan("pause", skip=1)
    first = counter.add(1)
    member.advance(0.06)
    run(rival.add(100))
    wire.resume()
    second = counter.add(10)
    member.advance(0.3)
    assert len(wire.methods) == 2
    assert (outcomes(run, [first, second]), len(wire.methods)) == ([101, 111], 4)


def test_race_that_is_lost_during_a_pause_delays_the_addition_only_briefly(
    member, run, counter, rival, wire, monkeypatch
):
    monkeypatch.setattr(counter_module._random, "uniform", max)
    wire.plan("pause", skip=1)
    adding = counter.add(1)
    member.advance(5)
    run(rival.add(100))
    wire.resume()
    assert run(adding, 1.5) == 101
