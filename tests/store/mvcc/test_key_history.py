"""Listing the retained history of a single key."""

from __future__ import annotations

from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import value_of


def key_history(subject, key=b"a", limit=9):
    return [
        (revision, None if record is None else value_of(record))
        for revision, record in subject.v3.history(key, limit)
    ]


def test_key_history_lists_values_and_deletions_newest_first(subject):
    assert key_history(subject) == []
    for value in (b"1", b"2"):
        subject.put(b"a", value)
    subject.put(b"b", b"other")
    subject.delete(b"a")
    assert key_history(subject) == [(5, None), (3, b"2"), (2, b"1")]
    subject.put(b"a", b"3")
    assert key_history(subject) == [(6, b"3"), (5, None), (3, b"2"), (2, b"1")]
    assert key_history(subject, limit=2) == [(6, b"3"), (5, None)]


def test_key_history_starts_at_the_compacted_revision_regardless_of_gc_progress(
    subject,
):
    for key in (b"a", b"gone"):
        for value in (b"1", b"2", b"3"):
            subject.put(key, value)
    subject.delete(b"gone")
    subject.put(b"a", b"4")
    for compacted, expected in (
        (3, [(9, b"4"), (4, b"3"), (3, b"2")]),
        (8, [(9, b"4"), (4, b"3")]),
        (9, [(9, b"4")]),
    ):
        subject.compact(compacted)
        assert key_history(subject) == expected
        subject.collect_all_garbage()
        assert key_history(subject) == expected
    assert key_history(subject, b"gone") == []


def test_key_history_excludes_an_unfinished_deletion():
    """Deleting many keys takes several steps."""
    v3 = V3()

    def apply(**request):
        body = pb.Request(**request).SerializeToString()
        return v3.apply(index=1, time_ns=0, body=body)

    for number in range(5000):
        apply(put=pb.PutRequest(key=b"%04d" % number))
    steps = apply(delete_range=pb.DeleteRangeRequest(key=b"0", range_end=b"\0")).steps
    next(steps)
    assert [revision for revision, _ in v3.history(b"0000", 9)] == [2]
    for _ in steps:
        pass
    assert [revision for revision, _ in v3.history(b"0000", 9)] == [5002, 2]
