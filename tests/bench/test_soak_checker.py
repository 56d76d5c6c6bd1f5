"""Tests that the soak checker detects violations and accepts legal histories."""

from __future__ import annotations

import pytest
from soak_checker import (
    ABSENT,
    GuardedKey,
    HeardEvents,
    Record,
    Violation,
    judge_list,
    record_of,
)

from kvd.store.mvcc import messages as pb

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


def hear(*events) -> HeardEvents:
    heard = HeardEvents("the watcher", 2)
    for event in events:
        heard.hear(event)
    return heard


# -- keys ------------------------------------------------------------------------------


@pytest.fixture
def key():
    """A key with one acknowledged write."""
    key = GuardedKey(KEY)
    key.wrote(key.ask(b"a"), 5)
    return key


@pytest.mark.parametrize("found", [ABSENT, Record(5, b"a"), Record(8, b"c")])
def test_a_lost_write_is_detected(key, found):
    key.wrote(key.ask(b"b"), 7)
    key.found(Record(7, b"b"))
    with pytest.raises(Violation, match="revision 7 was"):
        key.found(found)


def test_unacknowledged_write_may_or_may_not_take_effect(key):
    key.ask(b"b")
    key.found(Record(5, b"a"))
    key.found(Record(7, b"b"))
    with pytest.raises(Violation):
        key.found(Record(5, b"a"))


def test_conditional_write_must_not_apply_after_its_key_changed(key):
    key.ask(b"b")
    key.wrote(key.ask(b"c"), 6)
    with pytest.raises(Violation):
        key.found(Record(7, b"b"))


def test_unacknowledged_create_may_apply_after_a_later_delete():
    key = GuardedKey(KEY)
    key.ask(b"late")
    key.wrote(key.ask(b"a"), 5)
    key.wrote(key.ask(b""), 6)
    key.held_off(key.ask(b"b"), Record(7, b"late"))
    assert key.known == Record(7, b"late")


def test_wrongly_failed_compare_is_detected(key):
    with pytest.raises(Violation, match="held off"):
        key.held_off(key.ask(b"b"), Record(5, b"a"))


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
    judge_list(before, keys, listing(a=b"1", b=b"2"))
    with pytest.raises(Violation):
        judge_list(before, keys, listed)


@pytest.mark.parametrize("answered", [False, True])
def test_key_changed_during_a_range_may_appear_in_either_state(key, answered):
    before = {KEY: key.known}
    deletion = key.ask(b"")
    if answered:
        key.wrote(deletion, 6)
    judge_list(before, {KEY: key}, [])
    judge_list(before, {KEY: key}, [CREATED.kv])


# -- watchers --------------------------------------------------------------------------


def test_complete_ordered_event_stream_is_accepted():
    heard = hear(*ALL)
    heard.settle(ACKNOWLEDGED)
    assert heard.next_revision == 10
    heard.hear(put(11, b"d", version=2, before=CREATED_AGAIN))


@pytest.mark.parametrize("again", [CREATED, UPDATED, DELETED])
def test_duplicate_event_is_detected(again):
    with pytest.raises(Violation, match="after it has heard"):
        hear(*ALL[: ALL.index(again) + 1], again)


@pytest.mark.parametrize("missing", [UPDATED, DELETED])
def test_a_gap_is_detected_by_the_next_event_of_the_key(missing):
    with pytest.raises(Violation, match="was"):
        hear(*(event for event in ALL if event != missing))


@pytest.mark.parametrize("missing", [0, 3])
def test_a_gap_is_detected_by_the_acknowledged_writes(missing):
    heard = hear(*(event for event in ALL if event != ALL[missing]))
    with pytest.raises(Violation, match="but not the write of"):
        heard.settle(ACKNOWLEDGED)


def test_event_with_the_wrong_value_is_detected():
    with pytest.raises(Violation):
        hear(put(5, b"x")).settle({5: (KEY, b"a")})


def test_event_older_than_a_progress_notification_is_detected():
    heard = hear(CREATED)
    heard.promised(7)
    with pytest.raises(Violation, match="everything before 8"):
        heard.hear(UPDATED)


def test_disconnected_watcher_may_miss_compacted_events():
    heard = hear(CREATED)
    heard.compacted(7)
    assert heard.next_revision == 8
    heard.hear(DELETED)
    heard.hear(CREATED_AGAIN)
    heard.settle(ACKNOWLEDGED)


def test_prev_kv_may_be_missing_after_a_compaction():
    heard = hear(CREATED)
    late = put(7, b"b", version=2)
    with pytest.raises(Violation, match="absent before"):
        heard.hear(late, compacted=6)
    heard.hear(late, compacted=7)


def test_empty_range_result_maps_to_absent():
    assert record_of([]) == ABSENT
    assert record_of([CREATED.kv]) == Record(5, b"a")
