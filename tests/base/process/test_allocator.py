"""Memory of large values that was freed is the system's again."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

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
GAPS = """
small_mib, seconds, calls = map(float, sys.argv[1].split())
trimmer = HeapTrimmer(iter([0, seconds, 0, 0]).__next__, small_mib * (1 << 20))
trimmer.trim_heap()
before = resident()
pieces = [b"x" * size for _ in range(400) for size in (50_000, 600)]
del pieces[::2]
for _ in range(int(calls)):
    trimmer.trim_heap()
print(resident() - before)
"""


def left(how: str, program: str = LARGE) -> int:
    """MiB that a process keeps of 20 that it freed, with something small behind them."""
    done = subprocess.run(
        [sys.executable, "-c", BEGINNING + program, how],
        capture_output=True,
        text=True,
        check=True,
    )
    return int(done.stdout)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_large_piece_is_given_back_whatever_lies_behind_it():
    assert left("set") < 2


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_without_the_limits_freed_memory_is_kept():
    if left("as it is") < 2:
        pytest.skip("this C library gives it back by itself")
    assert left("as it is") >= 20


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="asks glibc")
def test_gaps_are_given_back_unless_the_process_is_large_and_the_last_search_was_slow():
    assert left("256 0.1 1", GAPS) < 6
    assert left("20 0.001 1", GAPS) < 6
    assert left("20 0.1 100", GAPS) > 16
    assert left("20 0.1 101", GAPS) < 6
