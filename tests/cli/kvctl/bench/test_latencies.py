"""Percentiles out of little room."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.cli.kvctl.bench.load import LoadResult
from kvd.cli.kvctl.bench.report import percentile

TIMES = st.lists(st.floats(1e-6, 1e3), min_size=1, max_size=200)


def measured(times):
    result = LoadResult()
    for each in times:
        result.record_response(200, each)
    return result.latencies


@given(TIMES, st.floats(0.1, 100))
def test_a_percentile_is_exact_in_three_digits(times, percent):
    exact = sorted(times)[math.ceil(len(times) * percent / 100) - 1]
    assert percentile(measured(times), percent) == pytest.approx(exact, rel=0.005)


def test_nothing_measured_is_nothing():
    assert percentile(measured([]), 99) == 0


def test_a_clock_that_stands_still_is_a_short_time():
    assert percentile(measured([0.0]), 50) == 0.0


def test_any_number_of_times_takes_little_room():
    latencies = measured(1e-6 * 1.0001**each for each in range(200_000))
    assert len(latencies) < 9_000
