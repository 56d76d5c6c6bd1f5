"""The report of a benchmark, as text or JSON."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from kvd.cli.kvctl.bench.load import Result

PERCENTS: Final = (50.0, 90.0, 99.0, 99.9)


def figures_of(setting: Mapping[str, object], result: Result) -> dict[str, Any]:
    """
    The report as ``--output json`` prints it.

    :param setting: settings of the benchmark: ``kind``, ``clients``, ``keys``, ``sizeBytes`` and
        ``endpoints``.
    """
    latencies, seconds = result.latencies, result.taken_seconds
    count = latencies.total()
    sum_seconds = sum(each * times for each, times in latencies.items())
    slowest = max(latencies, default=0.0)
    return {
        **setting,
        "completed": count,
        "answered": count,  # deprecated name of "completed"
        "seconds": seconds,
        "rate": count / seconds if seconds else 0.0,
        "latencySeconds": {
            "average": sum_seconds / max(1, count),
            **{f"{p:g}%": percentile_of(latencies, p) for p in PERCENTS},
            "max": slowest,
            "longest": slowest,  # deprecated name of "max"
        },
        "errors": dict(result.errors.most_common()),
    }


def as_text(figures: Mapping[str, Any]) -> list[str]:
    """The report as lines of text."""
    head = (
        "{kind}: {clients} clients, {keys} keys, {sizeBytes}-byte values, "
        "{endpoints} endpoints"
    )
    lines = [
        head.format(**figures),
        f"completed   {figures['completed']} requests in {figures['seconds']:.2f} s",
        f"throughput  {figures['rate']:.1f} requests/s",
    ]
    if figures["completed"]:
        shown = (
            f"{name} {seconds * 1000:.2f} ms"
            for name, seconds in figures["latencySeconds"].items()
            if name != "longest"
        )
        lines.append(f"latency     {', '.join(shown)}")
    errors = figures["errors"]
    lines.append(f"errors      {sum(errors.values())}")
    return [*lines, *(f"  {count} x {why}" for why, count in errors.items())]


def percentile_of(latencies: Counter[float], percent: float) -> float:
    """The latency that so many of a hundred answers did not exceed; 0: there was none."""
    wanted = math.ceil(latencies.total() * percent / 100)
    for seconds in sorted(latencies):
        wanted -= latencies[seconds]
        if wanted <= 0:
            return seconds
    return 0.0
