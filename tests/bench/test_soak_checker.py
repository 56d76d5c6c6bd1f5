"""Tests that the soak checker detects violations and accepts legal histories."""

import pytest

from bench.soak_checker import (
    ABSENT,
    GuardedKey,
    Record,
    Violation,
    WatchChecker,
    check_range_result,
    record_of,
)
from kvd.store.protobuf import messages as pb

KEY = b"/k"


def put(
    revision: int, value: bytes, *, key: bytes = KEY, version: int = 1, before=None
):
    """An event; ``before`` is the previous one of its key."""
    kv = pb.KeyValue(key=key, mod_revision=revision, value=value, version=version)
    return pb.Event(kv=kv, prev_kv=before and before.kv)


def deletion(revision: int, before):
    kv = pb.KeyValue(key=KEY, mod_revision=revision)
    return pb.Event(type=pb.Event.DELETE, kv=kv, prev_kv=before.kv)


CREATED = put(5, b"a")
UPDATED = put(7, b"b", version=2, before=CREATED)
DELETED = deletion(8, UPDATED)
CREATED_AGAIN = put(9, b"c")
ALL = (CREATED, UPDATED, DELETED, CREATED_AGAIN)
ACKNOWLEDGED = {5: (KEY, b"a"), 7: (KEY, b"b"), 8: (KEY, b""), 9: (KEY, b"c")}


def checker_with_events(*events) -> WatchChecker:
    checker = WatchChecker("the watcher", 2)
    for event in events:
        checker.record_event(event)
    return checker


# -- keys ------------------------------------------------------------------------------


@pytest.fixture
def key():
    """A key with one acknowledged write."""
    key = GuardedKey(KEY)
    key.record_acknowledged(key.record_sent(b"a"), 5)
    return key


@pytest.mark.parametrize("found", [ABSENT, Record(5, b"a"), Record(8, b"c")])
def test_a_lost_write_is_detected(key, found):
    key.record_acknowledged(key.record_sent(b"b"), 7)
    key.record_read(Record(7, b"b"))
    with pytest.raises(Violation, match="revision 7 was"):
        key.record_read(found)


def test_unacknowledged_write_may_or_may_not_take_effect(key):
    key.record_sent(b"b")
    key.record_read(Record(5, b"a"))
    key.record_read(Record(7, b"b"))
    with pytest.raises(Violation):
        key.record_read(Record(5, b"a"))


def test_checker_detects_a_conditional_write_applied_after_its_key_changed(key):
    key.record_sent(b"b")
    key.record_acknowledged(key.record_sent(b"c"), 6)
    with pytest.raises(Violation):
        key.record_read(Record(7, b"b"))


def test_checker_allows_an_unacknowledged_create_to_apply_after_a_later_delete():
    key = GuardedKey(KEY)
    key.record_sent(b"late")
    key.record_acknowledged(key.record_sent(b"a"), 5)
    key.record_acknowledged(key.record_sent(b""), 6)
    key.record_compare_failed(key.record_sent(b"b"), Record(7, b"late"))
    assert key.known == Record(7, b"late")


def test_txn_compare_that_fails_although_it_should_succeed_is_detected(key):
    with pytest.raises(Violation, match="compare failed"):
        key.record_compare_failed(key.record_sent(b"b"), Record(5, b"a"))


# -- lists -----------------------------------------------------------------------------


def listing(**values: bytes):
    return [
        pb.KeyValue(key=name.encode(), mod_revision=5, value=value)
        for name, value in values.items()
    ]


@pytest.mark.parametrize(
    "listed",
    [listing(a=b"1"), listing(a=b"1", b=b"old"), listing(a=b"1", b=b"2") * 2],
    ids=["missing", "another value", "twice"],
)
def test_wrong_range_result_is_detected(listed):
    keys = {
        name: GuardedKey(name, Record(5, value))
        for name, value in ((b"a", b"1"), (b"b", b"2"))
    }
    before = {name: key.known for name, key in keys.items()}
    check_range_result(before, keys, listing(a=b"1", b=b"2"))
    with pytest.raises(Violation):
        check_range_result(before, keys, listed)


@pytest.mark.parametrize("responded", [False, True])
def test_key_changed_during_a_range_request_may_appear_with_its_old_or_new_value(
    key, responded
):
    before = {KEY: key.known}
    deletion = key.record_sent(b"")
    if responded:
        key.record_acknowledged(deletion, 6)
    check_range_result(before, {KEY: key}, [])
    check_range_result(before, {KEY: key}, [CREATED.kv])


# -- watchers --------------------------------------------------------------------------


def test_complete_ordered_event_stream_is_accepted():
    checker = checker_with_events(*ALL)
    checker.check_complete(ACKNOWLEDGED)
    assert checker.next_revision == 10
    checker.record_event(put(11, b"d", version=2, before=CREATED_AGAIN))


@pytest.mark.parametrize("again", [CREATED, UPDATED, DELETED])
def test_duplicate_event_is_detected(again):
    with pytest.raises(Violation, match="after it had received"):
        checker_with_events(*ALL[: ALL.index(again) + 1], again)


@pytest.mark.parametrize("missing", [UPDATED, DELETED])
def test_missed_watch_event_is_detected_when_the_next_event_for_that_key_arrives(
    missing,
):
    with pytest.raises(Violation, match="was"):
        checker_with_events(*(event for event in ALL if event != missing))


@pytest.mark.parametrize("missing", [0, 3])
def test_missed_watch_event_is_detected_by_comparing_with_acknowledged_writes(missing):
    checker = checker_with_events(*(event for event in ALL if event != ALL[missing]))
    with pytest.raises(Violation, match="but not the write of"):
        checker.check_complete(ACKNOWLEDGED)


def test_event_with_the_wrong_value_is_detected():
    with pytest.raises(Violation):
        checker_with_events(put(5, b"x")).check_complete({5: (KEY, b"a")})


def test_event_older_than_a_progress_notification_is_detected():
    checker = checker_with_events(CREATED)
    checker.record_progress(7)
    with pytest.raises(Violation, match="all revisions before 8"):
        checker.record_event(UPDATED)


def test_checker_allows_a_disconnected_watcher_to_miss_compacted_events():
    checker = checker_with_events(CREATED)
    checker.compacted(7)
    assert checker.next_revision == 8
    checker.record_event(DELETED)
    checker.record_event(CREATED_AGAIN)
    checker.check_complete(ACKNOWLEDGED)


def test_checker_allows_an_event_without_prev_kv_only_after_a_compaction():
    checker = checker_with_events(CREATED)
    late = put(7, b"b", version=2)
    with pytest.raises(Violation, match="absent before"):
        checker.record_event(late, compacted=6)
    checker.record_event(late, compacted=7)


def test_empty_range_result_is_recorded_as_an_absent_key():
    assert record_of([]) == ABSENT
    assert record_of([CREATED.kv]) == Record(5, b"a")
