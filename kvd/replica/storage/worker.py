"""Runs blocking disk work one job after the other, off the reactor."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Any, Protocol, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFDSet
from twisted.python.failure import Failure

from kvd.base.after_reading import AfterReading
from kvd.errors import StorageError

T = TypeVar("T")


class Worker(Protocol):
    """Runs jobs one at a time in the order given; simulation has its own."""

    def call(self, job: Callable[[], T]) -> Deferred[T]:
        """Queue a job; fires, in a later turn of the reactor, with its result."""

    def call_with_callback(
        self, callback: Callable[[Any], None], job: Callable[[], object]
    ) -> None:
        """
        Queue a job as :meth:`call`, without a Deferred, for the busiest one.

        :param callback: takes the result, or a Failure; never raises.
        """

    def stop(self) -> Deferred[None]:
        """Refuse new jobs; fires when every job given before has run."""


class _Reactor(Protocol):
    """The part of a reactor that is needed here; all real ones have it."""

    # Any, and a name that shadows a builtin: these are Twisted's own signatures.
    def callFromThread(self, callable: Callable[..., Any], *args: object) -> None: ...

    def addSystemEventTrigger(
        self,
        phase: str,
        eventType: str,
        callable: Callable[..., Any],
    ) -> object: ...


class _ReactorWaker:
    """
    Calls the reactor's thread from the worker's; provides Twisted's ``IReadDescriptor``.

    As ``callFromThread`` does, in half as many steps: while the worker's thread takes its
    own, it holds the interpreter's lock, and the reactor's thread waits.

    :param reactor: a reactor that reads descriptors.
    """

    def __init__(self, reactor: Any, on_wake: Callable[[], None]) -> None:  # noqa: ANN401
        self._reactor = reactor
        self._on_wake = on_wake
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        reactor.addReader(self)

    def wake(self) -> None:
        """Have the reactor's thread call ``on_wake``; several rings may cause one call."""
        os.eventfd_write(self._descriptor, 1)

    def fileno(self) -> int:
        return self._descriptor

    def logPrefix(self) -> str:
        return "storage"

    def doRead(self) -> None:
        os.eventfd_read(self._descriptor)
        self._on_wake()

    def connectionLost(self, reason: Failure) -> None:
        """The reactor stops, and listens no more."""

    def close(self) -> None:
        self._reactor.removeReader(self)
        os.close(self._descriptor)


class ThreadWorker:
    """
    A worker with one thread of its own; provides :class:`Worker`.

    The thread starts with the first job, and ends with :meth:`stop` or, without
    that call, after the reactor's shutdown, so that it never holds the process up.

    :param after_reading: orders the work within a turn: the results of jobs are handled
        together, like data that has arrived.
    :param name: name of the thread.
    :param daemon: the process may end amid a job.
    """

    def __init__(
        self,
        reactor: _Reactor,
        after_reading: AfterReading | None = None,
        *,
        name: str = "kvd-storage",
        daemon: bool = False,
    ) -> None:
        self._reactor = reactor
        self._after_reading = after_reading
        self._name = name
        self._daemon = daemon
        # Any: each job has its own kind of result.
        self._jobs: SimpleQueue[
            tuple[Callable[[], Any], Callable[[Any], None]] | None
        ] = SimpleQueue()
        # Who is told of each finished job, with its result, which may be a Failure.
        self._results: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._waker: _ReactorWaker | None = (
            None  # None if the reactor or the system has none
        )
        self._worker_thread: Thread | None = None
        self._stopping = False
        self._stopped = False
        self._waiting: list[Deferred[None]] = []

    def call(self, job: Callable[[], T]) -> Deferred[T]:
        done: Deferred[T] = Deferred()
        self.call_with_callback(done.callback, job)
        return done

    def call_with_callback(
        self, callback: Callable[[Any], None], job: Callable[[], object]
    ) -> None:
        if self._stopping:
            failure = Failure(StorageError("storage has been shut down"))  # type: ignore[no-untyped-call]  # Twisted's
            self._reactor.callFromThread(callback, failure)
            return
        if self._worker_thread is None:
            if hasattr(os, "eventfd") and IReactorFDSet.providedBy(self._reactor):
                self._waker = _ReactorWaker(self._reactor, self._report)
            self._worker_thread = Thread(
                target=self._run, name=self._name, daemon=self._daemon
            )
            self._worker_thread.start()
            self._reactor.addSystemEventTrigger("after", "shutdown", self._finish)
        self._jobs.put((job, callback))

    def stop(self) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self._waiting.append(done)
        if self._worker_thread is None or self._stopped:
            self._reactor.callFromThread(self._on_thread_exit)
        self._finish()
        return done

    def _finish(self) -> None:
        if not self._stopping:
            self._stopping = True
            self._jobs.put(None)

    def _run(self) -> None:
        take, put = self._jobs.get, self._results.append
        waker = self._waker
        while (item := take()) is not None:
            job, callback = item
            try:
                result = job()
            except BaseException:  # noqa: BLE001 -- it goes where the caller listens
                result = Failure()  # type: ignore[no-untyped-call]  # as Twisted has it
            put((callback, result))
            if waker is not None:
                waker.wake()
            else:
                self._reactor.callFromThread(self._report)
        self._reactor.callFromThread(self._on_thread_exit)

    def _report(self) -> None:
        if self._after_reading is None:
            self._deliver_results()
        else:
            self._after_reading.read(self._deliver_results)

    def _deliver_results(self) -> None:
        results = self._results
        # Jobs that end meanwhile cause another call, after other work has had its turn.
        for _ in range(len(results)):
            callback, result = results.popleft()
            callback(result)

    def _on_thread_exit(self) -> None:
        self._stopped = True
        if self._worker_thread is not None:
            self._worker_thread.join()
        self._report()
        if self._waker is not None:
            self._waker.close()
            self._waker = None
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done.callback(None)


class WorkerLoad:
    """
    The load of one worker; each number is changed by one thread only.

    :ivar submitted: number of jobs given, counted by the reactor's thread.
    :ivar done: number of jobs done, counted by the worker's thread.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._since: float | None = None
        self.submitted = 0
        self.done = 0

    def run_timed(self, job: Callable[[], T]) -> T:
        """Run a job on the worker."""
        self._since = self._seconds()
        try:
            return job()
        finally:
            self._since = None
            self.done += 1

    @property
    def jobs(self) -> int:
        """The number of jobs that are not done yet."""
        return self.submitted - self.done

    @property
    def job_seconds(self) -> float:
        """The duration of the present job so far, 0 if there is none."""
        since = self._since
        return 0.0 if since is None else max(0.0, self._seconds() - since)
