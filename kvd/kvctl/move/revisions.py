"""Raises the target's revision above the source's (``docs/design/import.rst``)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvd.kvctl.transfer.record_writer import Store
from kvd.kvctl.transfer.side import for_each

PADDING_MAX: Final = 100_000
"""Maximum number of writes that are spent on raising a revision."""

MARGIN: Final = 100
"""
Revisions that the source may still use up after the move, not counting the expiry of
known leases and TTLs. A member that restarts uses a v2 index, for example.
"""

_PADDING_STEP: Final = 256


async def pad(
    target: Store, goal: int, mark: str, progress: Callable[[int, int], object]
) -> bool:
    """
    Overwrite the target's marker key until its revision is at least ``goal``.

    :param mark: the marker's value.
    :param progress: called with the number of writes done, and their total.
    :returns: False, without writing, if the gap exceeds :data:`PADDING_MAX`.
    """
    position, _ = await target.marked()
    total = goal - position
    if total > PADDING_MAX:
        return False
    for done in range(0, total, _PADDING_STEP):
        progress(done, total)
        writes = range(min(_PADDING_STEP, total - done))
        await for_each(writes, lambda _: target.mark(mark))
    return True
