"""Process diagnostics: disk stalls, file descriptors and memory use."""

import gc
import resource
import sys
from collections.abc import Callable, Mapping, Sequence

import attrs

from kvd.base.histogram import Histogram
from kvd.base.process.allocator import resident_bytes
from kvd.base.worker import WorkerLoad

_SECOND_NS = 1_000_000_000


@attrs.frozen(kw_only=True)
class ProcessDiagnostics:
    """
    Gives the admin endpoints access to the process's metrics, memory and log level.

    :ivar metrics: returns all metrics in the Prometheus text format.
    :ivar set_log_level: sets the log level to a ``log-level`` value. Returns false if
        an embedding application controls logging.
    :ivar stuck_seconds: a disk operation that runs longer is considered stuck.
    :ivar pauses: garbage collection pauses by generation. Empty if not measured.
    """

    metrics: Callable[[], bytes]
    set_log_level: Callable[[str], bool]
    load: WorkerLoad
    stuck_seconds: float
    pauses: Sequence[Histogram] = ()
    command_line: Sequence[str] = ()

    def describe_stuck_disk(self) -> str:
        """
        Describe a stuck disk operation, or return an empty string if there is none.
        """
        seconds = self.load.current_job_seconds
        if seconds <= self.stuck_seconds:
            return ""
        return f"a disk operation has been running for {seconds:.0f} s"

    def file_descriptor_limit(self) -> int:
        """Return the process's limit on open file descriptors."""
        soft_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return soft_limit

    def memory_stats(self) -> Mapping[str, int | bool]:
        """
        Return Python's memory statistics under the names of Go's ``runtime.MemStats``.

        ``Sys`` is resident memory, and ``HeapObjects`` is the number of allocated
        blocks.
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
