"""Tests the soak test's check for memory leaks."""

import pytest

from bench.soak import check_memory
from bench.soak_checker import Violation
from tests.support.heap import heap_bytes

MIB = 1 << 20
SECONDS = range(0, 1790, 5)  # a run of 30 minutes that ends slightly early


def test_steady_memory_growth_is_reported_as_a_leak():
    samples = [(now, 100 * MIB + 15 * MIB * now // 3600) for now in SECONDS]
    with pytest.raises(Violation, match=r"\+15\.0 MiB per hour"):
        check_memory(samples, minutes=30)


def test_memory_growth_in_the_first_third_of_a_run_is_not_a_leak():
    samples = [(now, min(now, 500) * MIB // 5) for now in SECONDS]
    assert check_memory(samples, minutes=30) == "100 MiB, +0.0 MiB per hour"


def test_raft_log_that_grows_between_snapshots_is_not_a_leak():
    samples = [(now, 100 * MIB + now % 600 * MIB // 20) for now in SECONDS]
    assert check_memory(samples, minutes=30) == "100 MiB, +0.0 MiB per hour"


def test_uneven_minimums_of_a_steady_heap_are_not_a_leak():
    measured = [77.7, 78.5, 77.2, 78.6, 78.8, 78.9]  # MiB; each cycle peaked near 89
    samples = [(now, round(measured[min(now // 295, 5)] * MIB)) for now in SECONDS]
    assert check_memory(samples, minutes=30).startswith("77 MiB")


def test_short_run_reports_a_leak_that_the_raft_log_cannot_explain():
    check_memory([(now, now * MIB // 10) for now in range(300)], minutes=5)
    with pytest.raises(Violation):
        check_memory([(now, now * MIB // 2) for now in range(300)], minutes=5)


@pytest.mark.parametrize("size", [30, 5000, MIB])
def test_live_heap_shrinks_although_freed_memory_is_fragmented(size):
    blocks = [bytes(size) for _ in range(16 * MIB // (size + 34))]
    full = heap_bytes()
    del blocks[::2]
    assert full - heap_bytes() > 6 * MIB
