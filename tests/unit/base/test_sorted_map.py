"""Tests that compare ``SortedMap`` with a plain dict that is sorted on every query."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.base import sorted_map
from kvd.base.sorted_map import BulkSorter, SortedMap
from kvd.store.state_machine import run_to_completion

pytestmark = pytest.mark.source_only("patches compiled code")

REMOVALS = [
    *([("remove", first, last)] for first in (0, 4, 9, 30) for last in (2, 5, 9, None)),
    [("remove", 30, None), ("pop", 9), ("pop", 8), ("pop", 7)],
    [("without", {0, 1, 2, 5})],
]

numbers = st.integers(0, 30)
ends = st.one_of(st.none(), numbers)


@pytest.fixture(autouse=True, scope="module")
def _short_runs():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_map, "_RUN_MAX", 3)
        patch.setattr(sorted_map, "_BUCKET_MAX", 7)
        yield


def between(model, least, end):
    return [key for key in sorted(model) if least <= key and (end is None or key < end)]


@settings(max_examples=300)
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("put"), numbers, numbers),
            st.tuples(st.just("put"), numbers, numbers),
            st.tuples(st.just("pop"), numbers),
            st.tuples(st.just("remove"), numbers, ends),
            st.tuples(st.just("without"), st.sets(numbers)),
        ),
        max_size=60,
    ),
    numbers,
    ends,
    st.integers(1, 9),
)
@pytest.mark.slow
def test_sorted_map_matches_a_sorted_dict_model(changes, least, end, most):
    compare(changes, least, end, most)


@pytest.mark.parametrize("changes", REMOVALS)
def test_removing_a_key_range_works_within_and_across_internal_sublists(changes):
    compare([("put", key, key) for key in range(10)] + changes, 0, None, 9)


def compare(changes, least, end, most):
    subject, model = SortedMap(), {}
    for change in changes:
        match change:
            case "put", key, value:
                subject.put(key, value)
                model[key] = value
            case "pop", key:
                assert subject.pop(key) == model.pop(key, None)
            case "remove", first, last:
                subject.remove_between(first, last)
                for key in between(model, first, last):
                    del model[key]
            case "without", keys:
                gone = sorted(keys & model.keys())
                subject = run_to_completion(subject.copy_without(gone))
                for key in gone:
                    del model[key]
        found = between(model, least, end)
        assert subject.count(least, end) == len(found)
        assert len(subject) == len(model)
        keys, values = subject.range_items(least, end, most)
        assert keys == found[:most]
        assert values == [model[key] for key in keys]
        assert subject.first() == min(model, default=None)
        assert list(subject.iter_from(least)) == between(model, least, None)
        assert [key for run in subject.runs() for key in run] == sorted(model)
        assert all(1 <= len(run) <= 3 for run in subject.runs())
    assert [subject.get(key) for key in range(32)] == [
        model.get(key) for key in range(32)
    ]


@pytest.mark.parametrize("gone", [range(0), range(1), range(4), range(9), range(4, 9)])
def test_put_updates_the_right_key_if_deletions_moved_it_since_the_last_get(gone):
    keys = SortedMap()
    for key in range(9):
        keys.put(key, "old")
    assert keys.get(7) == "old"
    for key in gone:
        keys.pop(key)
    keys.put(7, "new")
    wanted = {key: "old" for key in range(9) if key not in gone} | {7: "new"}
    assert list(zip(*keys.range_items(0, None, 99), strict=True)) == sorted(
        wanted.items()
    )


def test_map_can_be_cleared_incrementally_one_internal_sublist_per_call():
    keys = SortedMap()
    for key in range(7):
        keys.put(key, None)
    steps = [(keys.free_run(), len(keys)) for _ in range(4)]
    assert steps == [(True, 6), (True, 3), (False, 0), (False, 0)]


@pytest.mark.parametrize("seed", range(20))
def test_bulk_sorter_drains_the_remaining_keys_in_order(seed):
    random, sorter, model = Random(seed), BulkSorter(), {}
    for value in range(random.randrange(300)):
        key = random.randrange(100)
        if random.random() < 1 / 3:
            assert sorter.pop(key) == model.pop(key, None)
        else:
            sorter.put(key, value)
            model[key] = value
    runs = [list(zip(*run, strict=True)) for run in sorter.drain()]
    assert [item for run in runs for item in run] == sorted(model.items())
    assert all(1 <= len(run) < 3 for run in runs), "no run is full"
