"""Tests for a member's process diagnostics."""

import gc
import resource

from kvd.base.histogram import Histogram
from kvd.base.process.allocator import resident_bytes
from kvd.base.worker import WorkerLoad
from kvd.frontend.admin.process_diagnostics import ProcessDiagnostics


def host(busyness=None, **others):
    return ProcessDiagnostics(
        metrics=bytes,
        set_log_level=lambda level: True,
        load=busyness or WorkerLoad(lambda: 0.0),
        stuck_seconds=7.0,
        **others,
    )


def test_disk_is_reported_stuck_when_one_disk_operation_takes_too_long():
    now = [0.0]
    busyness = WorkerLoad(lambda: now[0])
    notified = host(busyness)
    output = []

    def job():
        for moment in (7.0, 7.1):
            now[0] = moment
            output.append(notified.describe_stuck_disk())

    busyness.run_timed(job)
    assert output == ["", "a disk operation has been running for 7 s"]
    assert notified.describe_stuck_disk() == ""


def test_memory_stats_use_the_field_names_of_go_memstats(monkeypatch):
    # The real count is 0 without Python's own allocator.
    monkeypatch.setattr("sys.getallocatedblocks", lambda: 1000)
    memory = host().memory_stats()
    assert memory["Sys"] > 1 << 20
    assert memory["HeapObjects"] == 1000
    assert memory["NumGC"] > 0
    assert memory["EnableGC"] is gc.isenabled()
    assert "PauseTotalNs" not in memory
    pauses = Histogram((1.0,)), Histogram((1.0,))
    for histogram in pauses:
        histogram.observe(0.25)
    assert host(pauses=pauses).memory_stats()["PauseTotalNs"] == 500_000_000


def test_resident_memory_falls_back_to_peak_usage_without_procfs(monkeypatch):
    def missing(*_args, **_options):
        raise FileNotFoundError

    monkeypatch.setattr("builtins.open", missing)
    assert resident_bytes() > 1 << 20


def test_diagnostics_report_the_descriptor_limit():
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert host().file_descriptor_limit() == soft
