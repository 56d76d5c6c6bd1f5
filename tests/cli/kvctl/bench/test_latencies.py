"""Tests for the benchmark's latency histogram and percentiles."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.cli.kvctl.bench.load import LoadResult
from kvd.cli.kvctl.bench.report import percentile

TIMES = st.lists(st.floats(1e-6, 1e3), min_size=1, max_size=200)


def histogram(times):
    result = LoadResult()
    for sample in times:
        result.record_response(200, sample)
    return result.latencies


@given(TIMES, st.floats(0.1, 100))
def test_percentile_is_accurate_to_three_significant_digits(times, percent):
    exact = sorted(times)[math.ceil(len(times) * percent / 100) - 1]
    assert percentile(histogram(times), percent) == pytest.approx(exact, rel=0.005)


def test_percentile_of_no_samples_is_zero():
    assert percentile(histogram([]), 99) == 0


def test_zero_latency_sample_is_accepted():
    assert percentile(histogram([0.0]), 50) == 0.0


def test_latency_histogram_size_is_bounded():
    latencies = histogram(1e-6 * 1.0001**sample for sample in range(200_000))
    assert len(latencies) < 9_000
