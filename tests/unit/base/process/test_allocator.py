"""Tests that freed memory is returned to the operating system."""

import platform
import subprocess
import sys

import pytest

from kvd.base.process import allocator

BEGINNING = """
import os, sys
from kvd.base.process.allocator import HeapTrimmer, configure_malloc

def resident():
    with open("/proc/self/statm") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
"""
LARGE = """
if sys.argv[1] == "set":
    configure_malloc()
bytearray(20 << 20)  # made and freed: a sign for glibc that more such come
before = resident()
large = bytearray(20 << 20)
small = bytearray(100_000)
del large
print(resident() - before)
"""
PIECES = """
import resource
configure_malloc()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(100):
    piece = b"x" * (1 << 20)
faults = resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before
print(faults * resource.getpagesize() >> 20)
"""
GAPS = """
before = resident()
blocks = [b"x" * size for _ in range(400) for size in (50_000, 600)]
del blocks[::2]
if sys.argv[1] == "trim":
    HeapTrimmer().trim_heap()
print(resident() - before)
"""
THREAD = """
from concurrent.futures import ThreadPoolExecutor
if sys.argv[1] == "set":
    configure_malloc()
def allocate(size=4200):
    return [b"x" * size for _ in range(5000)]
entries = ThreadPoolExecutor().submit(allocate).result()
before = resident()
del entries[:-1]
records = allocate()
print(resident() - before)
"""


def retained_mib(how: str, program: str = LARGE) -> int:
    """
    Return how many MiB a process retains after freeing 20 MiB below a small block.
    """
    done = subprocess.run(
        [sys.executable, "-c", BEGINNING + program, how],
        capture_output=True,
        text=True,
        check=True,
    )
    return int(done.stdout)


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_large_freed_block_is_returned_to_the_os_despite_a_later_small_allocation():
    assert retained_mib("set") < 2


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_default_malloc_settings_retain_freed_memory():
    if retained_mib("as it is") < 2:
        pytest.skip("this C library gives it back by itself")
    assert retained_mib("as it is") >= 20


@pytest.mark.system
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="asks glibc")
def test_trimming_returns_free_pages_inside_the_heap():
    assert retained_mib("as it is", GAPS) > 16
    assert retained_mib("trim", GAPS) < 6


@pytest.mark.parametrize(
    ("resident_mib", "trim_seconds", "calls", "trims"),
    [(256, 0.1, 2, 2), (257, 0.001, 2, 2), (257, 0.1, 101, 1), (257, 0.1, 102, 2)],
)
def test_malloc_trim_is_skipped_only_if_process_is_large_and_last_trim_was_slow(
    monkeypatch, resident_mib, trim_seconds, calls, trims
):
    durations = []
    monkeypatch.setattr(
        allocator, "malloc_trim", lambda: durations.append(trim_seconds)
    )
    monkeypatch.setattr(allocator, "resident_bytes", lambda: resident_mib << 20)
    trimmer = allocator.HeapTrimmer(lambda: sum(durations))
    for _ in range(calls):
        trimmer.trim_heap()
    assert len(durations) == trims


@pytest.mark.system
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="asks glibc")
def test_pieces_of_one_mebibyte_reuse_the_same_pages():
    assert retained_mib("set", PIECES) < 10


@pytest.mark.system
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="asks glibc")
def test_memory_that_another_thread_allocated_is_reused():
    assert retained_mib("as it is", THREAD) > 16
    assert retained_mib("set", THREAD) < 4
