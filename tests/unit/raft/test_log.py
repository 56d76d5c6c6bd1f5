"""The in-memory Raft log, compared with a plain list."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import InvariantViolated
from kvd.raft.log import (
    ENTRY_OVERHEAD_BYTES,
    RECENT_ENTRIES,
    UNKNOWN_TERM,
    Log,
    make_entries,
)
from kvd.raft.messages import ConfigChangeKind, Entry, EntryKind
from tests.support.raft_log import entries_of
from tests.support.sizes import random_runs

from .network import change_entry, log_of, normal_entry


def filled(terms, offset=0):
    log = Log(offset, 1 if offset else 0)
    log.append([normal_entry(i, t) for i, t in enumerate(terms, offset + 1)])
    return log


def test_make_entries_assigns_consecutive_indexes():
    made = make_entries(5, 2, EntryKind.NORMAL, [b"a", b"b"])
    assert made == [
        Entry(5, 2, EntryKind.NORMAL, b"a"),
        Entry(6, 2, EntryKind.NORMAL, b"b"),
    ]
    assert all(type(entry) is Entry for entry in made)


def test_term_is_known_from_the_last_compacted_index_through_the_last_entry():
    log = filled([2, 2, 3], offset=4)
    assert [log.term(i) for i in range(3, 9)] == [
        UNKNOWN_TERM,
        1,
        2,
        2,
        3,
        UNKNOWN_TERM,
    ]


def test_old_and_recent_entries_are_returned_alike():
    count = 2 * RECENT_ENTRIES + 10
    kinds = (EntryKind.NORMAL, EntryKind.NOOP)
    entries = [Entry(i, 1 + i // 100, kinds[i % 2], b"%d" % i) for i in range(1, count)]
    log = Log(0, 0)
    for entry in entries:
        log.append([entry])

    def check_slices():
        for first in range(log.offset + 1, log.last - 1):
            assert log.slice(first, first + 2) == tuple(entries[first - 1 : first + 2])
        assert entries_of(log) == entries[log.offset : log.last]

    check_slices()
    log.stable = log.last
    for index in (5, count - 20):
        log.compact(index)
        check_slices()
    log.truncate(count - 10)
    entries[log.last :] = make_entries(log.last + 1, 99, kinds[0], [b"new"] * 4)
    log.append(entries[log.last :])
    check_slices()


@pytest.mark.parametrize("removed", [1, RECENT_ENTRIES, RECENT_ENTRIES + 20])
def test_truncation_of_a_long_log_leaves_no_replaced_entry_behind(removed):
    log = filled([1] * (2 * RECENT_ENTRIES + 10))
    first = log.last + 1 - removed

    log.truncate(first)
    log.append([normal_entry(first, 2)])

    expected = [normal_entry(index, 1) for index in range(first - 3, first)]
    assert log.slice(first - 3, first) == (*expected, normal_entry(first, 2))


def test_gaps_and_decreasing_terms_are_rejected():
    log = filled([1, 2])
    for wrong in (normal_entry(4, 2), normal_entry(2, 2), normal_entry(3, 1)):
        with pytest.raises(InvariantViolated):
            log.append([wrong])
    with pytest.raises(InvariantViolated):
        Log(0, 0).load_durable_entries([normal_entry(1, 1), normal_entry(3, 1)])
    with pytest.raises(InvariantViolated):
        log.slice(0, 2)
    log.stable = 1
    with pytest.raises(InvariantViolated, match="not yet persisted"):
        log.compact(2)


def test_truncating_the_log_lowers_the_index_of_the_last_durable_entry():
    log = filled([1, 1, 2, 2])
    log.submitted = log.stable = 4
    log.truncate(3)
    assert (log.last, log.submitted, log.stable) == (2, 2, 2)


def test_log_tracks_the_indexes_of_membership_changes():
    log = filled([1])
    log.append([change_entry(2, 1, ConfigChangeKind.REMOVE, 9), normal_entry(3, 1)])
    log.append([change_entry(4, 1, ConfigChangeKind.REMOVE, 9)])
    assert log.changes == [2, 4]
    assert log.has_config_change_between(1, 2)
    assert not log.has_config_change_between(2, 3)
    log.stable = 4
    log.compact(2)
    assert log.changes == [4]
    log.truncate(4)
    assert log.changes == []


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.integers(1, 4), min_size=1, max_size=12).map(sorted),
    st.integers(0, 3),
    st.integers(0, 14),
    st.integers(0, 5),
)
def test_find_conflict_by_term_agrees_with_a_linear_search(
    terms, compacted, index, term
):
    log = filled(terms)
    log.stable = log.last
    log.compact(min(compacted, log.last))
    log.wal_offset = log.offset // 2
    found = log.find_conflict_by_term(index, term)
    known = {0: 0, **dict(enumerate(terms, 1))}
    wanted = max(i for i, t in known.items() if i <= index and t <= term)
    if index < log.wal_offset:
        assert found == index
    elif wanted >= log.wal_offset:
        assert found == wanted
    else:
        assert found == max(log.wal_offset - 1, 0), "only a snapshot can help"


@settings(max_examples=random_runs(60), deadline=None)
@given(
    st.lists(st.binary(max_size=30), min_size=1, max_size=10),
    st.integers(0, 300),
    st.data(),
)
def test_log_finds_the_longest_run_of_entries_from_an_index_within_a_byte_limit(
    payloads, limit, data
):
    log = Log(0, 0)
    log.append(make_entries(1, 1, EntryKind.NORMAL, payloads))
    sizes = [len(d) + ENTRY_OVERHEAD_BYTES for d in payloads]
    compacted = data.draw(st.integers(0, len(payloads) - 1))
    log.stable = log.last
    log.compact(compacted)
    first = data.draw(st.integers(compacted + 1, len(payloads)))
    last = data.draw(st.integers(first, len(payloads)))
    fitting = log.last_index_within_bytes(first, last, limit)
    assert first <= fitting <= last
    size = sum(sizes[first - 1 : fitting])
    assert size == log.bytes_between(first - 1, fitting)
    assert size <= limit or fitting == first
    if fitting < last:
        assert size + sizes[fitting] > limit


@settings(max_examples=random_runs(100), deadline=None)
@given(
    st.lists(st.binary(max_size=30), min_size=1, max_size=10),
    st.integers(0, 300),
    st.data(),
)
def test_log_finds_the_longest_suffix_of_entries_within_a_byte_limit(
    payloads, limit, data
):
    log = Log(0, 0)
    log.append(make_entries(1, 1, EntryKind.NORMAL, payloads))
    log.stable = log.last
    log.compact(data.draw(st.integers(0, len(payloads) - 1)))
    last = data.draw(st.integers(log.offset, len(payloads)))
    start = log.compaction_index_keeping_bytes(last, limit)
    assert log.offset <= start <= last
    assert log.bytes_between(start, last) <= limit
    assert start == log.offset or log.bytes_between(start - 1, last) > limit


def test_entries_loaded_from_disk_count_as_durable():
    log = Log(0, 0)
    log.load_durable_entries(log_of([1, 1, 2]))
    assert (log.stable, log.submitted, log.last, log.last_term) == (3, 3, 3, 2)
    log = Log(7, 3)
    log.load_durable_entries([])
    assert (log.stable, log.last, log.last_term) == (7, 7, 3)
