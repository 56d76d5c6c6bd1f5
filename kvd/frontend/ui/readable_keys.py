"""A view of the v3 store that is restricted to the keys that a web UI user may read."""

from __future__ import annotations

from typing import Final

import attrs

from kvd.store.mvcc.intervals import EVERYTHING, Interval
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.permissions import KeyRanges

BYTE_AFTER_SLASH: Final = b"0"
"""The byte that sorts directly after ``/``, and so ends a directory's key range."""

EVERY_KEY: Final = KeyRanges([EVERYTHING])
"""The whole key space, which the root user may read."""


def prefix_interval(prefix: bytes) -> Interval:
    """Return the key range of everything below a directory prefix."""
    return (prefix, prefix[:-1] + BYTE_AFTER_SLASH) if prefix else EVERYTHING


def encode_path(path: str) -> bytes:
    """Encode a path from the web UI as a v3 key."""
    return path.encode("utf-8", "surrogateescape")


@attrs.frozen
class ReadableKeys:
    """
    A view of the v3 store that hides the keys that a web UI user may not read.

    Methods that share a name with one of :class:`kvd.store.mvcc.machine.V3` behave like
    it.
    """

    _store: V3
    _ranges: KeyRanges

    @property
    def revision(self) -> int:
        """The revision of the whole store."""
        return self._store.revision

    def count(self, key_range: Interval) -> int:
        """Count the readable keys in a range."""
        return sum(
            self._store.count(part) for part in self._ranges.intersect_range(key_range)
        )

    def scan(self, key_range: Interval, limit: int) -> tuple[list[bytes], list[bytes]]:
        """Return the first ``limit`` readable keys in a range, and their records."""
        keys: list[bytes] = []
        records: list[bytes] = []
        for part in self._ranges.intersect_range(key_range):
            more, more_records = self._store.scan(part, limit - len(keys))
            keys += more
            records += more_records
            if len(keys) >= limit:
                break
        return keys, records

    def history(self, key: bytes, limit: int) -> list[tuple[int, bytes | None]]:
        """Return a key's past revisions, or an empty list if it is not readable."""
        may_read = self._ranges.contains_range((key, key + b"\0"))
        return self._store.history(key, limit) if may_read else []

    # -- Permission checks, with the same interface as ReadableTree for v2 -------------

    def can_read(self, path: str) -> bool:
        """Return whether the web UI user may read a v3 key."""
        key = encode_path(path)
        return self._ranges.contains_range((key, key + b"\0"))

    def can_list(self, path: str) -> bool:
        """
        Return whether the web UI user may read any part of a directory's key range.
        """
        return any(self._ranges.intersect_range(prefix_interval(encode_path(path))))

    def can_read_subtree(self, path: str) -> bool:
        """Return whether the web UI user may read a directory's whole key range."""
        return self._ranges.contains_range(prefix_interval(encode_path(path)))
