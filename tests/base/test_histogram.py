"""Tests for histograms and peak trackers."""

from kvd.base.histogram import Histogram, Peak, exponential_bounds


def test_exponential_bounds_double_each_time():
    assert exponential_bounds(0.5, 4) == (0.5, 1.0, 2.0, 4.0)


def test_bucket_upper_bounds_are_inclusive():
    histogram = Histogram((1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 2.0, 2.5, 100.0):
        histogram.observe(value)
    assert histogram.counts == [2, 2, 2]
    assert histogram.total == 107.5


def test_histogram_peak_value_resets_when_it_is_read():
    peak = Peak()
    for value in (1.0, 3.0, 2.0):
        peak.observe(value)
    assert [peak.take(), peak.take()] == [3.0, None]
