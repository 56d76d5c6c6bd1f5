"""Series of the whole cluster for the charts, out of the samples of its members."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import isnan
from typing import Final

from kvd.frontend.ui.metric_rings import RINGS, Figure, Samples, Window, member_code

POINTS_MAX: Final = 720
"""A wider window has samples that are further apart, if there are any."""
UNFINISHED_MS: Final = 1_500
"""The newest second, which not every member has sampled yet."""


def window_of(begin: int, end: int, *, now: int) -> Window:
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
    return Window(step, end // step - count + 1, count)


def series(
    window: Window, samples: Mapping[int, Samples], names: Mapping[int, str]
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
        "writes": _json(_writes(list(samples.values()))),
    }
    peaks: dict[str, object] = {}
    for key, figure in (
        ("sync_ms", Figure.SYNC_MS),
        ("behind", Figure.BEHIND),
        ("loop_ms", Figure.LOOP_MS),
    ):
        known = {member_id: _known(each, figure) for member_id, each in samples.items()}
        worst = [max(values) for values in zip(*known.values(), strict=True)]
        found[key] = _json(worst)
        peak = max(worst, default=_NOTHING)
        if peak == _NOTHING:
            continue
        at = worst.index(peak)
        member_id = next(each for each in known if known[each][at] == peak)
        if figure is Figure.BEHIND:  # the leader tells who it is
            code = samples[member_id].of(Figure.BEHIND_MEMBER)[at]
            member_id = next((each for each in names if member_code(each) == code), 0)
        name = names.get(member_id, "")
        peaks[key] = {"time": times[at], "value": round(peak, 1), "member": name}
    return {**found, "peaks": peaks}


_NOTHING: Final = -1.0
"""Stands for an unknown value: it is less than all others, as ``nan`` is not."""


def _known(samples: Samples, figure: Figure) -> list[float]:
    return [_NOTHING if isnan(value) else value for value in samples.of(figure)]


def _writes(samples: Sequence[Samples]) -> list[float]:
    """The writes of the leader at each time; the most of all where no leader is known."""
    # Pairs are compared by their first part, that is by who led.
    columns = [
        zip(
            [x == 1 for x in each.of(Figure.LEADS)],
            _known(each, Figure.WRITES),
            strict=True,
        )
        for each in samples
    ]
    return [max(pairs)[1] for pairs in zip(*columns, strict=True)]


def _json(values: Sequence[float]) -> list[float | None]:
    return [None if value == _NOTHING else round(value, 2) for value in values]
