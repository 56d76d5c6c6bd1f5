"""Histories differ exactly if they disagree about an index that both of them cover."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.raft.messages import Entry, EntryKind
from kvd.store.membership.history import MARKS_MAX, History, Mark, decode_history


def history(after, through, **marks):
    """Return a history with marks that are given as ``name=index``."""
    found = [Mark(index, name.encode() * 8) for name, index in marks.items()]
    return History(after, through, tuple(found))


@pytest.mark.parametrize(
    ("one", "other", "differs"),
    [
        (history(0, 9, a=4), history(0, 90, a=4, b=10), False),
        (history(0, 10, a=4), history(0, 90, a=4, b=10), True),
        (history(0, 10, a=4, c=10), history(0, 90, a=4, b=10), True),
        (history(0, 20, a=4, b=11), history(0, 90, a=4, b=10), True),
        (history(10, 20), history(0, 90, a=4, b=10), False),
        (history(9, 20), history(0, 90, a=4, b=10), True),
        (history(0, 9, c=4), history(9, 90, b=10), False),
        (history(0, 9, c=4), history(50, 90, b=60), False),
        (History(), history(0, 90, a=4), False),
    ],
)
def test_only_the_common_range_is_compared(one, other, differs):
    assert one.differs_from(other) == other.differs_from(one) == differs


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (EntryKind.NOOP, b""),
        (EntryKind.NOOP, b"9 bytes.."),
        (EntryKind.NORMAL, b"8" * 8),
    ],
)
def test_only_a_leaders_noop_entry_is_a_mark(kind, data):
    assert History().with_entry(Entry(1, 1, kind, data)).marks == ()


def test_forgetting_the_oldest_mark_moves_the_start_of_the_range():
    known = History()
    for index in range(2, 2 * MARKS_MAX + 1, 2):
        known = known.with_entry(Entry(index, index, EntryKind.NOOP, b"a" * 8))
    assert known.differs_from(history(0, 2, b=2))
    known = known.with_entry(Entry(10**6, 10**6, EntryKind.NOOP, b"a" * 8))
    assert len(known.marks) == MARKS_MAX
    assert not known.differs_from(history(0, 2, b=2))
    assert known.differs_from(history(0, 3, a=2, b=3))


@given(st.lists(st.booleans(), max_size=30), st.data())
def test_any_two_parts_of_one_log_agree(has_marks, data):
    def draw_part():
        after = data.draw(st.integers(0, len(has_marks)))
        through = data.draw(st.integers(after, len(has_marks)))
        part = History(after, after)
        for index in range(after + 1, through + 1):
            mark = index.to_bytes(8) * has_marks[index - 1]
            part = part.with_entry(Entry(index, index, EntryKind.NOOP, mark))
        part = part.extended_through(through).newest(data.draw(st.integers(1, 30)))
        return decode_history(part.encode())

    assert not draw_part().differs_from(draw_part())


@pytest.mark.parametrize(
    "data",
    [
        b"",
        history(0, 9, a=4).encode()[:-1],
        history(9, 8).encode(),
        history(4, 9, a=4).encode(),
        history(0, 9, a=10).encode(),
        history(0, 9, a=4, b=4).encode(),
    ],
)
def test_malformed_history_is_rejected(data):
    with pytest.raises(ValueError, match="a history"):
        decode_history(data)
