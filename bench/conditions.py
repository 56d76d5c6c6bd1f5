"""
Describes the conditions of a benchmark: the kvd build and other load on the machine.
"""

import json
import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Self

import attrs

QUIET_SHARE = 0.1
_ITERATION_BUCKET = re.compile(
    rb'kvd_event_loop_iteration_seconds_bucket{le="(\S+)"} (\S+)'
)
# Prints the build's properties. value_class is compiled in every native build.
PROBE = """
import json, platform, sys, sysconfig
from importlib.util import find_spec

import twisted

found = find_spec("kvd.base.value_class")
options = sysconfig.get_config_var("CONFIG_ARGS") or ""
print(json.dumps({
    "python": f"{platform.python_implementation()} {platform.python_version()}",
    "optimized": "--enable-optimizations" in options or sys.base_prefix == "/usr",
    "twisted": twisted.__version__,
    "compiled": found is not None and not str(found.origin).endswith(".py"),
}))
"""


@attrs.frozen
class Build:
    """
    The build of kvd that is measured.

    :ivar optimized: the interpreter was built with profile-guided optimization.
    :ivar compiled: the hot paths are compiled to native code.
    """

    python: str
    optimized: bool
    twisted: str
    compiled: bool

    def __str__(self) -> str:
        return ", ".join(
            (
                "native build" if self.compiled else "pure-Python build",
                self.python + ("" if self.optimized else " (not optimized)"),
                f"Twisted {self.twisted}",
            )
        )


def use_build(directory: str) -> Build:
    """
    Make all servers that start from now on run the given build of kvd.

    Bytecode caching is enabled, so that restart times do not include compilation.

    :param directory: the build's directory, or an empty string for this source tree.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if directory:
        os.environ["PYTHONPATH"] = str(Path(directory).resolve())
    # Run in /, because the current directory takes precedence over PYTHONPATH.
    command = [sys.executable, "-c", PROBE]
    result = subprocess.run(
        command, cwd="/", capture_output=True, text=True, check=True
    )
    return Build(**json.loads(result.stdout))


@attrs.frozen
class CpuTime:
    """
    CPU seconds since boot, summed over all cores.

    :ivar passed: the total, including idle time.
    :ivar busy: the non-idle time, including time stolen by other virtual machines.
    :ivar own: the time used by the benchmark and its finished child processes.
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
        """Parse the first line of ``/proc/stat``."""
        seconds = [int(field) / ticks for field in line.split()[1:9]]
        idle, waiting_for_disk = seconds[3:5]
        return cls(sum(seconds), sum(seconds) - idle - waiting_for_disk, own)

    def others_share(self, before: CpuTime) -> float:
        """Return the share of CPU time that other processes used since ``before``."""
        busy, own = self.busy - before.busy, self.own - before.own
        return max(0.0, busy - own) / max(self.passed - before.passed, 1e-9)


@attrs.frozen
class Machine:
    """
    The background load on the machine during the benchmark.

    :ivar load: the one-minute load average before the run.
    :ivar others: the share of CPU time that other processes used during the run.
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


def observe_machine() -> Callable[[], Machine]:
    """Return a function that describes the background load from now until its call."""
    load, before = os.getloadavg()[0], CpuTime.now()
    return lambda: Machine(
        os.cpu_count() or 1, load, CpuTime.now().others_share(before)
    )


def etcd_version(program: str | Path) -> str:
    """Return the version that an etcd binary reports."""
    output = subprocess.check_output([program, "--version"], text=True)
    return output.partition("\n")[0].removeprefix("etcd Version: ")


def has_v2(version: str) -> bool:
    """Return True if this version of etcd serves the v2 API."""
    return tuple(map(int, version.split(".")[:2])) < (3, 6)


def iteration_counts(metrics: bytes) -> Counter[float]:
    """
    Return kvd's event-loop iteration counts per histogram bucket, non-cumulative.

    The keys are the buckets' upper bounds in CPU seconds.

    :param metrics: the body of ``/metrics``. etcd has no such histogram.
    """
    counts: Counter[float] = Counter()
    shorter = 0
    for bound, count in _ITERATION_BUCKET.findall(metrics):
        counts[float(bound)] = int(float(count)) - shorter
        shorter = int(float(count))
    return counts


def longest_iteration(counts: Counter[float]) -> float:
    """Return the upper bound of the highest non-empty bucket, or 0 if all are empty."""
    return max((bound for bound, count in counts.items() if count), default=0.0)
