"""Event histories of non-default sizes, and how snapshots preserve them."""

import tracemalloc
from itertools import product

import pytest

from kvd.errors import RequestError
from kvd.store.state_machine import run_to_completion
from kvd.store.v2 import watchers
from kvd.store.v2.history import BYTES_MAX
from kvd.store.v2.machine import V2
from tests.support.sizes import sized

EVENTS = 5000
MIB = 1 << 20


def of_size(size):
    return lambda: V2(history_max=size)


@pytest.fixture
def written(make_subject):
    subject = make_subject(of_size(EVENTS))
    for number in range(EVENTS):
        subject.set(f"/k/{number % 7}", str(number))
    return subject


def values_from(subject, index, count=1):
    """Return the values that successive one-shot watches from ``index`` receive."""
    notified = []
    for since in range(index, index + count):
        (event,) = subject.watch("/", recursive=True, since=since)
        assert event.node.modified_index == since
        notified.append(event.node.value)
    return notified


def restored(written, size, make_subject, before=0):
    other = make_subject(of_size(size))
    for number in range(before):
        other.set("/mine", str(number))
    section = written.v2.snapshot()
    run_to_completion(
        other.v2.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    other.v2.publish()
    return other


@pytest.mark.parametrize(
    ("size", "before"), [*product([EVENTS, 2 * EVENTS], [0, 50])][:: sized(1, small=3)]
)
def test_restored_member_can_replay_every_event_of_the_snapshot(
    written, make_subject, size, before
):
    other = restored(written, size, make_subject, before)
    assert values_from(other, 1, EVENTS) == [str(number) for number in range(EVENTS)]


def test_member_with_a_larger_history_limit_keeps_all_events_from_a_snapshot(
    written, make_subject
):
    other = restored(written, EVENTS + 10, make_subject)
    for number in range(10):
        other.set("/more", str(number))
    assert values_from(other, 1) == ["0"]
    other.set("/more", "10")
    with pytest.raises(RequestError, match=r"401: .* cleared \[2/1\]"):
        values_from(other, 1)
    assert values_from(other, 2) == ["1"]
    assert values_from(other, EVENTS + 11) == ["10"]


def test_member_with_a_smaller_history_limit_keeps_a_snapshots_newest_events(
    written, make_subject
):
    other = restored(written, 3000, make_subject)
    with pytest.raises(RequestError, match=r"401: .* cleared \[2001/2000\]"):
        values_from(other, 2000)
    assert values_from(other, 2001, 3000) == [str(n) for n in range(2000, EVENTS)]
    # A larger history cannot recover the evicted events, and still reports error 401.
    again = restored(other, EVENTS, make_subject)
    with pytest.raises(RequestError, match=r"401: .* cleared \[2001/2000\]"):
        values_from(again, 2000)
    assert values_from(again, 2001) == ["2000"]


@pytest.mark.source_only("patches compiled code")
def test_watcher_closed_by_a_backlog_during_a_restore_can_resume_from_history(
    written, make_subject, monkeypatch
):
    monkeypatch.setattr(watchers, "PENDING_MAX", 1000)
    other = make_subject(of_size(EVENTS))
    notified = other.watch("/", recursive=True, stream=True, since=1)
    section = written.v2.snapshot()
    run_to_completion(
        other.v2.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    while other.v2.is_publishing:
        other.v2.publish()
    assert notified[-1] is None  # The stream closes, and the client watches again.
    last = notified[-2].node.modified_index
    assert [event.node.value for event in notified[:-1]] == [
        str(n) for n in range(last)
    ]
    assert values_from(other, last + 1) == [str(last)]


# -- large events ----------------------------------------------------------------------


def large(number, size=MIB):
    return str(number).ljust(size, ".")


def overwritten(make_subject, times, make=V2, size=MIB):
    subject = make_subject(make)
    for number in range(1, times + 1):
        subject.set("/k", large(number, size))
    return subject


def test_large_events_evict_older_events_from_the_history(make_subject):
    subject = overwritten(make_subject, 40)
    first = subject.v2.oldest_watchable_index
    # Each event's size includes both the new and the previous value.
    assert 40 - BYTES_MAX // (2 * MIB) < first <= 42 - BYTES_MAX // (2 * MIB)
    with pytest.raises(RequestError, match=rf"401: .* cleared \[{first}/{first - 1}\]"):
        subject.watch("/k", since=first - 1)
    (event,) = subject.watch("/k", since=first)
    assert (event.node.value, event.prev.value) == (large(first), large(first - 1))
    for number in range(900):
        subject.set("/small", str(number))
    assert subject.v2.oldest_watchable_index == first
    for number in range(200):
        subject.set("/small", str(number))
    assert subject.v2.oldest_watchable_index == 141


def test_values_of_deleted_and_expired_keys_count_toward_the_history_size_limit(
    make_subject,
):
    subject = make_subject()
    for number in range(40):
        subject.set(f"/{number}", large(number), expiration_ns=subject.now + 1)
    for number in range(20):
        subject.delete(f"/{number}")
    subject.sync(subject.now + 1)
    kept = subject.v2.index + 1 - subject.v2.oldest_watchable_index
    assert BYTES_MAX // MIB - 2 < kept <= BYTES_MAX // MIB


def test_history_size_limit_counts_four_bytes_per_character_of_a_key(make_subject):
    subject = make_subject()
    for number in range(BYTES_MAX // MIB + 8):
        subject.set("/\N{GRINNING FACE}" + large(number, MIB // 4))
    assert len(subject.v2._store.history) == BYTES_MAX // MIB - 1


def test_newest_event_is_kept_regardless_of_its_size(make_subject):
    subject = overwritten(make_subject, 2, size=BYTES_MAX * 3 // 4)
    (event,) = subject.watch("/k", since=2)
    assert event.node.value == large(2, BYTES_MAX * 3 // 4)
    assert subject.v2.oldest_watchable_index == 2


def files(v2):
    """Return the identities and the count of the files in the history and at /k."""
    history = v2._store.history.all()
    found = [file for event in history for file in (event.node, event.prev) if file]
    found.append(v2._store.find("/k"))
    return {id(file) for file in found}, len(found)


def test_values_are_not_duplicated_in_memory_between_history_and_key_tree(
    make_subject,
):
    subject = overwritten(make_subject, 10)
    for item in (subject, subject.restarted()):
        distinct, all_of_them = files(item.v2)
        assert (len(distinct), all_of_them) == (10, 20)


def is_equal(*subjects):
    """Compare two stores that have only /k. ``state_of`` is slow for large values."""
    first, second = (
        (
            store.index,
            store.stats.replicated_counters(),
            store.history.all(),
            store.find("/k"),
            len(store.root),
        )
        for store in (subject.v2._store for subject in subjects)
    )
    return first == second


def test_oversized_history_in_a_snapshot_is_truncated_while_loading(make_subject):
    writes = sized(100, small=50)
    # A very long history allows 1 KiB per event, which is effectively no limit here.
    before = overwritten(make_subject, writes, of_size(300_000))
    assert before.v2.oldest_watchable_index == 1
    after = make_subject()
    section = before.v2.snapshot()
    tracemalloc.start()
    try:
        run_to_completion(
            after.v2.prepare_restore(version=section.version, chunks=section.chunks)
        )()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < BYTES_MAX + 8 * MIB, "peak memory exceeded the history limit"
    always = overwritten(make_subject, writes)
    assert is_equal(after, always)
    for item in (after, always):
        item.set("/k", large(writes + 1))
    assert is_equal(after, always)
