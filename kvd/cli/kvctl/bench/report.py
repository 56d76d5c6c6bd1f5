"""The report of a benchmark, as text or JSON."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from kvd.cli.kvctl.bench.load import LoadResult

PERCENTILES: Final = (50.0, 90.0, 99.0, 99.9)


def build_report(setting: Mapping[str, object], result: LoadResult) -> dict[str, Any]:
    """
    Build the benchmark report in the form that ``--output json`` prints.

    :param setting: the benchmark's parameters: ``kind``, ``clients``, ``keys``,
        ``sizeBytes`` and ``endpoints``.
    """
    latencies, seconds = result.latencies, result.elapsed_seconds
    count = latencies.total()
    sum_seconds = sum(latency * times for latency, times in latencies.items())
    slowest = max(latencies, default=0.0)
    return {
        **setting,
        "completed": count,
        # "answered" is a deprecated alias of "completed" in the JSON report.
        "answered": count,
        "seconds": seconds,
        "rate": count / seconds if seconds else 0.0,
        "latencySeconds": {
            "average": sum_seconds / max(1, count),
            **{f"{p:g}%": percentile(latencies, p) for p in PERCENTILES},
            "max": slowest,
            # "longest" is a deprecated alias of "max" in the JSON report.
            "longest": slowest,
        },
        "errors": dict(result.errors.most_common()),
    }


def format_report(stats: Mapping[str, Any]) -> list[str]:
    """Format the benchmark's results as lines of text."""
    title = (
        "{kind}: {clients} clients, {keys} keys, {sizeBytes}-byte values, "
        "{endpoints} endpoints"
    )
    lines = [
        title.format(**stats),
        f"completed   {stats['completed']} requests in {stats['seconds']:.2f} s",
        f"throughput  {stats['rate']:.1f} requests/s",
    ]
    if stats["completed"]:
        shown = (
            f"{name} {seconds * 1000:.2f} ms"
            for name, seconds in stats["latencySeconds"].items()
            if name != "longest"
        )
        lines.append(f"latency     {', '.join(shown)}")
    errors = stats["errors"]
    lines.append(f"errors      {sum(errors.values())}")
    return [*lines, *(f"  {count} x {why}" for why, count in errors.items())]


def percentile(latencies: Counter[float], percent: float) -> float:
    """Return the given latency percentile in seconds, or 0 if no request completed."""
    wanted = math.ceil(latencies.total() * percent / 100)
    for seconds in sorted(latencies):
        wanted -= latencies[seconds]
        if wanted <= 0:
            return seconds
    return 0.0
