"""
Tests the linearizability checker on handwritten histories and against brute force.
"""

import itertools
import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.simulator import linearizability
from tests.simulator.linearizability import (
    COMPARE_FAILED,
    EXISTS,
    NOT_FOUND,
    KeyState,
    Operation,
    Outcome,
    check_indexes,
    check_late_writes,
    keys_not_linearizable,
    linearizable,
    step_key,
)
from tests.support.sizes import random_runs


def op(name, start, end, outcome, *, value="", key="/k", compare=None, index=0):
    return Operation(0, name, key, value, compare, index, start, end, outcome)


def wrote(index, prev=None):
    if prev is None:
        return Outcome(0, index, index, "v")
    return Outcome(0, index, index, "v", *prev)


def saw(value, modified, etcd_index=None):
    return Outcome(0, etcd_index or modified, modified, value)


def failed_with(code, etcd_index=1):
    return Outcome(code, etcd_index)


def is_linearizable(history):
    return keys_not_linearizable(history) == []


def test_sequential_history_is_linearizable():
    assert is_linearizable(
        [
            op("get", 0, 1, failed_with(NOT_FOUND)),
            op("set", 2, 3, wrote(5), value="a"),
            op("get", 4, 5, saw("a", 5)),
            op("delete", 6, 7, wrote(6, (5, "a"))),
            op("get", 8, 9, failed_with(NOT_FOUND)),
        ]
    )


def test_a_read_after_a_write_must_see_it():
    assert not is_linearizable(
        [
            op("set", 0, 1, wrote(5), value="a"),
            op("set", 2, 3, wrote(6, (5, "a")), value="b"),
            op("get", 4, 5, saw("a", 5)),
        ]
    )


def test_read_concurrent_with_a_write_may_see_either_value():
    write = [
        op("set", 0, 1, wrote(5), value="a"),
        op("set", 2, 6, wrote(6, (5, "a")), value="b"),
    ]
    assert is_linearizable([*write, op("get", 3, 4, saw("a", 5))])
    assert is_linearizable([*write, op("get", 3, 4, saw("b", 6))])


def test_read_that_returns_an_older_value_than_an_earlier_read_is_detected():
    assert not is_linearizable(
        [
            op("set", 0, 1, wrote(5), value="a"),
            op("set", 2, 9, wrote(6, (5, "a")), value="b"),
            op("get", 3, 4, saw("b", 6)),
            op("get", 5, 6, saw("a", 5)),
        ]
    )


def test_write_with_unknown_outcome_may_apply_late_or_never():
    unknown = op("set", 0, math.inf, None, value="a")
    assert is_linearizable([unknown, op("get", 1, 2, failed_with(NOT_FOUND))])
    assert is_linearizable(
        [
            unknown,
            op("get", 1, 2, failed_with(NOT_FOUND)),
            op("get", 3, 4, saw("a", 7)),
        ]
    )
    assert not is_linearizable(
        [
            unknown,
            op("get", 1, 2, saw("a", 7)),
            op("get", 3, 4, failed_with(NOT_FOUND)),
        ]
    )


def test_write_with_unknown_outcome_applies_at_most_once():
    assert not is_linearizable(
        [
            op("set", 0, math.inf, None, value="a"),
            op("get", 1, 2, saw("a", 4)),
            op("set", 3, 4, wrote(6, (4, "a")), value="b"),
            op("get", 5, 6, saw("a", 4)),
        ]
    )


def test_only_one_of_two_concurrent_creates_succeeds():
    assert is_linearizable(
        [
            op("create", 0, 5, wrote(3), value="a"),
            op("create", 1, 4, failed_with(EXISTS), value="b"),
        ]
    )
    assert not is_linearizable(
        [
            op("create", 0, 5, wrote(3), value="a"),
            op("create", 1, 4, wrote(4), value="b"),
        ]
    )


def test_compare_and_swap_takes_effect_once():
    first = op("set", 0, 1, wrote(3), value="a")
    swap = op("cas", 2, 5, wrote(4, (3, "a")), value="b", compare="a")
    assert is_linearizable([first, swap])
    again = op("cas", 2, 5, wrote(5, (3, "a")), value="c", compare="a")
    assert not is_linearizable([first, swap, again])
    late = op("cas", 2, 5, failed_with(COMPARE_FAILED), value="c", compare="a")
    assert is_linearizable([first, swap, late])
    assert not is_linearizable([first, late])


def test_compare_and_delete_checks_the_modified_index():
    first = op("set", 0, 1, wrote(3), value="a")
    assert is_linearizable([first, op("cad", 2, 3, wrote(4, (3, "a")), index=3)])
    assert not is_linearizable([first, op("cad", 2, 3, wrote(4, (3, "a")), index=2)])
    assert is_linearizable(
        [first, op("cad", 2, 3, failed_with(COMPARE_FAILED), index=2)]
    )
    assert not is_linearizable(
        [first, op("cad", 2, 3, failed_with(NOT_FOUND), index=3)]
    )


def test_successful_update_of_a_missing_key_is_not_linearizable():
    assert not is_linearizable([op("update", 0, 1, wrote(3), value="a")])
    assert is_linearizable([op("update", 0, 1, failed_with(NOT_FOUND), value="a")])


def test_write_that_reports_the_wrong_previous_value_is_not_linearizable():
    assert not is_linearizable(
        [
            op("set", 0, 1, wrote(3), value="a"),
            op("set", 2, 3, wrote(4, (2, "z")), value="b"),
        ]
    )
    assert not is_linearizable([op("set", 2, 3, wrote(4, (2, "z")), value="b")])


def test_each_key_is_checked_independently():
    good = op("set", 0, 1, wrote(3), value="a", key="/good")
    bad = op("get", 0, 1, saw("x", 3), key="/bad")
    assert keys_not_linearizable([good, bad]) == ["/bad"]


def test_checker_starts_from_the_given_initial_value_of_a_key():
    history = [op("get", 0, 1, saw("old", 3))]
    assert keys_not_linearizable(history) == ["/k"]
    assert keys_not_linearizable(history, {"/k": KeyState("old", 3)}) == []


def test_write_indexes_must_follow_the_real_time_order_of_the_writes():
    first = op("set", 0, 1, wrote(5), value="a")
    second = op("set", 2, 3, wrote(4), value="b", key="/other")
    assert "had been answered" in check_indexes([first, second])[0]
    assert check_indexes([first, second._replace(outcome=wrote(6))]) == []


def test_two_writes_with_the_same_index_are_detected():
    one = op("set", 0, 9, wrote(5), value="a")
    two = op("set", 1, 8, wrote(5), value="b", key="/other")
    assert "one index" in check_indexes([one, two])[0]


def test_index_check_detects_reads_that_are_stale_or_newer_than_the_store():
    write = op("set", 0, 10, wrote(5), value="a")
    stale = op("get", 1, 9, saw("old", 3, 6))
    assert "stale" in check_indexes([write, stale])[0]
    ahead = op("get", 1, 9, saw("old", 7, 6))
    assert "future" in check_indexes([ahead])[0]


def _brute_force(history):
    """Check linearizability by brute force, trying every order and subset."""
    known = [one for one in history if one.outcome is not None]
    unknown = [one for one in history if one.outcome is None]
    for count in range(len(unknown) + 1):
        for some in itertools.combinations(unknown, count):
            for order in itertools.permutations([*known, *some]):
                if any(
                    later.returned < earlier.invoked
                    for i, earlier in enumerate(order)
                    for later in order[i + 1 :]
                ):
                    continue
                state = ""
                for one in order:
                    state = step_key(state, one)
                    if state is None:
                        break
                else:
                    return True
    return False


@st.composite
def _operations(draw):
    name = draw(st.sampled_from(["get", "set", "create", "cas", "delete"]))
    start = draw(st.integers(0, 6))
    known = draw(st.booleans())
    end = start + draw(st.integers(1, 5)) if known else math.inf
    value = draw(st.sampled_from("ab"))
    compare = draw(st.sampled_from("ab")) if name == "cas" else None
    outcome = None
    if known:
        outcome = draw(
            st.one_of(
                st.sampled_from(
                    [
                        failed_with(NOT_FOUND),
                        failed_with(EXISTS),
                        failed_with(COMPARE_FAILED),
                    ]
                ),
                st.builds(
                    Outcome,
                    st.just(0),
                    st.just(1),
                    st.integers(1, 3),
                    st.sampled_from("ab"),
                    st.integers(0, 3),
                    st.sampled_from(["a", "b", None]),
                ),
            )
        )
    return op(name, start, end, outcome, value=value, compare=compare)


@settings(max_examples=random_runs(60), deadline=None)
@given(st.lists(_operations(), max_size=5))
def test_linearizability_search_agrees_with_brute_force(history):
    assert linearizable(history, "", step_key) == _brute_force(history)


def test_linearizability_search_raises_when_it_explores_too_many_states(monkeypatch):
    monkeypatch.setattr(linearizability, "STATES_MAX", 5)
    unknown = [op("set", i, math.inf, None, value=str(i)) for i in range(9)]
    with pytest.raises(linearizability.TooManyOrders):
        is_linearizable([*unknown, op("get", 100, 101, saw("never", 5))])


@pytest.mark.parametrize(("seen", "verdict"), [("29", True), ("never", False)])
def test_overwritten_writes_with_unknown_outcome_are_not_combined(seen, verdict):
    unknown = [op("set", i, math.inf, None, value=str(i)) for i in range(30)]
    assert is_linearizable([*unknown, op("get", 100, 101, saw(seen, 5))]) is verdict


@pytest.mark.parametrize("count", [12])
def test_many_writes_with_unknown_outcome_do_not_exhaust_the_search_state_limit(count):
    unknown = [op("set", i, math.inf, None, value=str(i)) for i in range(count)]
    reads = [op("get", 100 + i, 101 + i, failed_with(NOT_FOUND)) for i in range(40)]
    assert is_linearizable([*unknown, *reads])


@pytest.mark.parametrize(("requested", "late"), [(5.0, 0), (5.9, 0), (6.1, 1)])
def test_checker_reports_a_write_that_takes_effect_long_after_it_timed_out(
    requested, late
):
    """The client timed out at 3 s, and the request may stay in flight for 3 s."""
    history = [op("set", requested, requested + 1, wrote(7))]
    found = check_late_writes(
        history, [(7, "new"), (8, "old")], {"old": 3.0}, seconds=3.0
    )
    assert len(found) == late
    assert all("old took effect" in sentence for sentence in found)


def test_checker_accepts_a_timed_out_write_that_is_ordered_before_later_writes():
    """The entry lingered in a log and was committed later in its original position."""
    history = [op("set", 99, 100, wrote(8))]
    effects = [(7, "old"), (8, "new")]
    assert check_late_writes(history, effects, {"old": 3.0}, seconds=3.0) == []
