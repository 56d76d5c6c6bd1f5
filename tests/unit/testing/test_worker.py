"""Tests the simulated storage worker."""

from random import Random

import pytest

from kvd.errors import StorageError
from kvd.testing.clock import (
    MachineClock,
    SimulatedCrash,
    SimulatedProcess,
    VirtualTime,
)
from kvd.testing.worker import SimulatedWorker
from tests.simulator.disks import FaultyDisk


class WorkerHarness:
    def __init__(self):
        self.crashes = 0
        self.virtual_time = VirtualTime()
        machine = MachineClock(self.virtual_time, epoch_ns=0)
        self.process = SimulatedProcess(self.virtual_time, machine, crashed=self.crash)
        self.disk = FaultyDisk(Random(1))
        self.worker = SimulatedWorker(self.process, self.disk, Random(2))

    def crash(self):
        self.crashes += 1


@pytest.fixture
def harness():
    return WorkerHarness()


def test_simulated_disk_jobs_run_in_order_in_later_reactor_iterations(harness):
    results = []
    for number in range(3):
        harness.worker.call(lambda number=number: number).addCallback(results.append)
    assert results == []
    harness.virtual_time.run(1)
    assert results == [0, 1, 2]


def test_simulated_fsync_latency_delays_the_job_result(harness):
    harness.disk.sync_seconds = 1.0
    results = []
    harness.disk.make_directory("/d")
    harness.worker.call(lambda: harness.disk.sync_directory("/d")).addCallback(
        results.append
    )
    harness.virtual_time.run(0.4)
    assert results == []
    harness.virtual_time.run(1.6)
    assert results == [None]


def test_job_error_fails_its_deferred(harness):
    def job():
        raise StorageError("broken")

    results = []
    harness.worker.call(job).addErrback(lambda failure: results.append(failure.value))
    harness.virtual_time.run(1)
    assert isinstance(results[0], StorageError)


def test_simulated_crash_in_a_job_stops_the_machine_without_delivering_a_result(
    harness,
):
    def job():
        raise SimulatedCrash

    results = []
    harness.worker.call(job).addBoth(results.append)
    harness.virtual_time.run(1)
    assert results == []
    assert harness.crashes == 1


def test_stop_finishes_queued_jobs_and_rejects_new_ones(harness):
    results = []
    harness.worker.call(lambda: "job").addCallback(results.append)
    harness.worker.stop().addCallback(lambda _: results.append("stopped"))
    rejected = harness.worker.call(lambda: "late")
    rejected.addErrback(lambda failure: results.append(failure.type))
    harness.virtual_time.run(1)
    assert results == [StorageError, "job", "stopped"]
    harness.worker.stop().addCallback(lambda _: results.append("again"))
    assert results[-1] == "again"


def test_idle_worker_can_be_stopped(harness):
    results = []
    harness.worker.stop().addCallback(results.append)
    assert results == []
    harness.virtual_time.run(1)
    assert results == [None]


def submit_save(harness, *, sync_seconds=1.0):
    """Submit a job that writes and fsyncs two bytes. Return a list for its result."""
    harness.disk.make_directory("/d")
    file = harness.disk.create("/d/f")
    harness.disk.sync_directory("/d")
    harness.disk.sync_seconds = sync_seconds

    def job():
        file.append(b"ab")
        file.sync()

    results = []
    harness.worker.call(job).addCallback(results.append)
    return results


def test_power_loss_after_fsync_keeps_the_write_but_never_delivers_the_job_result(
    harness,
):
    results = submit_save(harness)
    harness.virtual_time.run(0.76)  # the job runs after 0.25 to 0.75 s
    assert results == []
    assert harness.disk.job is None
    harness.process.end()
    harness.disk.power_cut()
    assert harness.disk.read("/d/f", 0, 9) == b"ab"


def test_power_loss_can_leave_a_job_partly_executed():
    found = set()
    for seed in range(60):
        harness = WorkerHarness()
        harness.disk = FaultyDisk(Random(seed))
        harness.worker = SimulatedWorker(harness.process, harness.disk, Random(2))
        results = submit_save(harness)
        harness.virtual_time.run(0.2)
        harness.process.end()
        harness.disk.power_cut()
        assert results == []
        found.add(harness.disk.read("/d/f", 0, 9))
    assert found >= {b"", b"a", b"ab"}


def test_pending_job_is_interrupted_by_process_exit(harness):
    """Data that the job has written stays readable from the page cache."""
    submit_save(harness)
    harness.virtual_time.run(0.2)
    harness.process.end()
    harness.disk.process_exit()
    assert harness.disk.read("/d/f", 0, 9) in {b"", b"a", b"ab"}
    assert harness.disk.job is None
    harness.disk.append_to("/d/f").append(b"c")  # the disk is still usable
