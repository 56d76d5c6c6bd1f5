"""
Identifies the history of a Raft log, so that two members can tell if theirs differ.

Raft identifies an entry by its index and term. That is enough as long as no voter
forgets what it has saved. If a majority is started on older copies of its disks, it
uses the same indexes and terms again for other entries, and Raft cannot notice.

Such a majority must first elect a leader. Every leader therefore puts a random number
into its no-op entry. That number and the entry's index are a *mark*. For example,
``m1`` and ``m2`` went back to index 40 here, and ``m3`` did not::

    m1, m2    mark 7 at index 4    mark 9 at index 41     committed through 45
    m3        mark 7 at index 4                           committed through 90

Both sides have committed index 41, but only one has a mark there.

The invariant is that a :class:`History` lists *every* mark in its range of indexes, and
that this range is *committed*. Raft never commits two entries at one index, so the
histories of members that have forgotten nothing cannot differ. A member that does not
know the marks of some entries must leave those out of its range.

``docs/design/raft.rst`` has the limits, and the designs that were rejected.
"""

import struct
from bisect import bisect_right
from itertools import pairwise
from typing import Final, NamedTuple

import attrs

from kvd.raft.messages import MARK_BYTES, Entry, EntryKind

MARKS_MAX: Final = 4096
"""How many marks a member remembers, which is one for each election."""

_RANGE: Final = struct.Struct(">QQ")
_MARK: Final = struct.Struct(f">Q{MARK_BYTES}s")


class Mark(NamedTuple):
    """The position and the random content of a leader's no-op entry."""

    entry_index: int
    nonce: bytes


def _index_of(mark: Mark) -> int:
    return mark.entry_index


@attrs.frozen
class History:
    """
    All marks in a range of committed Raft entries. The default range is empty.

    :ivar after: the index before the first entry of the range.
    :ivar through: the index of the last entry of the range.
    :ivar marks: at most ``MARKS_MAX`` marks, oldest first.
    """

    after: int = 0
    through: int = 0
    marks: tuple[Mark, ...] = ()

    def with_entry(self, entry: Entry) -> History:
        """
        Add the mark of a committed entry, if it has one.

        The caller must have added the marks of all earlier entries.
        """
        if entry.kind is not EntryKind.NOOP or len(entry.data) != MARK_BYTES:
            return self
        marks = (*self.marks, Mark(entry.index, entry.data))
        return History(self.after, entry.index, marks).newest(MARKS_MAX)

    def extended_through(self, index: int) -> History:
        """Extend the range to ``index``. The additional entries must have no marks."""
        return History(self.after, index, self.marks)

    def newest(self, count: int) -> History:
        """Return the longest end of the range that has at most ``count`` > 0 marks."""
        if len(self.marks) <= count:
            return self
        after = self.marks[-count - 1].entry_index
        return History(after, self.through, self.marks[-count:])

    def differs_from(self, other: History) -> bool:
        """Return whether two histories disagree about an index that both cover."""
        after, through = max(self.after, other.after), min(self.through, other.through)
        return self._marks_in(after, through) != other._marks_in(after, through)

    def _marks_in(self, after: int, through: int) -> tuple[Mark, ...]:
        start = bisect_right(self.marks, after, key=_index_of)
        return self.marks[start : bisect_right(self.marks, through, key=_index_of)]

    def encode(self) -> bytes:
        """Encode as ``after:8 through:8``, and ``index:8 nonce:8`` for each mark."""
        marks = [_MARK.pack(mark.entry_index, mark.nonce) for mark in self.marks]
        return _RANGE.pack(self.after, self.through) + b"".join(marks)


def decode_history(data: bytes) -> History:
    """
    Decode the result of :meth:`History.encode`.

    :raises ValueError: the length is invalid, or the indexes are out of order.
    """
    if len(data) < _RANGE.size or (len(data) - _RANGE.size) % _MARK.size:
        raise ValueError(f"a history has an invalid length: {len(data)} bytes")
    after, through = _RANGE.unpack_from(data)
    marks = tuple(map(Mark._make, _MARK.iter_unpack(data[_RANGE.size :])))
    indexes = [after, *map(_index_of, marks), through + 1]
    if any(earlier >= later for earlier, later in pairwise(indexes)):
        raise ValueError("the indexes of a history are out of order")
    return History(after, through, marks)
