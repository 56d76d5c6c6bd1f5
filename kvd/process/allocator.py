"""Limits the free memory that the C library keeps after large values and log entries."""

from __future__ import annotations

import ctypes
import os
import resource
from typing import Final

LARGE_BYTES: Final = 1 << 20
"""Size from which a piece of memory goes back to the system as soon as it is freed."""

KEPT_BYTES: Final = 8 << 20
"""Maximum size of the free memory that is kept at the end of the heap."""

TRIMMED_BYTES_MAX: Final = 256 << 20
"""Resident size of the process above which gaps in its heap are kept: the search takes too long."""

# Constants of <malloc.h>.
_TRIM_THRESHOLD = -1
_MMAP_THRESHOLD = -3


def give_large_pieces_back() -> None:
    """
    Set glibc's limits for the whole process, where the C library is glibc.

    By default, once a large piece is freed, it allocates later pieces of that size, up
    to 32 MiB each, in its heap. There a small allocation behind a large piece keeps
    that piece from being returned to the system: a dozen writes of 10 MiB left 200 MiB
    unused.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_MMAP_THRESHOLD, LARGE_BYTES)
        mallopt(_TRIM_THRESHOLD, KEPT_BYTES)


def give_gaps_back(resident_bytes_max: int = TRIMMED_BYTES_MAX) -> None:
    """
    Return free pages amid the heap to the system, where the C library is glibc.

    Log entries lie between the keys that they have made, and leave such gaps when they go. A
    process above ``resident_bytes_max`` keeps them for its next entries.
    """
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None and resident_bytes() <= resident_bytes_max:
        trim(ctypes.c_size_t(0))


def resident_bytes() -> int:
    """Measure the resident memory of this process."""
    try:
        with open("/proc/self/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:  # not Linux: the most that it ever was
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
