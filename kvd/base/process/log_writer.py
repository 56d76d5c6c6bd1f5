"""Writes to a log destination from a thread, because any destination can block."""

import time
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread
from typing import Final

from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel
from zope.interface import implementer

EVENTS_MAX: Final = 10_000
"""How many events may wait. Critical ones, which explain an exit, get twice as many."""


@implementer(ILogObserver)
class LogWriter:
    """
    Passes events to a blocking observer in order, and counts those that it must drop.

    Any thread may log. The writer does not use the reactor, because it outlives it.
    """

    def __init__(self, observer: ILogObserver) -> None:
        self._observer = observer
        self._jobs: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._dropped = 0

    def start(self) -> None:
        """Start the thread, which never keeps the process alive."""
        Thread(target=self._run, name="kvd-log", daemon=True).start()

    def __call__(self, event: LogEvent) -> None:
        is_critical = event["log_level"] is LogLevel.critical
        if self._jobs.qsize() < EVENTS_MAX * (2 if is_critical else 1):
            # The event is copied, because an observer may change it.
            self.call(partial(self._observer, dict(event)))
        else:
            self._dropped += 1

    def call(self, job: Callable[[], object]) -> None:
        """Run a function on the thread, after the events that are waiting."""
        self._jobs.put(job)

    def flush(self, deadline: float) -> bool:
        """Wait for the events so far, and return False at a monotonic deadline."""
        done = Event()
        self.call(self._report_dropped)
        self.call(done.set)
        return done.wait(deadline - time.monotonic())

    def _run(self) -> None:
        while True:
            try:
                self._jobs.get()()
                if self._jobs.empty():
                    self._report_dropped()
            except Exception:  # noqa: BLE001 -- there is nowhere to report it
                self._dropped += 1

    def _report_dropped(self) -> None:
        if count := self._dropped:
            Logger(__name__, observer=self._observer).error(
                "dropped {count} log lines, because this output was slow or failed",
                count=count,
            )
            self._dropped -= count
