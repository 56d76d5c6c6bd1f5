"""Figures of the process for diagnosis: disk, descriptors and memory."""

from __future__ import annotations

import gc
import resource
import sys
from collections.abc import Callable, Mapping, Sequence

import attrs

from kvd.base.histogram import Histogram
from kvd.base.process.allocator import resident_bytes
from kvd.replica.storage.worker import WorkerLoad

_SECOND_NS = 1_000_000_000


@attrs.frozen(kw_only=True)
class ProcessDiagnostics:
    """
    Figures of the process: metrics, memory, disk, log level.

    :ivar metrics: returns all metrics in the text format of Prometheus.
    :ivar set_log_level: sets the least severe level that is logged, by a value of the option
        ``log-level``; returns false if the log is not this member's to change.
    :ivar stuck_seconds: time after which a job for the disk is taken for stuck.
    :ivar pauses: pauses of the garbage collector, by generation; empty if not measured.
    """

    metrics: Callable[[], bytes]
    set_log_level: Callable[[str], bool]
    load: WorkerLoad
    stuck_seconds: float
    pauses: Sequence[Histogram] = ()
    command_line: Sequence[str] = attrs.field(factory=lambda: tuple(sys.argv))

    def disk_problem(self) -> str:
        """Describe why the disk does not work at the moment, empty if it does."""
        seconds = self.load.job_seconds
        if seconds <= self.stuck_seconds:
            return ""
        return f"a disk operation has been running for {seconds:.0f} s"

    def descriptors_max(self) -> int:
        """The number of file descriptors that the process may have."""
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

    def memory(self) -> Mapping[str, int | bool]:
        """
        Memory figures of Python by the names of Go's.

        ``Sys`` is resident memory, ``HeapObjects`` are blocks of Python's allocator.
        """
        stats: dict[str, int | bool] = {
            "Sys": resident_bytes(),
            "HeapObjects": sys.getallocatedblocks(),
            "NumGC": sum(generation["collections"] for generation in gc.get_stats()),
            "EnableGC": gc.isenabled(),
        }
        if self.pauses:
            paused = sum(histogram.total for histogram in self.pauses)
            stats["PauseTotalNs"] = round(paused * _SECOND_NS)
        return stats
