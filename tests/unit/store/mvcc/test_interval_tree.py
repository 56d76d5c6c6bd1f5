"""The interval tree, compared with a linear search."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.store.mvcc import interval_tree
from kvd.store.mvcc.interval_tree import IntervalTree
from kvd.store.mvcc.intervals import contains
from tests.support.sizes import random_runs

keys = st.text("abc", max_size=3).map(str.encode)
intervals = st.tuples(keys, st.one_of(st.none(), keys))


@settings(max_examples=random_runs(300))
@given(st.lists(intervals, max_size=60), st.lists(keys, max_size=9))
def test_tree_finds_exactly_the_intervals_that_contain_a_key(given_, queries):
    subject, model = IntervalTree(), set()
    for within in given_:
        if within in model:
            subject.remove(within)
            model.remove(within)
        else:
            subject.add(within)
            model.add(within)
        for key in queries:
            found = subject.intervals_containing(key)
            assert len(found) == len(set(found))
            assert set(found) == {item for item in model if contains(item, key)}


def test_lookups_stay_correct_while_many_intervals_are_removed():
    subject = IntervalTree()
    left = [(b"%03d" % number, b"%03d" % (number + 3)) for number in range(300)]
    for within in left[::2] + left[1::2]:
        subject.add(within)
    while left:
        subject.remove(left.pop(len(left) // 2))
        for key in (b"100", b"150", b"200"):
            found = [item for item in left if contains(item, key)]
            assert sorted(subject.intervals_containing(key)) == found


@pytest.mark.source_only("patches compiled code")
def test_lookup_skips_subtrees_that_cannot_match(monkeypatch):
    subject = IntervalTree()
    for number in range(5000):
        subject.add((b"a%05d" % number, b"b%05d" % number))
    lookups = []
    find = interval_tree._collect_intervals_containing

    def count(*arguments):
        lookups.append(1)
        find(*arguments)

    monkeypatch.setattr(interval_tree, "_collect_intervals_containing", count)
    assert (
        subject.intervals_containing(b"0") == subject.intervals_containing(b"c") == []
    )
    assert len(subject.intervals_containing(b"a00003")) == 4
    assert len(lookups) < 200


def test_removing_an_absent_interval_does_nothing():
    subject = IntervalTree()
    subject.add((b"a", b"b"))
    subject.remove((b"a", b"c"))
    assert subject.intervals_containing(b"a") == [(b"a", b"b")]
