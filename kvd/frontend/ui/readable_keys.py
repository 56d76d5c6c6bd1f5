"""The keys of v3 that a viewer of the page may read."""

from __future__ import annotations

from typing import Final

import attrs

from kvd.store.mvcc.intervals import EVERYTHING, Interval
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.permissions import KeyRanges

BYTE_AFTER_SLASH: Final = b"0"
"""The byte after a slash."""

EVERY_KEY: Final = KeyRanges([EVERYTHING])
"""All keys, as root may read them."""


def prefix_interval(prefix: bytes) -> Interval:
    """Make the interval of the keys in a directory, at any depth."""
    return (prefix, prefix[:-1] + BYTE_AFTER_SLASH) if prefix else EVERYTHING


def encode_path(path: str) -> bytes:
    """Encode a path of the page."""
    return path.encode("utf-8", "surrogateescape")


@attrs.frozen
class ReadableKeys:
    """
    The keys of a store that a viewer may read at one moment, as if there were no others; methods
    with the names of :class:`kvd.store.mvcc.machine.V3` do what those do.
    """

    _store: V3
    _ranges: KeyRanges

    @property
    def revision(self) -> int:
        """The revision of the whole store."""
        return self._store.revision

    def count(self, within: Interval) -> int:
        """Count the keys of an interval."""
        return sum(self._store.count(part) for part in self._ranges.parts_of(within))

    def some(self, within: Interval, most: int) -> tuple[list[bytes], list[bytes]]:
        """Read the first ``most`` keys of an interval, and their records."""
        keys: list[bytes] = []
        records: list[bytes] = []
        for part in self._ranges.parts_of(within):
            more, more_records = self._store.some(part, most - len(keys))
            keys += more
            records += more_records
            if len(keys) >= most:
                break
        return keys, records

    def history(self, key: bytes, most: int) -> list[tuple[int, bytes | None]]:
        """List the past of a key; of one that may not be read there is none."""
        may_read = self._ranges.contain((key, key + b"\0"))
        return self._store.history(key, most) if may_read else []

    # -- what the names of keys tell, as :class:`kvd.frontend.ui.viewer.ReadableTree` has it for v2 --

    def can_read(self, path: str) -> bool:
        """True if a key may be read."""
        key = encode_path(path)
        return self._ranges.contain((key, key + b"\0"))

    def can_see(self, path: str) -> bool:
        """True if a key in a directory may be read, whether it is there or not."""
        return any(self._ranges.parts_of(prefix_interval(encode_path(path))))

    def can_read_all(self, path: str) -> bool:
        """True if all keys in a directory may be read."""
        return self._ranges.contain(prefix_interval(encode_path(path)))
