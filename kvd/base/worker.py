"""Runs blocking disk I/O sequentially on a thread outside the reactor."""

import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFDSet
from twisted.python.failure import Failure

from kvd.base.after_reading import AfterReading
from kvd.errors import StorageError


class Worker(Protocol):
    """
    Runs blocking jobs, such as disk I/O, one at a time and in order.

    Production uses a thread. The simulator's implementation has none.
    """

    def call[T](self, job: Callable[[], T]) -> Deferred[T]:
        """Queue a blocking job. Fires with its result in a later reactor iteration."""

    def call_with_callback(
        self, callback: Callable[[Any], None], job: Callable[[], object]
    ) -> None:
        """
        Queue a job like :meth:`call`, but avoid the cost of a Deferred on hot paths.

        :param callback: receives the result or a Failure. Must not raise.
        """

    def stop(self) -> Deferred[None]:
        """Reject new jobs. Fires when all queued jobs have run."""


class _Reactor(Protocol):
    """The reactor method that the worker thread needs."""

    # This copies the signature of Twisted's reactor, including the Any type and the
    # parameter named ``callable``.
    def callFromThread(self, callable: Callable[..., Any], *args: object) -> None: ...


class _ReactorWaker:
    """
    An eventfd ``IReadDescriptor`` with which the worker thread wakes the reactor.

    It does half as much work per wakeup as ``callFromThread``. This matters because the
    worker thread holds the GIL during that work, which blocks the reactor thread.

    :param reactor: a reactor that provides ``IReactorFDSet``.
    """

    def __init__(self, reactor: Any, on_wake: Callable[[], None]) -> None:  # noqa: ANN401
        self._reactor = reactor
        self._on_wake = on_wake
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        reactor.addReader(self)

    def wake(self) -> None:
        """
        Make the reactor thread call ``on_wake``. Several wakeups may be coalesced.
        """
        os.eventfd_write(self._descriptor, 1)

    def fileno(self) -> int:
        return self._descriptor

    def logPrefix(self) -> str:
        return "storage"

    def doRead(self) -> None:
        os.eventfd_read(self._descriptor)
        self._on_wake()

    def connectionLost(self, reason: Failure) -> None:
        """Ignore the disconnect notification that the reactor sends at shutdown."""

    def close(self) -> None:
        self._reactor.removeReader(self)
        os.close(self._descriptor)


class ThreadWorker:
    """
    Implements :class:`Worker` with a dedicated thread.

    The thread starts with the first job. It exits after :meth:`stop`, and never keeps
    the process alive: every job must be safe to interrupt, as by ``kill -9``.

    :param after_reading: lets job results be handled as one batch, like data read from
        a socket.
    :param name: the name of the thread.
    """

    def __init__(
        self,
        reactor: _Reactor,
        after_reading: AfterReading | None = None,
        *,
        name: str = "kvd-storage",
    ) -> None:
        self._reactor = reactor
        self._after_reading = after_reading
        self._name = name
        # Typed as Any because each job has its own result type.
        self._jobs: SimpleQueue[
            tuple[Callable[[], Any], Callable[[Any], None]] | None
        ] = SimpleQueue()
        # The completed jobs that the reactor thread has yet to handle, as pairs of
        # callback and result (or Failure).
        self._results: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._waker: _ReactorWaker | None = (
            # The waker stays None if the reactor or operating system lacks eventfd
            # support, or if the process has no file descriptor left.
            None
        )
        self._worker_thread: Thread | None = None
        self._stopping = False
        self._stopped = False
        self._waiting: list[Deferred[None]] = []

    def call[T](self, job: Callable[[], T]) -> Deferred[T]:
        done: Deferred[T] = Deferred()
        self.call_with_callback(done.callback, job)
        return done

    def call_with_callback(
        self, callback: Callable[[Any], None], job: Callable[[], object]
    ) -> None:
        if self._stopping:
            failure = Failure(StorageError("storage has been shut down"))
            self._reactor.callFromThread(callback, failure)
            return
        if self._worker_thread is None:
            if hasattr(os, "eventfd") and IReactorFDSet.providedBy(self._reactor):
                with suppress(OSError):
                    self._waker = _ReactorWaker(self._reactor, self._on_results_ready)
            self._worker_thread = Thread(target=self._run, name=self._name, daemon=True)
            self._worker_thread.start()
        self._jobs.put((job, callback))

    def stop(self) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self._waiting.append(done)
        if self._worker_thread is None or self._stopped:
            self._reactor.callFromThread(self._on_thread_exit)
        if not self._stopping:
            self._stopping = True
            self._jobs.put(None)
        return done

    def _run(self) -> None:
        take, put = self._jobs.get, self._results.append
        waker = self._waker
        while (item := take()) is not None:
            job, callback = item
            try:
                result = job()
            except BaseException:  # noqa: BLE001 -- passed to the callback
                result = Failure()
            put((callback, result))
            if waker is not None:
                waker.wake()
            else:
                self._reactor.callFromThread(self._on_results_ready)
        self._reactor.callFromThread(self._on_thread_exit)

    def _on_results_ready(self) -> None:
        if self._after_reading is None:
            self._deliver_results()
        else:
            self._after_reading.read(self._deliver_results)

    def _deliver_results(self) -> None:
        results = self._results
        # Deliver only the results that are ready now. Jobs that complete in the
        # meantime wake the reactor again, so other work can run in between.
        for _ in range(len(results)):
            callback, result = results.popleft()
            callback(result)

    def _on_thread_exit(self) -> None:
        self._stopped = True
        if self._worker_thread is not None:
            self._worker_thread.join()
        self._on_results_ready()
        if self._waker is not None:
            self._waker.close()
            self._waker = None
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done.callback(None)


class WorkerLoad:
    """
    The queue length and current job duration of a worker, for metrics.

    Each counter is written by only one thread, so no lock is needed.

    :ivar submitted: the number of jobs submitted, counted by the reactor thread.
    :ivar done: the number of jobs completed, counted by the worker thread.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._since: float | None = None
        self.submitted = 0
        self.done = 0

    def run_timed[T](self, job: Callable[[], T]) -> T:
        """Run a job on the worker thread, recording its start time and completion."""
        self._since = self._seconds()
        try:
            return job()
        finally:
            self._since = None
            self.done += 1

    @property
    def pending_jobs(self) -> int:
        """The number of jobs that are queued or running."""
        return self.submitted - self.done

    @property
    def current_job_seconds(self) -> float:
        """How long the current job has been running, or 0 if the worker is idle."""
        since = self._since
        return 0.0 if since is None else max(0.0, self._seconds() - since)
