"""Tunes glibc's malloc so that freed memory is returned to the operating system."""

import ctypes
import os
import resource
import sys
import time
from collections.abc import Callable
from typing import Final

from kvd.base.disk import lacks_descriptors

LARGE_BYTES: Final = 2 << 20
"""
Allocations of at least this size use mmap, so freeing them releases the memory.

Snapshots, the WAL and appends are handled in pieces of about 1 MiB. Those must stay on
the heap, since each new mapping would cost a page fault for every 4 KiB.
"""

KEPT_BYTES: Final = 8 << 20
"""Maximum amount of free memory that malloc keeps at the top of the heap."""

TRIM_SECONDS_MAX: Final = 0.025
"""
A ``malloc_trim`` call that takes longer than this counts as slow.

After a slow call, a process with a large heap skips the next calls.
"""

SKIPPED_TRIMS: Final = 100
"""
How many ``malloc_trim`` calls to skip after a slow one.

In the meantime, new Raft log entries may reuse the free memory.
"""

SMALL_BYTES: Final = 256 << 20
"""A process with at most this resident size never skips ``malloc_trim``."""

# The mallopt() parameter numbers from <malloc.h>.
_TRIM_THRESHOLD = -1
_MMAP_THRESHOLD = -3
_ARENA_MAX = -8


def configure_malloc() -> None:
    """
    Give malloc fixed mmap and trim thresholds and one heap, if the C library is glibc.

    By default, freeing a large block makes glibc put later blocks of that size, up to
    32 MiB, on the heap. A small allocation above such a block then keeps it from being
    returned to the system. A dozen writes of 10 MiB left 200 MiB unused that way.

    By default, each thread also has its own heap (arena). The store could then not
    reuse the memory of the entries that the disk thread has read from the WAL. Python
    allocates under the GIL, so its threads do not contend for a shared heap.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_MMAP_THRESHOLD, LARGE_BYTES)
        mallopt(_TRIM_THRESHOLD, KEPT_BYTES)
        mallopt(_ARENA_MAX, 1)


class HeapTrimmer:
    """
    Returns free pages inside the heap to the system with glibc's ``malloc_trim``.

    Raft log entries are allocated between the keys that they create, so discarding
    entries leaves free pages. The protobuf library calls ``malloc_trim`` every few
    thousand messages, and that would take 100 ms for the whole log of a large store.
    kvd therefore calls it for each part of the log that it discards. It does so just
    before it frees that part, because the next entries and keys usually reuse the
    memory. Getting it back from the system would cost a page fault for every 4 KiB.

    :param seconds: returns the CPU time of the reactor thread.
    """

    def __init__(self, seconds: Callable[[], float] = time.thread_time) -> None:
        self._seconds = seconds
        self._skips = 0

    def trim_heap(self) -> None:
        """
        Call ``malloc_trim``, unless the process is large and a recent call was slow.
        """
        if self._skips and resident_bytes() > SMALL_BYTES:
            self._skips -= 1
            return
        started = self._seconds()
        malloc_trim()
        is_slow = self._seconds() - started > TRIM_SECONDS_MAX
        self._skips = SKIPPED_TRIMS if is_slow else 0


def malloc_trim() -> None:
    """Return the heap's free pages to the system, if the C library can."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(ctypes.c_size_t(0))


def resident_bytes() -> int:
    """Return the resident set size of this process in bytes, or 0 if unknown."""
    try:
        with open("/proc/self/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    # Only Linux has /proc/self/statm. Elsewhere, fall back to the peak resident size.
    except OSError as error:
        if lacks_descriptors(error):
            return 0  # An old peak would make the member close connections.
        unit_bytes = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes
