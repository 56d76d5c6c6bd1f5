"""Tests for key comparison and write batching in ``kvctl move``."""

import pytest

from kvd.cli.kvctl.commands.move.comparison import (
    NAMES_MAX,
    SUBTREES_MAX,
    ComparisonReport,
    WriteBatch,
)
from kvd.cli.kvctl.transfer.records import Record, Revisions


@pytest.mark.parametrize(
    ("source", "target", "same"),
    [
        (Record(b"a", b"1"), Record(b"a", b"1"), True),
        (Record(b"a", b"1"), Record(b"a", b"2"), False),
        (Record(b"a", b"1", lease=1), Record(b"a", b"1", lease=2), False),
        (Record(b"a", b"1", ttl=9), Record(b"a", b"1"), False),
        (Record(b"a", b"1", ttl=9), Record(b"a", b"1", ttl=7), True),
        (Record(b"a", b"1", ttl=9), Record(b"a", b"1", ttl=6), False),
    ],
)
def test_comparison_tolerates_only_small_ttl_differences(source, target, same):
    comparison = ComparisonReport(1)
    assert (comparison.add(source, target) is None) == same
    assert comparison.different.count == (not same)


def test_key_about_to_expire_is_not_a_difference_if_only_one_cluster_has_it():
    comparison = ComparisonReport(1)
    assert comparison.add(Record(b"a", b"1", ttl=2), None) is None
    assert comparison.add(None, Record(b"a", b"1", ttl=2)) is None
    assert comparison.add(Record(b"b", b"1", ttl=3), None) == Record(b"b", b"1", ttl=3)
    assert comparison.add(None, Record(b"c", b"1", ttl=3)) == Record(b"c", None)
    assert [*comparison.different.lines] == [
        "b: only in the source",
        "c: only in the target",
    ]


def test_key_with_a_lease_is_a_difference_only_if_the_target_lacks_it():
    comparison, leased = ComparisonReport(1), Record(b"a", b"1", lease=7)
    assert comparison.add(None, leased) == Record(b"a", None)
    assert not comparison.different.count
    assert comparison.add(leased, None) == leased
    assert [*comparison.different.lines] == ["a: only in the source"]


@pytest.mark.parametrize("exact", [False, True])
def test_other_revisions_are_a_difference_only_in_an_exact_comparison(exact):
    source = Record(b"a", b"1", revisions=Revisions(2, 5, 3))
    comparison = ComparisonReport(1, exact=exact)
    assert comparison.add(source, source) is None
    repair = comparison.add(source, Record(b"a", b"1", revisions=Revisions(2, 5, 1)))
    assert (repair, comparison.different.count) == ((source, 1) if exact else (None, 0))


def test_comparison_report_lists_a_limited_number_of_keys_and_subtrees():
    comparison = ComparisonReport(1)
    for number in range(1000):
        record = Record(b"/%04d/a" % number, b"")
        comparison.add(record, None)
        comparison.add(record, record)
    assert comparison.different.count == 1000
    assert len(comparison.different.lines) == NAMES_MAX
    assert len(comparison.subtrees) == SUBTREES_MAX + 1
    assert sum(subtree.count for subtree in comparison.subtrees.values()) == 1000


def test_write_batch_keeps_the_newest_change_per_key_and_fits_the_request_limits():
    batch = WriteBatch()
    for number in range(500):
        changes = (Record(b"a", b"%d" % number), Record(b"b", None))
        assert batch.has_capacity(changes)
        batch.add(changes)
    assert batch.drain() == [(Record(b"a", b"499"), Record(b"b", None))]
    batch.add(tuple(Record(b"%d" % number, b"") for number in range(127)))
    assert batch.has_capacity((Record(b"a", b""),))
    assert not batch.has_capacity((Record(b"a", b""), Record(b"b", b"")))
    assert not batch.has_capacity((Record(b"a", b"x" * (1 << 20)),))
    assert [len(item) for item in batch.drain()] == [127]
    batch.add(tuple(Record(b"%d" % number, None) for number in range(300)))
    assert [len(item) for item in batch.drain()] == [128, 128, 44]
    assert batch.drain() == []


def test_write_batch_limits_the_total_size_of_its_changes():
    batch, value = WriteBatch(), bytes(400_000)
    for key in (b"a", b"b"):
        assert batch.has_capacity((Record(key, value),))
        batch.add((Record(key, value),))
    assert not batch.has_capacity((Record(b"c", value),))
