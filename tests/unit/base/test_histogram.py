"""Tests for histograms and peak trackers."""

from itertools import product

from kvd.base.histogram import Histogram, Peak, exponential_bounds


def test_exponential_bounds_double_each_time():
    assert exponential_bounds(0.5, 4) == (0.5, 1.0, 2.0, 4.0)


def test_bucket_upper_bounds_are_inclusive():
    histogram = Histogram((1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 2.0, 2.5, 100.0):
        histogram.observe(value)
    assert histogram.counts == [2, 2, 2]
    assert histogram.total == 107.5


def test_histogram_bucket_does_not_depend_on_the_previous_value():
    buckets = {-1.0: 0, 1.0: 0, 1.5: 1, 2.0: 1, 2.5: 2, 100.0: 2}
    for values in product(buckets, repeat=2):
        histogram = Histogram((1.0, 2.0))
        for value in values:
            histogram.observe(value)
        expected = [buckets[value] for value in values]
        assert histogram.counts == [expected.count(at) for at in range(3)]


def test_peak_tracker_resets_its_maximum_when_it_is_read():
    peak = Peak()
    for value in (1.0, 3.0, 2.0):
        peak.observe(value)
    assert [peak.take(), peak.take()] == [3.0, None]
