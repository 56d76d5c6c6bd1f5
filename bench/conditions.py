"""The conditions of a measurement: which kvd it was, and what else the machine did."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Self

import attrs

QUIET_SHARE = 0.1
_TURNS = re.compile(rb'kvd_event_loop_iteration_seconds_bucket{le="(\S+)"} (\S+)')
# One module of each compiled room would do; this one is of all of them.
PROBE = """
import json, platform, sys, sysconfig
from importlib.util import find_spec

import twisted

found = find_spec("kvd.base.value_class")
options = sysconfig.get_config_var("CONFIG_ARGS") or ""
print(json.dumps({
    "python": f"{platform.python_implementation()} {platform.python_version()}",
    "optimised": "--enable-optimizations" in options or sys.base_prefix == "/usr",
    "twisted": twisted.__version__,
    "compiled": found is not None and not str(found.origin).endswith(".py"),
}))
"""


@attrs.frozen
class Build:
    """
    The kvd that is measured.

    :ivar optimised: the interpreter was, with a profile.
    :ivar compiled: the busiest rooms are native code.
    """

    python: str
    optimised: bool
    twisted: str
    compiled: bool

    def __str__(self) -> str:
        return ", ".join(
            (
                "native build" if self.compiled else "pure-Python build",
                self.python + ("" if self.optimised else " (not optimized)"),
                f"Twisted {self.twisted}",
            )
        )


def use_build(folder: str) -> Build:
    """
    Have all servers that are started from now on run this build of kvd.

    They may keep the bytecode of what they import: else each start would compile it.

    :param folder: for ``PYTHONPATH``; empty for the source beside the bench.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if folder:
        os.environ["PYTHONPATH"] = str(Path(folder).resolve())
    # Not from here: the source in the current folder would go before PYTHONPATH.
    command = [sys.executable, "-c", PROBE]
    said = subprocess.run(command, cwd="/", capture_output=True, text=True, check=True)
    return Build(**json.loads(said.stdout))


@attrs.frozen
class ProcessorTime:
    """
    Seconds since the machine's start, of all processors together.

    :ivar passed: idle or not.
    :ivar busy: with anything, also what other virtual machines took from this one.
    :ivar own: of them, the bench's with all servers and loads that have ended.
    """

    passed: float
    busy: float
    own: float

    @classmethod
    def now(cls) -> Self:
        with open("/proc/stat", encoding="ascii") as stat:
            first = stat.readline()
        return cls.read(first, sum(os.times()[:4]), os.sysconf("SC_CLK_TCK"))

    @classmethod
    def read(cls, line: str, own: float, ticks: int) -> Self:
        """:param line: the first of ``/proc/stat``."""
        each = [int(field) / ticks for field in line.split()[1:9]]
        idle, waiting_for_disk = each[3:5]
        return cls(sum(each), sum(each) - idle - waiting_for_disk, own)

    def others_share(self, before: ProcessorTime) -> float:
        """The share of the machine that others took since ``before``."""
        busy, own = self.busy - before.busy, self.own - before.own
        return max(0.0, busy - own) / max(self.passed - before.passed, 1e-9)


@attrs.frozen
class Machine:
    """
    The other work of the machine during the bench.

    :ivar load: the average of the minute before.
    :ivar others: the share of its processors that others took meanwhile.
    """

    processors: int
    load: float
    others: float

    @property
    def quiet(self) -> bool:
        return self.others <= QUIET_SHARE

    def __str__(self) -> str:
        verdict = (
            "quiet" if self.quiet else "NOT QUIET, repeat the run on an idle machine"
        )
        return (
            f"{verdict}: other processes used {self.others:.0%} of {self.processors} "
            f"cores; load average before the run: {self.load:.1f}"
        )


def turn_counts(metrics: bytes) -> Counter[float]:
    """
    Read how many turns kvd's event loop has made, by the shortest bound, in seconds of
    processor time, that none of them reached.

    :param metrics: of ``/metrics``; etcd's have no such counts.
    """
    counts, shorter = Counter(), 0
    for bound, count in _TURNS.findall(metrics):
        counts[float(bound)] = int(float(count)) - shorter
        shorter = int(float(count))
    return counts


def longest_turn(counts: Counter[float]) -> float:
    """The bound of the longest of these turns; 0 if there was none."""
    return max((bound for bound, count in counts.items() if count), default=0.0)
