"""Tests the soak test's check for memory leaks."""

from __future__ import annotations

import pytest

from bench.soak import check_memory
from bench.soak_checker import Violation

MIB = 1 << 20
SECONDS = range(0, 1790, 5)  # a run of 30 minutes that ends slightly early


def test_steady_memory_growth_is_reported_as_a_leak():
    samples = [(now, 100 * MIB + 15 * MIB * now // 3600) for now in SECONDS]
    with pytest.raises(Violation, match=r"\+15\.0 MiB per hour"):
        check_memory(samples, minutes=30)


def test_memory_growth_in_the_first_third_of_a_run_is_not_a_leak():
    samples = [(now, min(now, 500) * MIB // 5) for now in SECONDS]
    assert check_memory(samples, minutes=30) == "100 MiB, +0.0 MiB per hour"
