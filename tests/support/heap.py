"""
Measures the live heap, for the leak checks of the fuzzer and the soak test.

As a script, it runs a member that appends (monotonic seconds, bytes) samples to the
file ``heap`` in its working directory.
"""

import ctypes
import sys
import threading
import time

_SAMPLE_SECONDS = 1.0
_OBJECT_BYTES = 64  # the typical size of a block of Python's small-object allocator


class _MallocInfo(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = (
        ("unused", ctypes.c_size_t * 4),
        ("hblkhd", ctypes.c_size_t),
        ("unused_too", ctypes.c_size_t * 2),
        ("uordblks", ctypes.c_size_t),
        ("unused_last", ctypes.c_size_t * 2),
    )


_mallinfo = ctypes.CDLL(None).mallinfo2
_mallinfo.restype = _MallocInfo


def heap_bytes() -> int:
    """
    Return the memory in use, according to the allocators.

    tracemalloc would miss protobuf's messages, and RSS does not shrink.
    """
    info = _mallinfo()
    return info.uordblks + info.hblkhd + sys.getallocatedblocks() * _OBJECT_BYTES


def _record() -> None:
    with open("heap", "a", encoding="ascii") as file:
        while True:
            print(time.monotonic(), heap_bytes(), file=file, flush=True)
            time.sleep(_SAMPLE_SECONDS)


if __name__ == "__main__":
    from kvd.cli.command import main

    threading.Thread(target=_record, daemon=True).start()
    main()
