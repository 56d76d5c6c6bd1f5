"""Series of the whole cluster for the charts, out of the samples of its members."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import isnan
from typing import Final

from kvd.frontend.ui.metric_rings import (
    RINGS,
    SampledMetric,
    Samples,
    SampleWindow,
    member_code,
)

POINTS_MAX: Final = 720
"""A wider window has samples that are further apart, if there are any."""
UNFINISHED_MS: Final = 1_500
"""The newest second, which not every member has sampled yet."""


def choose_sample_window(begin: int, end: int, *, now: int) -> SampleWindow:
    """
    The samples that show a stretch of time, given in milliseconds since 1970.

    The closest that reach back so far, unless they are too many.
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
    Join the samples of all members: of each figure the worst, with its peak and whose it is.

    Writes are those of the member that led; all others apply the same, a bit later.
    """
    step_ms = window.step_seconds * 1000
    times = [
        slot * step_ms for slot in range(window.first, window.first + window.count)
    ]
    found: dict[str, object] = {
        "times": times,
        "writes": _values_json(_write_rates(list(samples.values()))),
    }
    peaks: dict[str, object] = {}
    for key, metric in (
        ("sync_ms", SampledMetric.SYNC_MS),
        ("behind", SampledMetric.BEHIND),
        ("loop_ms", SampledMetric.LOOP_MS),
    ):
        known = {
            member_id: _comparable_values(item, metric)
            for member_id, item in samples.items()
        }
        worst = [max(values) for values in zip(*known.values(), strict=True)]
        found[key] = _values_json(worst)
        peak = max(worst, default=_UNKNOWN)
        if peak == _UNKNOWN:
            continue
        at = worst.index(peak)
        member_id = next(item for item in known if known[item][at] == peak)
        if metric is SampledMetric.BEHIND:  # the leader tells who it is
            code = samples[member_id].column(SampledMetric.BEHIND_MEMBER)[at]
            member_id = next((item for item in names if member_code(item) == code), 0)
        name = names.get(member_id, "")
        peaks[key] = {"time": times[at], "value": round(peak, 1), "member": name}
    return {**found, "peaks": peaks}


_UNKNOWN: Final = -1.0
"""Stands for an unknown value: it is less than all others, as ``nan`` is not."""


def _comparable_values(samples: Samples, metric: SampledMetric) -> list[float]:
    return [_UNKNOWN if isnan(value) else value for value in samples.column(metric)]


def _write_rates(samples: Sequence[Samples]) -> list[float]:
    """The writes of the leader at each time; the most of all where no leader is known."""
    # Pairs are compared by their first part, that is by who led.
    columns = [
        zip(
            [x == 1 for x in item.column(SampledMetric.LEADS)],
            _comparable_values(item, SampledMetric.WRITES),
            strict=True,
        )
        for item in samples
    ]
    return [max(pairs)[1] for pairs in zip(*columns, strict=True)]


def _values_json(values: Sequence[float]) -> list[float | None]:
    return [None if value == _UNKNOWN else round(value, 2) for value in values]
