"""
A summary of the tombstones that automatic compaction has discarded.

A key that was deleted leaves no trace once its tombstone is gone, so the keys alone
cannot show that a range did not change. Keeping every deleted key would defeat the
compaction. The summary keeps a fixed number of disjoint *spans* of keys instead, each
with the last revision that deleted a key in it::

    keys       /jobs/0001 .. /jobs/9000    /leader    /locks/07f3 .. /locks/fe21
    revision            81,000              5,200               80,990

No key between two spans was deleted. Merging spans and truncating keys can overstate
the deletions, but can never hide one.
"""

import struct
from bisect import bisect_left, bisect_right
from typing import Final

from kvd.store.mvcc.intervals import Interval

SPANS_MAX: Final = 1024
"""The number of spans at which some of them are merged."""

KEY_BYTES_MAX: Final = 128
"""Keys that share this many leading bytes count as one key."""

# Spans are merged within blocks of this many neighbors.
_BLOCK_SPANS: Final = 64
_REVISION: Final = struct.Struct(">Q")
_SPAN_HEADER: Final = struct.Struct(">QBB")


class _Span:
    """
    The keys from ``first`` to ``last`` inclusive, and their last deletion.

    :ivar prefix: what the keys of a merged span share, or else empty. The span grows to
        include later keys with that prefix, which saves ascending names most merges.
    """

    __slots__ = ("first", "last", "prefix", "revision")

    def __init__(self, first: bytes, last: bytes, revision: int) -> None:
        self.first: Final = first
        self.last = last
        shared = 0 if first == last else _common_prefix_length(first, last, 0)
        self.prefix: Final = first[:shared] if shared else b""
        self.revision = revision

    def is_below_directory(self, offset: int) -> bool:
        """True if merged keys share a directory whose name ends after ``offset``."""
        return len(self.prefix) > offset and b"/" in self.prefix[offset:]


class DeletionSummary:
    """
    An upper bound on the revision of the last discarded deletion in any key range.

    :param unknown_until: the last revision whose deletions may be missing.
    """

    def __init__(self, unknown_until: int) -> None:
        self._unknown_until: Final = unknown_until
        self._spans: list[_Span] = []
        self._firsts: list[bytes] = []  # The first key of each span, for bisection.

    def add(self, key: bytes, revision: int) -> None:
        """Record that a revision deleted a key."""
        if len(key) > KEY_BYTES_MAX:
            key = key[:KEY_BYTES_MAX]
        at = bisect_right(self._firsts, key)
        if at:
            span = self._spans[at - 1]
            is_inside = key <= span.last
            if is_inside or (len(span.prefix) and key.startswith(span.prefix)):
                span.last = span.last if is_inside else key
                span.revision = max(span.revision, revision)
                return
        self._firsts.insert(at, key)
        self._spans.insert(at, _Span(key, key, revision))
        if len(self._spans) >= SPANS_MAX:
            self._shrink(across_directories=False)
            if len(self._spans) >= SPANS_MAX - SPANS_MAX // 8:
                self._shrink(across_directories=True)

    def may_have_deleted(self, key_range: Interval, revision: int) -> bool:
        """True if a key of an interval may have been deleted from ``revision`` on."""
        if revision <= self._unknown_until:
            return True
        start, end = key_range
        start = start[:KEY_BYTES_MAX]
        low = max(bisect_right(self._firsts, start) - 1, 0)
        high = len(self._firsts) if end is None else bisect_left(self._firsts, end)
        return any(
            span.revision >= revision and span.last >= start
            for span in self._spans[low:high]
        )

    def _shrink(self, *, across_directories: bool) -> None:
        """
        Merge spans in the half of the blocks whose keys are most alike.

        Those hold generated names, such as the keys of a lock or a queue. Merging the
        most similar pairs instead would blur a few keys with a long common prefix,
        merely because many keys elsewhere have a short one.

        :param across_directories: False to keep merged directories apart, because the
            prefixes that clients watch lie between them.
        """
        blocks = [
            self._spans[at : at + _BLOCK_SPANS]
            for at in range(0, len(self._spans), _BLOCK_SPANS)
        ]
        lengths = [
            _common_prefix_length(block[0].first, block[-1].last, 0)
            for block in blocks
            if len(block) == _BLOCK_SPANS  # Only the last one can be shorter.
        ]
        median = sorted(lengths)[len(lengths) // 2]
        gaps = {
            at: _measure_gaps(blocks[at], length)
            for at, length in enumerate(lengths)
            if length >= median
        }
        # The gaps between the least similar keys remain, because another prefix is most
        # likely to lie there: up to a quarter in each block, and a quarter overall.
        overall = _lower_quartile([gap for found in gaps.values() for gap in found])
        for at, found in gaps.items():
            threshold = max(_lower_quartile(found), overall)
            blocks[at] = _merge_block(blocks[at], found, threshold, across_directories)
        self._spans = [span for block in blocks for span in block]
        self._firsts = [span.first for span in self._spans]

    def encode(self) -> bytes:
        """Return the content of a snapshot item; see :mod:`kvd.store.mvcc.snapshot`."""
        parts = [_REVISION.pack(self._unknown_until)]
        for span in self._spans:
            header = _SPAN_HEADER.pack(span.revision, len(span.first), len(span.last))
            parts += [header, span.first, span.last]
        return b"".join(parts)

    @staticmethod
    def decode(content: bytes) -> DeletionSummary:
        """
        Invert :meth:`encode`.

        :raises struct.error: if the content ends within a span.
        """
        summary = DeletionSummary(_REVISION.unpack_from(content)[0])
        at = _REVISION.size
        while at < len(content):
            revision, first_bytes, last_bytes = _SPAN_HEADER.unpack_from(content, at)
            at += _SPAN_HEADER.size
            first, last = struct.unpack_from(
                f"{first_bytes}s{last_bytes}s", content, at
            )
            at += first_bytes + last_bytes
            summary._firsts.append(first)
            summary._spans.append(_Span(first, last, revision))
        return summary


def _measure_gaps(block: list[_Span], shared_bytes: int) -> list[int]:
    """
    Return how many leading bytes the keys on both sides of each gap share.

    :param shared_bytes: the length of the prefix that all of the block's keys share.
    """
    return [
        _common_prefix_length(block[at - 1].last, block[at].first, shared_bytes)
        for at in range(1, len(block))
    ]


def _lower_quartile(numbers: list[int]) -> int:
    return sorted(numbers)[len(numbers) // 4]


def _merge_block(
    block: list[_Span], gaps: list[int], threshold: int, across_directories: bool
) -> list[_Span]:
    """Merge the neighboring spans that share at least ``threshold`` leading bytes."""
    merged = [block[0]]
    for at, length in enumerate(gaps):
        span, previous = block[at + 1], merged[-1]
        if length < threshold or (
            not across_directories
            and (previous.is_below_directory(length) or span.is_below_directory(length))
        ):
            merged.append(span)
        else:
            previous.last = span.last
            previous.revision = max(previous.revision, span.revision)
    # New objects compute the prefixes of the merged keys.
    return [_Span(span.first, span.last, span.revision) for span in merged]


def _common_prefix_length(left: bytes, right: bytes, known_bytes: int) -> int:
    """Count the leading bytes that two keys share, at least ``known_bytes``."""
    length, limit = known_bytes, min(len(left), len(right))
    while length < limit and left[length] == right[length]:
        length += 1
    return length
