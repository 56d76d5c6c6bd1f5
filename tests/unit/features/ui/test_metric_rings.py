"""Tests for storing, aggregating and encoding metric samples in ring buffers."""

from math import inf, isnan, nan

import pytest

from kvd.errors import PeerError
from kvd.features.ui.metric_rings import (
    RINGS,
    MetricRingBuffers,
    SampledMetric,
    Samples,
    SampleWindow,
    concatenate_samples,
    decode_samples,
)
from kvd.features.ui.series import build_chart_series

NOON = 1_766_188_800  # a multiple of 60


def sample(**known):
    return [known.get(metric.name.lower(), nan) for metric in SampledMetric]


def values(rings, metric, *, step=1, first, count):
    found = rings.read(SampleWindow(step, first, count)).values_of(metric)
    return [None if isnan(item) else round(item, 3) for item in found]


def test_seconds_without_a_sample_read_as_unknown():
    rings = MetricRingBuffers()
    for second in (0, 1, 3):
        rings.add(NOON + second, sample(writes=second + 0.5))
    found = values(rings, SampledMetric.WRITES, first=NOON - 1, count=6)
    assert found == [None, 0.5, 1.5, None, 3.5, None]


def test_downsampling_averages_the_write_rate_and_keeps_the_max_of_other_metrics():
    rings = MetricRingBuffers()
    for second in range(15):
        rings.add(NOON + second, sample(writes=second, sync_ms=15 - second))
    writes = values(rings, SampledMetric.WRITES, step=10, first=NOON // 10, count=2)
    assert writes == [4.5, 12.0]  # the second interval is incomplete
    syncs = values(rings, SampledMetric.SYNC_MS, step=10, first=NOON // 10, count=2)
    assert syncs == [15, 5]


def test_downsampling_keeps_the_id_of_the_slowest_follower():
    rings = MetricRingBuffers()
    for behind, member in ((5, 1), (9, 2), (3, 3)):
        rings.add(NOON + behind, sample(behind=behind, behind_member=member))
    read = rings.read(SampleWindow(10, NOON // 10, 1))
    assert (
        read.values_of(SampledMetric.BEHIND)[0],
        read.values_of(SampledMetric.BEHIND_MEMBER)[0],
    ) == (9, 2)


def test_full_ring_overwrites_the_oldest_sample():
    rings, length = MetricRingBuffers(), RINGS[1]
    for second in range(length + 2):
        rings.add(NOON + second, sample(writes=second))
    assert values(rings, SampledMetric.WRITES, first=NOON, count=4) == [
        None,
        None,
        2,
        3,
    ]


def test_long_pause_in_sampling_clears_all_old_samples():
    rings = MetricRingBuffers()
    for second in range(RINGS[1]):
        rings.add(NOON + second, sample(writes=1))
    later = NOON + 10 * RINGS[1]
    rings.add(later, sample(writes=2))
    found = values(
        rings, SampledMetric.WRITES, first=later - RINGS[1] + 1, count=RINGS[1]
    )
    assert found == [None] * (RINGS[1] - 1) + [2]


def test_clock_going_backward_clears_later_samples():
    rings = MetricRingBuffers()
    for second in range(10):
        rings.add(NOON + second, sample(writes=second))
    rings.add(NOON + 4, sample(writes=50))
    assert values(rings, SampledMetric.WRITES, first=NOON + 2, count=5) == [
        2,
        3,
        50,
        None,
        None,
    ]


def test_decoded_sample_chunks_concatenate_in_order():
    rings = MetricRingBuffers()
    for second in range(6):
        rings.add(NOON + second, sample(writes=second, loop_ms=0.5))
    chunks = [
        decode_samples(
            rings.read(SampleWindow(1, first, 3)).encode(), SampleWindow(1, first, 3)
        )
        for first in (NOON, NOON + 3)
    ]
    whole = concatenate_samples(chunks, first=NOON)
    assert whole.values_of(SampledMetric.WRITES) == [0, 1, 2, 3, 4, 5]
    assert whole.values_of(SampledMetric.LOOP_MS) == [0.5] * 6


@pytest.mark.parametrize("metrics", [2, len(SampledMetric) + 2])
def test_samples_from_a_peer_with_more_or_fewer_metrics_can_be_decoded(metrics):
    data = Samples(1, NOON, ((1.0, 2.0),) * metrics).encode()
    read = decode_samples(data, SampleWindow(1, NOON, 2))
    assert len(read.columns) == len(SampledMetric)
    assert read.values_of(SampledMetric.SYNC_MS) == [1.0, 2.0]
    assert isnan(read.values_of(SampledMetric.LEADS)[0]) == (metrics == 2)


@pytest.mark.parametrize(("data", "count"), [(b"123", 1), (b"", 0)])
def test_sample_data_of_the_wrong_length_is_rejected(data, count):
    with pytest.raises(PeerError):
        decode_samples(data, SampleWindow(1, NOON, count))


def test_infinite_samples_decode_as_unknown():
    data = Samples(1, NOON, ((inf, 2.0),)).encode()
    read = decode_samples(data, SampleWindow(1, NOON, 2))
    assert isnan(read.columns[0][0])


def test_request_rates_are_averaged_over_time_and_summed_over_members():
    rings, old_release = MetricRingBuffers(), MetricRingBuffers()
    for second in range(10):
        rings.add(NOON + second, sample(requests=second))
    window = SampleWindow(10, NOON // 10, 2)
    samples = {
        1: rings.read(window),
        2: rings.read(window),
        3: old_release.read(window),
    }
    assert build_chart_series(window, samples, {})["requests"] == [9, None]
