"""Combines the members' metric samples into cluster-wide series for the charts."""

from collections.abc import Mapping, Sequence
from itertools import filterfalse
from math import isnan
from typing import Final

from kvd.features.ui.metric_rings import (
    RINGS,
    SampledMetric,
    Samples,
    SampleWindow,
    truncate_member_id,
)

POINTS_MAX: Final = 720
"""A chart that would exceed this many points uses a coarser resolution, if any."""
UNFINISHED_MS: Final = 1_500
"""Charts omit the most recent seconds, for which some members have no samples yet."""


def choose_sample_window(begin: int, end: int, *, now: int) -> SampleWindow:
    """
    Choose the resolution and range of the metric samples for a chart.

    ``begin`` and ``end`` are in milliseconds since the epoch.

    This picks the finest resolution that reaches back far enough without too many
    points.
    """
    end = min(end, now - UNFINISHED_MS) // 1000
    begin = min(begin // 1000, end)
    for step, length in RINGS.items():
        count = end // step - begin // step + 1
        reaches = now // 1000 - begin <= step * length
        if reaches and count <= POINTS_MAX:
            break
    count = min(count, length)
    return SampleWindow(step, end // step - count + 1, count)


def build_chart_series(
    window: SampleWindow, samples: Mapping[int, Samples], names: Mapping[int, str]
) -> dict[str, object]:
    """
    Build the data for the web UI's charts: for each metric, the worst value of any
    member at each time, and the overall peak.

    The write rate is the leader's, because followers apply the same writes slightly
    later.
    """
    step_ms = window.step_seconds * 1000
    times = [
        slot * step_ms for slot in range(window.first, window.first + window.count)
    ]
    found: dict[str, object] = {
        "times": times,
        "writes": _values_json(_write_rates(list(samples.values()))),
        "requests": _values_json(_request_rates(list(samples.values()))),
    }
    peaks: dict[str, object] = {}
    for key, metric in (
        ("request_ms", SampledMetric.REQUEST_MS),
        ("fsync_ms", SampledMetric.SYNC_MS),
        ("lag", SampledMetric.BEHIND),
        ("loop_ms", SampledMetric.LOOP_MS),
    ):
        known = {
            member_id: _values_without_nan(item, metric)
            for member_id, item in samples.items()
        }
        worst = [max(values) for values in zip(*known.values(), strict=True)]
        found[key] = _values_json(worst)
        peak = max(worst, default=_UNKNOWN)
        if peak == _UNKNOWN:
            continue
        at = worst.index(peak)
        member_id = next(item for item in known if known[item][at] == peak)
        # The leader's sample holds the slowest follower's lag, so look up which
        # follower that was.
        if metric is SampledMetric.BEHIND:
            code = samples[member_id].values_of(SampledMetric.BEHIND_MEMBER)[at]
            member_id = next(
                (item for item in names if truncate_member_id(item) == code), 0
            )
        name = names.get(member_id, "")
        peaks[key] = {"time": times[at], "value": round(peak, 1), "member": name}
    return {**found, "peaks": peaks}


_UNKNOWN: Final = -1.0
"""Marks an unknown value. Unlike ``nan``, it compares less than every real value."""


def _values_without_nan(samples: Samples, metric: SampledMetric) -> list[float]:
    return [_UNKNOWN if isnan(value) else value for value in samples.values_of(metric)]


def _write_rates(samples: Sequence[Samples]) -> list[float]:
    """
    Return the leader's write rate at each sample time, or the highest rate of any
    member while there was no leader.
    """
    # Pair each write rate with an is-leader flag, so that max() picks the leader's
    # rate.
    columns = [
        zip(
            [x == 1 for x in item.values_of(SampledMetric.LEADS)],
            _values_without_nan(item, SampledMetric.WRITES),
            strict=True,
        )
        for item in samples
    ]
    return [writes for _, writes in map(max, zip(*columns, strict=True))]


def _request_rates(samples: Sequence[Samples]) -> list[float]:
    """Return the sum of all members' known request rates at each sample time."""
    columns = [item.values_of(SampledMetric.REQUESTS) for item in samples]
    known = [[*filterfalse(isnan, rates)] for rates in zip(*columns, strict=True)]
    return [sum(rates) if rates else _UNKNOWN for rates in known]


def _values_json(values: Sequence[float]) -> list[float | None]:
    return [None if value == _UNKNOWN else round(value, 2) for value in values]
