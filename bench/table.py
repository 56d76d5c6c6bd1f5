"""Figures of paired rounds into one table of ratios, and what wrk prints into figures."""

from __future__ import annotations

import re
import statistics
from collections.abc import Sequence

import attrs

RATE = re.compile(r"^Requests/sec:\s+([\d.]+)$", re.MULTILINE)
LATENCIES = re.compile(r"^\s+(50|99)%\s+([\d.]+)(us|ms|s) *$", re.MULTILINE)
REFUSED = re.compile(r"^\s+Non-2xx or 3xx responses: (\d+)$", re.MULTILINE)
BROKEN = re.compile(
    r"^\s+Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)$",
    re.MULTILINE,
)
MILLISECONDS = {"us": 0.001, "ms": 1.0, "s": 1000.0}
# Rounds that are further apart than this part of their median say little.
WIDE = 0.2
# A load that took so much of its one processor could not have asked for more.
LIMIT = 0.9


class BenchFailed(Exception):
    """A measurement that says nothing, for example because requests were refused."""


@attrs.frozen
class Load:
    """
    The measurement of one server in one round.

    :ivar value: answers a second, or what else the row counts.
    :ivar median_ms: of the answers' times; 0 where they are not measured.
    :ivar slowest_ms: the 99th percentile of these.
    :ivar busy: the share of a processor that the load itself took.
    """

    value: float
    median_ms: float = 0.0
    slowest_ms: float = 0.0
    busy: float = 0.0


def read_wrk(output: str, busy: float = 0.0) -> Load:
    """:raises BenchFailed: no figures, refused requests, or broken connections."""
    rate = RATE.search(output)
    times = {
        percent: float(number) * MILLISECONDS[unit]
        for percent, number, unit in LATENCIES.findall(output)
    }
    if rate is None or len(times) < 2:
        raise BenchFailed(f"wrk printed no results:\n{output}")
    if not float(rate[1]):
        raise BenchFailed(f"no request completed in time:\n{output}")
    refused, broken = REFUSED.search(output), BROKEN.search(output)
    if refused is not None or broken is not None:
        raise BenchFailed(f"some requests failed:\n{output}")
    return Load(float(rate[1]), times["50"], times["99"], busy)


@attrs.frozen
class Figure:
    """
    One row: the same measurement of both, once a round.

    :ivar less_is_better: seconds and bytes, not rates.
    :ivar release: the version of this etcd.
    """

    name: str
    unit: str
    etcd: tuple[Load, ...]
    kvd: tuple[Load, ...]
    less_is_better: bool = False
    release: str = ""

    @property
    def ratios(self) -> list[float]:
        """kvd's divided by etcd's, round by round."""
        return self._ratios("value")

    @property
    def ratio(self) -> float:
        return statistics.median(self.ratios)

    @property
    def median_time_ratio(self) -> float | None:
        """Of the median times of an answer; None where they are not measured."""
        return self._time_ratio("median_ms")

    @property
    def slowest_time_ratio(self) -> float | None:
        """The same of the 99th percentiles."""
        return self._time_ratio("slowest_ms")

    @property
    def is_wide(self) -> bool:
        """True if the rounds are too far apart to believe in their median."""
        return max(self.ratios) - min(self.ratios) > WIDE * self.ratio

    @property
    def limited(self) -> list[str]:
        """The servers that were faster than their load in most rounds."""
        both = {"etcd": self.etcd, "kvd": self.kvd}
        return [
            who
            for who, loads in both.items()
            if statistics.median(load.busy for load in loads) >= LIMIT
        ]

    def as_json(self) -> dict[str, object]:
        return {
            **attrs.asdict(self),
            "ratios": self.ratios,
            "ratio": self.ratio,
            "median_time_ratio": self.median_time_ratio,
            "slowest_time_ratio": self.slowest_time_ratio,
            "limited": self.limited,
        }

    def _ratios(self, field: str) -> list[float]:
        pairs = zip(self.kvd, self.etcd, strict=True)
        return [getattr(ours, field) / getattr(theirs, field) for ours, theirs in pairs]

    def _time_ratio(self, field: str) -> float | None:
        if not all(getattr(load, field) for load in (*self.etcd, *self.kvd)):
            return None
        return statistics.median(self._ratios(field))


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Set rows under the first one, their names on the left and figures on the right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        "  ".join(
            cell.ljust(width) if at == 0 else cell.rjust(width)
            for at, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in rows
    ]
    lines.insert(1, "  ".join("-" * width for width in widths))
    return lines


def table(figures: Sequence[Figure]) -> str:
    """
    Ratios for reading, with columns for each release of etcd; ``ahead`` says whose figure is
    the better one, ``p50`` and ``p99`` are of the times of answers.
    """
    headings, rows = ["kvd / etcd"], {}
    for figure in figures:
        if figure.release not in headings:
            headings += [figure.release, "spread", "p50", "p99", "ahead"]
        name = f"{figure.name}{' (lower is better)' * figure.less_is_better}"
        rows.setdefault(name, [name]).extend(_cells(figure))
    lines = aligned([headings, *rows.values()])
    limited = (
        f"The load generator was the bottleneck for {' and '.join(figure.limited)}: "
        f"{figure.name}"
        for figure in figures
        if figure.limited
    )
    return "\n".join([*lines, *dict.fromkeys(limited)])


def _cells(figure: Figure) -> tuple[str, ...]:
    ratios = figure.ratios
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    times = (figure.median_time_ratio, figure.slowest_time_ratio)
    shown = ("" if ratio is None else f"{ratio:.2f}" for ratio in times)
    return f"{figure.ratio:.2f}", spread, *shown, _ahead(figure)


def _ahead(figure: Figure) -> str:
    """Neither is ahead where the rounds disagree."""
    better = [(ratio < 1) == figure.less_is_better for ratio in figure.ratios]
    if all(better):
        return "kvd"
    return "-" if any(better) else "etcd"
