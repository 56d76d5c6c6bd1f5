"""Parses wrk's output, and formats paired benchmark rounds as a table of ratios."""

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
# A result is unreliable if its rounds spread by more than this share of the median.
WIDE = 0.2
# A load generator that uses this share of its core is the bottleneck.
LIMIT = 0.9


class BenchFailed(Exception):
    """A measurement is invalid, for example because requests failed."""


@attrs.frozen
class Measurement:
    """
    The measurement of one server in one round.

    :ivar value: the throughput, or whatever else the row measures.
    :ivar median_ms: the median latency, or 0 if it was not measured.
    :ivar slowest_ms: the p99 latency.
    :ivar busy: the share of a core that the load generator used.
    :ivar flushes: the disk's flushes per write, or 0 if they were not counted.
    """

    value: float
    median_ms: float = 0.0
    slowest_ms: float = 0.0
    busy: float = 0.0
    flushes: float = 0.0


def read_wrk(output: str, busy: float = 0.0) -> Measurement:
    """Parse wrk's output, raising ``BenchFailed`` if it has errors or no results."""
    rate = RATE.search(output)
    times = {
        percent: float(number) * MILLISECONDS[unit]
        for percent, number, unit in LATENCIES.findall(output)
    }
    if rate is None or len(times) < 2:
        raise BenchFailed(f"wrk printed no results:\n{output}")
    if not float(rate[1]):
        raise BenchFailed(f"no request completed in time:\n{output}")
    rejected, broken = REFUSED.search(output), BROKEN.search(output)
    if rejected is not None or broken is not None:
        raise BenchFailed(f"some requests failed:\n{output}")
    return Measurement(float(rate[1]), times["50"], times["99"], busy)


@attrs.frozen
class BenchResult:
    """
    One row of the table: a measurement of kvd and of etcd in each round.

    :ivar less_is_better: true for durations and sizes, false for rates.
    :ivar release: the etcd version.
    """

    name: str
    unit: str
    etcd: tuple[Measurement, ...]
    kvd: tuple[Measurement, ...]
    less_is_better: bool = False
    release: str = ""

    @property
    def ratios(self) -> list[float]:
        """The ratio of kvd's value to etcd's in each round."""
        return self._ratios("value")

    @property
    def ratio(self) -> float:
        return statistics.median(self.ratios)

    @property
    def median_time_ratio(self) -> float | None:
        """The ratio of kvd's median latency to etcd's, or None if not measured."""
        return self._time_ratio("median_ms")

    @property
    def slowest_time_ratio(self) -> float | None:
        """The ratio of kvd's p99 latency to etcd's, or None if not measured."""
        return self._time_ratio("slowest_ms")

    @property
    def is_wide(self) -> bool:
        """Whether the rounds vary too much for their median to be trusted."""
        return max(self.ratios) - min(self.ratios) > WIDE * self.ratio

    @property
    def limited(self) -> list[str]:
        """
        The servers for which the load generator was the bottleneck in most rounds.
        """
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


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """
    Format rows under a header, left-aligning the first column and right-aligning
    others.
    """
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


def table(figures: Sequence[BenchResult]) -> str:
    """
    Format the kvd/etcd ratios as a table, with one column group per etcd release.

    ``ahead`` names the better server, and ``p50`` and ``p99`` are latency ratios.
    """
    headings = ["kvd / etcd"]
    rows: dict[str, list[str]] = {}
    for figure in figures:
        if figure.release not in headings:
            headings += [figure.release, "spread", "p50", "p99", "ahead"]
        name = f"{figure.name}{' (lower is better)' * figure.less_is_better}"
        rows.setdefault(name, [name]).extend(_cells(figure))
    lines = align_columns([headings, *rows.values()])
    limited = (
        f"The load generator was the bottleneck for {' and '.join(figure.limited)}: "
        f"{figure.name}"
        for figure in figures
        if figure.limited
    )
    return "\n".join([*lines, *dict.fromkeys(limited)])


def flush_table(figures: Sequence[BenchResult]) -> str:
    """Format the median flushes per write, or return "" if no row has counted any."""
    rows = [["flushes per write", "kvd", "etcd", "release"]]
    for figure in figures:
        medians = [
            statistics.median(load.flushes for load in loads)
            for loads in (figure.kvd, figure.etcd)
        ]
        if any(medians):
            rows.append([figure.name, *(f"{it:.2f}" for it in medians), figure.release])
    return "\n".join(align_columns(rows)) if rows[1:] else ""


def _cells(figure: BenchResult) -> tuple[str, ...]:
    ratios = figure.ratios
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    times = (figure.median_time_ratio, figure.slowest_time_ratio)
    shown = ("" if ratio is None else f"{ratio:.2f}" for ratio in times)
    return f"{figure.ratio:.2f}", spread, *shown, _better_server(figure)


def _better_server(figure: BenchResult) -> str:
    """Name the server that was better in every round, or return ``-``."""
    better = [(ratio < 1) == figure.less_is_better for ratio in figure.ratios]
    if all(better):
        return "kvd"
    return "-" if any(better) else "etcd"
