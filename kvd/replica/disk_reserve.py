"""
Every threshold of free disk space that follows from ``disk-reserve-bytes``.

A member whose disk fills up gives up the least important work first, so that the work
which frees space can still run. The table is in that order, from the most free space to
the least. Each row ends with its size at the default reserve of 64 MiB.

Most rows are fractions of the *margin*, which is the reserve, but at most 64 MiB. A
larger reserve therefore stops new data earlier, but does not stop deletions earlier.
"""

from typing import Final

_MARGIN_BYTES_MAX: Final = 64 << 20


class Threshold:
    """
    An amount of disk space: a multiple of the reserve, plus a fraction of the margin.

    :param margin: the numerator and the denominator of that fraction.
    """

    def __init__(self, *, reserves: int = 0, margin: tuple[int, int] = (0, 1)) -> None:
        self.reserves: Final = reserves
        self._margin: Final = margin

    def bytes_for(self, reserve_bytes: int) -> int:
        """Return the amount in bytes, given the value of ``disk-reserve-bytes``."""
        numerator, denominator = self._margin
        part = min(reserve_bytes, _MARGIN_BYTES_MAX) // denominator
        return self.reserves * reserve_bytes + numerator * part


# -- The free space that each activity needs -------------------------------------------

HEALTHY: Final = Threshold(reserves=4)
"""Health checks warn below this, while an operator still has time to act. 256 MiB."""

UNMEASURED_SNAPSHOT: Final = Threshold(reserves=2)
"""A snapshot write that leaves this much need not look for obsolete files. 128 MiB."""

OBSOLETE_FILES: Final = Threshold(reserves=1, margin=(1, 1))
"""Old snapshots and WAL segments are only a fallback, so they go first. 128 MiB."""

SPOOL_FILES: Final = Threshold(reserves=1, margin=(1, 2))
"""A slow backup loses its file before any client's write is rejected. 96 MiB."""

# Proposals that add data need the reserve itself. Below it, the disk is *low*. 64 MiB.

RELIABLE_FOLLOWER: Final = Threshold(margin=(3, 4))
"""Below this, a follower warns its leader that it will soon drop entries. 48 MiB."""

REPLICATED_DATA: Final = Threshold(margin=(1, 2))
"""
A follower stores new data for longer than a leader proposes it, because a put that it
dropped would block the deletions behind it. 32 MiB.
"""

CLEANUP_PROPOSALS: Final = Threshold(margin=(1, 2))
"""Deletions and renewals let clients free space and keep their locks. 32 MiB."""

POSTPONED_SNAPSHOT: Final = CLEANUP_PROPOSALS
"""A snapshot waits for the store to shrink only while deletions work. 32 MiB."""

RECOVERY_PROPOSALS: Final = Threshold(margin=(1, 4))
"""An operator can replace a member after clients have used up their share. 16 MiB."""

ESSENTIAL_SNAPSHOT: Final = Threshold(margin=(1, 4))
"""Every snapshot leaves this for the WAL, which grows while it is written. 16 MiB."""

REPLICATED_CLEANUP: Final = Threshold(margin=(1, 8))
"""A follower stores whatever a leader with an equally low disk proposes. 8 MiB."""

NEW_FILES: Final = Threshold(margin=(1, 64))
"""Below this, even creating a small file might fail. 1 MiB."""

# -- Differences in free space ---------------------------------------------------------

MARGIN: Final = Threshold(margin=(1, 1))
"""The space above the reserve for v2 events, and for unmeasured writes. 64 MiB."""

NEGLIGIBLE: Final = Threshold(margin=(1, 16))
"""Freeing no more than this is not worth a snapshot. 4 MiB."""

SMALLEST_SEGMENT: Final = Threshold(margin=(1, 64))
"""Each new WAL segment costs fsyncs, so no budget makes one smaller. 1 MiB."""
