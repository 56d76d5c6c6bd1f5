"""Half-open key intervals, built from the ``key`` and ``range_end`` of requests."""

from typing import Final

type Interval = tuple[bytes, bytes | None]
"""A half-open key range [start, end). An end of None means unbounded."""

EVERYTHING: Final[Interval] = (b"", None)
"""The interval that contains all keys."""

FROM_KEY: Final = b"\0"
"""The ``range_end`` that means all keys greater than or equal to ``key``."""


def interval(key: bytes, range_end: bytes) -> Interval:
    """Convert a request's ``key`` and ``range_end`` to an interval."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == FROM_KEY else range_end


def contains(key_range: Interval, key: bytes) -> bool:
    """True if a key lies in an interval."""
    start, end = key_range
    return start <= key and (end is None or key < end)
