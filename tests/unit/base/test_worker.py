"""The disk worker thread, tested with a queue in place of the reactor."""

import errno
import select
import threading
import time
from queue import SimpleQueue

import pytest
from twisted.internet.interfaces import IReactorFDSet
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.base.after_reading import AfterReading
from kvd.base.worker import ThreadWorker, WorkerLoad
from kvd.errors import StorageError
from tests.support.polling import WAIT_TIMEOUT_SECONDS


class Reactor:
    """A fake reactor that runs ``callFromThread`` calls on the test's thread."""

    def __init__(self):
        self.calls = SimpleQueue()

    def callFromThread(self, call, *args):
        self.calls.put((call, args))

    def iterate(self):
        call, args = self.calls.get(timeout=WAIT_TIMEOUT_SECONDS)
        call(*args)

    def until(self, deferred):
        results = []
        deferred.addBoth(results.append)
        while not results:
            self.iterate()
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]


@implementer(IReactorFDSet)
class PollingReactor(Reactor):
    """A fake reactor that also polls file descriptors, like Twisted's on Linux."""

    def __init__(self):
        super().__init__()
        self.readers = []

    def addReader(self, reader):
        self.readers.append(reader)

    def removeReader(self, reader):
        self.readers.remove(reader)

    def iterate(self):
        until = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while time.monotonic() < until:
            ready, _, _ = select.select(self.readers, (), (), 0.001)
            for reader in ready:
                assert reader.logPrefix()
                reader.doRead()
            if not self.calls.empty():
                super().iterate()
            elif not ready:
                continue
            return
        raise TimeoutError


@pytest.fixture(params=[Reactor, PollingReactor])
def reactor(request):
    reactor = request.param()
    yield reactor
    assert getattr(reactor, "readers", []) == []


@pytest.fixture
def worker(reactor):
    worker = ThreadWorker(reactor)
    yield worker
    reactor.until(worker.stop())


def test_disk_jobs_run_in_order_on_a_single_worker_thread(reactor, worker):
    seen, fired = [], []

    def job(number):
        seen.append((number, threading.get_ident()))
        return number

    results = [worker.call(lambda n=number: job(n)) for number in range(50)]
    for number, result in enumerate(results):
        result.addCallback(fired.append)
        assert not result.called or fired
        assert number == len(results[: number + 1]) - 1
    reactor.until(results[-1])
    assert [number for number, _ in seen] == list(range(50))
    assert fired == list(range(50))
    (thread,) = {ident for _, ident in seen}
    assert thread != threading.get_ident()


def test_worker_starts_without_a_free_file_descriptor(reactor, worker, monkeypatch):
    """The audit log and backups start their workers at any time."""

    def eventfd(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("os.eventfd", eventfd, raising=False)
    assert reactor.until(worker.call(lambda: 7)) == 7


def test_job_result_is_never_delivered_synchronously(reactor, worker):
    done = threading.Event()
    result = worker.call(done.set)
    assert done.wait(WAIT_TIMEOUT_SECONDS)
    assert not result.called
    reactor.until(result)


def test_job_that_finishes_during_result_delivery_is_delivered_in_the_next_iteration(
    reactor, worker
):
    """Otherwise, back-to-back writes could starve all other work on the reactor."""
    given, followers = [], []

    def follow(_):
        last = threading.Event()
        followers.append(worker.call(lambda: 2).addCallback(given.append))
        worker.call(last.set)
        assert last.wait(WAIT_TIMEOUT_SECONDS)  # The previous job has now completed.
        given.append(1)

    first = worker.call(lambda: 1).addCallback(follow)
    reactor.until(first)
    assert given == [1]
    reactor.until(followers[0])
    assert given == [1, 2]


def test_work_deferred_by_a_disk_job_callback_runs_in_the_same_reactor_iteration(
    reactor,
):
    after_reading = AfterReading(reactor)
    worker = ThreadWorker(reactor, after_reading)
    done = []
    result = worker.call(lambda: 1)
    result.addCallback(lambda _: after_reading.call(lambda: done.append("same turn")))
    reactor.until(result)
    assert done == ["same turn"]
    reactor.until(worker.stop())


def test_failed_job_delivers_its_failure_and_the_next_job_runs(reactor, worker):
    def fail():
        raise StorageError("no", path="/x", offset=3)

    with pytest.raises(StorageError, match="/x at offset 3: no"):
        reactor.until(worker.call(fail))

    def leave():
        raise SystemExit(3)

    with pytest.raises(SystemExit):
        reactor.until(worker.call(leave))
    assert reactor.until(worker.call(lambda: 5)) == 5


def test_stop_finishes_queued_jobs_and_rejects_new_ones(reactor):
    worker = ThreadWorker(reactor)
    gate = threading.Event()
    slow = worker.call(lambda: gate.wait(WAIT_TIMEOUT_SECONDS))
    (thread,) = [item for item in threading.enumerate() if item.name == "kvd-storage"]
    stopping = worker.stop()
    again = worker.stop()
    late = worker.call(lambda: 1)
    assert not late.called
    gate.set()
    assert reactor.until(slow)
    with pytest.raises(StorageError, match="shut down"):
        reactor.until(late)
    reactor.until(stopping)
    reactor.until(again)
    assert not thread.is_alive()
    reactor.until(worker.stop())


def test_worker_starts_no_thread_until_its_first_job(reactor):
    before = threading.active_count()
    worker = ThreadWorker(reactor)
    assert threading.active_count() == before
    reactor.until(worker.stop())


def test_worker_thread_does_not_keep_the_process_alive(reactor, worker):
    assert reactor.until(worker.call(threading.current_thread)).daemon


def test_the_result_of_a_canceled_job_is_dropped(reactor, worker):
    gate = threading.Event()
    result = worker.call(lambda: gate.wait(WAIT_TIMEOUT_SECONDS))
    result.addErrback(lambda _: None)
    result.cancel()
    gate.set()
    assert reactor.until(worker.call(lambda: 7)) == 7


def test_worker_load_reports_queue_length_and_job_duration():
    now = [5.0]
    load = WorkerLoad(lambda: now[0])
    assert (load.pending_jobs, load.current_job_seconds) == (0, 0.0)
    load.submitted += 2

    def job():
        now[0] += 3.0
        return load.pending_jobs, load.current_job_seconds

    assert load.run_timed(job) == (2, 3.0)
    assert (load.pending_jobs, load.current_job_seconds) == (1, 0.0)
    with pytest.raises(ZeroDivisionError):
        load.run_timed(lambda: 1 // 0)
    assert (load.pending_jobs, load.current_job_seconds) == (0, 0.0)
