"""The summary of deletions has a fixed size, hides nothing, and stays useful."""

import struct
from random import Random

import pytest

from kvd.store.mvcc import deletion_summary
from kvd.store.mvcc.deletion_summary import KEY_BYTES_MAX, SPANS_MAX, DeletionSummary
from kvd.store.mvcc.intervals import EVERYTHING, interval


def summary_of(keys):
    """Delete one key in each revision, from revision 2 on."""
    summary = DeletionSummary(unknown_until=0)
    for revision, key in enumerate(keys, 2):
        summary.add(key, revision)
    return DeletionSummary.decode(summary.encode())


@pytest.mark.parametrize("stem_bytes", [0, KEY_BYTES_MAX - 7])
def test_merged_and_truncated_spans_hide_no_deletion(stem_bytes):
    random = Random(stem_bytes)
    keys = [
        b"p" * stem_bytes + bytes(random.choices(b"\0ab\xff", k=random.randint(1, 12)))
        for _ in range(4 * SPANS_MAX)
    ]
    summary = summary_of(keys)
    for revision, key in enumerate(keys, 2):
        assert summary.may_have_deleted(interval(key, b""), revision)
    assert not summary.may_have_deleted(EVERYTHING, len(keys) + 2)


def test_summary_of_many_long_keys_has_a_bounded_size():
    summary = summary_of(b"%08d" % n + bytes(1000) for n in range(3 * SPANS_MAX))
    assert len(summary.encode()) < SPANS_MAX * (2 * KEY_BYTES_MAX + 10)


def test_range_includes_a_deletion_at_its_start_but_not_at_its_end():
    summary = summary_of([b"b"])
    assert summary.may_have_deleted((b"b", b"c"), 2)
    assert not summary.may_have_deleted((b"a", b"b"), 2)
    assert not summary.may_have_deleted((b"b\0", None), 2)


def test_key_has_one_span_with_the_revision_of_its_last_deletion():
    summary = summary_of([b"key"])
    size_bytes = len(summary.encode())
    summary.add(b"key", 9)
    summary.add(b"key", 5)
    assert summary.may_have_deleted(interval(b"key", b""), 9)
    assert len(summary.encode()) == size_bytes


def test_anything_may_have_been_deleted_before_the_summary_began():
    summary = DeletionSummary.decode(DeletionSummary(unknown_until=5).encode())
    assert summary.may_have_deleted(EVERYTHING, 5)
    assert not summary.may_have_deleted(EVERYTHING, 6)


def test_generated_keys_do_not_blur_the_names_between_their_directories():
    random, keys = Random(0), [b"/app/flags/a", b"/app/flags/z"]
    for number in range(3 * SPANS_MAX):
        keys += [b"/app/claims/%08d" % number, b"/app/locks/%x" % number]
        keys.append(b"%032x" % random.getrandbits(128))
    summary = summary_of(keys)
    assert not summary.may_have_deleted((b"/app/config/", b"/app/config0"), 2)
    assert not summary.may_have_deleted(interval(b"/app/flags/m", b""), 4)


def test_busy_queue_does_not_blur_the_directories_of_other_applications():
    keys = [
        b"/app%d/%s/%d" % (number % 20, directory, number)
        for number in range(2 * SPANS_MAX)
        for directory in (b"claims", b"locks")
    ]
    summary = summary_of(keys + [b"/q/%d" % n for n in range(20 * SPANS_MAX)])
    for app in range(20):
        assert not summary.may_have_deleted(interval(b"/app%d/config" % app, b""), 2)


@pytest.mark.source_only("patches compiled code")
def test_directories_are_merged_if_there_are_too_many(monkeypatch):
    monkeypatch.setattr(deletion_summary, "SPANS_MAX", 33)
    monkeypatch.setattr(deletion_summary, "_BLOCK_SPANS", 4)
    summary = DeletionSummary(unknown_until=0)
    for number in range(3000):
        summary.add(b"/%04d/%d" % divmod(number, 10), 2)
        assert len(summary._spans) < 33


def test_truncated_summary_is_rejected():
    with pytest.raises(struct.error):
        DeletionSummary.decode(summary_of([b"key"]).encode()[:-1])
