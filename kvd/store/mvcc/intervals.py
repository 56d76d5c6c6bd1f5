"""Intervals of keys, as requests name them."""

from __future__ import annotations

from typing import Final, TypeAlias

Interval: TypeAlias = tuple[bytes, bytes | None]
"""The keys from the first one on that are below the second; None: there is no limit."""

EVERYTHING: Final[Interval] = (b"", None)
"""All keys."""

FROM_KEY: Final = b"\0"
"""The ``range_end`` that stands for all keys from ``key`` on."""


def interval(key: bytes, range_end: bytes) -> Interval:
    """Make an interval of a request's ``key`` and ``range_end``."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == FROM_KEY else range_end


def contains(within: Interval, key: bytes) -> bool:
    """True if a key lies in an interval."""
    least, end = within
    return least <= key and (end is None or key < end)
