"""An audit log that tests can read back, written without a thread."""

import json
from pathlib import Path

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import Clock

from kvd.features.audit.log import WRITE_SECONDS, AuditLog
from tests.support.client_port import NOW_NS


class Worker:
    """
    A fake worker thread that runs jobs immediately, or queues them while it hangs.
    """

    def __init__(self) -> None:
        self.hangs = False
        self.waiting: list[tuple[object, Deferred]] = []

    def call(self, job) -> Deferred:
        if not self.hangs:
            return maybeDeferred(job)
        done: Deferred = Deferred()
        self.waiting.append((job, done))
        return done

    def go_on(self) -> None:
        self.hangs = False
        waiting, self.waiting = self.waiting, []
        for job, done in waiting:
            maybeDeferred(job).chainDeferred(done)

    def stop(self) -> Deferred:
        return Deferred() if self.hangs else succeed(None)


class AuditLines:
    """
    An audit log in a temporary directory, with helpers to read its lines.

    :ivar log: the ``AuditLog`` to pass to the code under test.
    """

    def __init__(self, directory: Path, **options) -> None:
        self.path = directory / "audit.log"
        self.clock = Clock()
        self.worker = Worker()
        self._seen = 0
        self.log = AuditLog(
            str(self.path),
            worker=self.worker,
            clock=self.clock,
            wall_time_ns=lambda: NOW_NS + 7_000_000,
            **options,
        )
        self.log.open()

    @property
    def text(self) -> str:
        """Flush the audit log, and return its entire contents."""
        self.clock.advance(WRITE_SECONDS)
        return self.path.read_text()

    def take(self) -> list[dict[str, object]]:
        """Return the entries written since the last call, without their timestamps."""
        lines = self.text.splitlines()[self._seen :]
        self._seen += len(lines)
        found = [json.loads(line) for line in lines]
        for entry in found:
            assert entry.pop("time") == "2023-11-14T22:13:20.007Z"
        return found
