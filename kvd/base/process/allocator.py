"""Limits the free memory that the C library keeps after large values and log entries."""

from __future__ import annotations

import ctypes
import os
import resource
import time
from collections.abc import Callable
from typing import Final

LARGE_BYTES: Final = 1 << 20
"""Size from which a piece of memory goes back to the system as soon as it is freed."""

KEPT_BYTES: Final = 8 << 20
"""Maximum size of the free memory that is kept at the end of the heap."""

TRIM_SECONDS_MAX: Final = 0.025
"""Duration of a search for gaps above which a large process leaves out the next ones."""

SKIPPED_TRIMS: Final = 100
"""Number of searches that are left out then; new entries may have filled the gaps afterwards."""

SMALL_BYTES: Final = 256 << 20
"""Resident size of a process up to which the gaps in its heap are always searched."""

# Constants of <malloc.h>.
_TRIM_THRESHOLD = -1
_MMAP_THRESHOLD = -3


def configure_malloc() -> None:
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


class HeapTrimmer:
    """
    Returns free pages amid the heap to the system, where the C library is glibc.

    Log entries lie between the keys that they have made, and leave such gaps when they go.
    protobuf's library calls ``malloc_trim`` once in some thousand messages, and would take 100 ms
    for the pages of a large store's whole log; so it is called here after each part of the log.

    :param seconds: returns the processor time of the event loop's thread.
    :param small_bytes: see :data:`SMALL_BYTES`.
    """

    def __init__(
        self,
        seconds: Callable[[], float] = time.thread_time,
        small_bytes: int = SMALL_BYTES,
    ) -> None:
        self._seconds = seconds
        self._small_bytes = small_bytes
        self._skips = 0

    def trim_heap(self) -> None:
        """Return the pages, unless the process is large and the last search for them was slow."""
        trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
        if trim is None:
            return
        if self._skips and resident_bytes() > self._small_bytes:
            self._skips -= 1
            return
        started = self._seconds()
        trim(ctypes.c_size_t(0))
        is_slow = self._seconds() - started > TRIM_SECONDS_MAX
        self._skips = SKIPPED_TRIMS if is_slow else 0


def resident_bytes() -> int:
    """Measure the resident memory of this process."""
    try:
        with open("/proc/self/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:  # not Linux: the most that it ever was
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
