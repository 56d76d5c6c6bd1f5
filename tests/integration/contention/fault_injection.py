"""
Runs contending workers while injecting faults into them and the cluster.

Members and workers are killed and frozen, and responses are dropped. A seed chooses the
faults and their targets, but the timing is not deterministic.
"""

import os
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.integration.contention.program import WIND_DOWN
from tests.integration.contention.record import RunLog
from tests.integration.contention.worker import OLD_PYTHON, Worker, WorkerFailed
from tests.support.servers import Server

BEGIN_SECONDS = 60.0
SETTLE_SECONDS = 180.0
LOST_SHARE = 0.03
"""Fraction of responses to executed writes that are dropped."""
FAULTS = (
    "kill the leader",
    "kill a follower",
    "freeze the leader",
    "freeze a follower",
    "kill a worker",
    "freeze a worker",
    "freeze a holder",
    "freeze a holder",
)


class FaultInjectionRun:
    """
    One run of workers under fault injection.

    :param servers: a running cluster.
    :param directory: directory for the run's logs.
    :param root: the key directory that contains all keys of the run.
    :param roles: ``module:function`` names. Every worker runs all of them.
    :param seconds: minimum duration of fault injection, which continues until every
        kind of fault has occurred. 0 disables faults.
    :param frozen_seconds: maximum time that a worker is frozen. It must exceed the
        recipes' TTL.
    """

    def __init__(
        self,
        servers: Sequence[Server],
        directory: Path,
        *,
        seed: int,
        root: str,
        roles: Sequence[str],
        workers: int,
        seconds: float,
        frozen_seconds: float = 4.5,
    ) -> None:
        self._servers = list(servers)
        self._directory = directory
        self._random = random.Random(seed)
        self._seconds = seconds
        self._frozen_seconds = frozen_seconds
        self.faults: list[str] = []
        urls = [item.url for item in servers]
        names = [f"w{number}" for number in range(workers)]
        self._workers = [
            Worker(
                name,
                {
                    "directory": str(directory),
                    "roles": list(roles),
                    "seed": seed,
                    "lost_share": LOST_SHARE if seconds else 0,
                    "peers": names,
                    "root": root,
                    "urls": urls[number % len(urls) :] + urls[: number % len(urls)],
                },
                OLD_PYTHON if OLD_PYTHON and number % 2 else sys.executable,
            )
            for number, name in enumerate(names)
        ]

    def run(
        self, enough: Callable[[RunLog], bool], at_rest: Callable[[RunLog], bool]
    ) -> RunLog:
        """
        Start the workers, inject faults, wait for the work to finish, and stop the
        workers.

        :param enough: returns whether enough work has been done to check.
        :param at_rest: returns whether all started work has finished.
        :return: the workers' merged logs.
        :raises WorkerFailed: if a worker fails or a condition is not reached in time.
        """
        self._directory.mkdir(parents=True)
        try:
            for worker in self._workers:
                worker.start()
            self._await(BEGIN_SECONDS, self._all_started)
            self._inject_faults()
            # A worker that was just restarted does not handle SIGTERM yet.
            self._await(BEGIN_SECONDS, self._all_started)
            self._await(SETTLE_SECONDS, enough)
            (self._directory / WIND_DOWN).touch()
            self._await(SETTLE_SECONDS, at_rest)
            for worker in self._workers:
                worker.end()
            for worker in self._workers:
                worker.wait()
        finally:
            for worker in self._workers:
                worker.ensure_killed()
        return self._record()

    def _record(self) -> RunLog:
        killed: dict[str, float] = {}
        for worker in self._workers:
            killed |= worker.killed
        return RunLog.read(self._directory, killed)

    def _await(self, seconds: float, come: Callable[[RunLog], bool]) -> None:
        deadline = time.monotonic() + seconds
        while not come(record := self._record()):
            if broken := record.broken():
                raise WorkerFailed("\n".join(broken))
            if time.monotonic() > deadline:
                raise WorkerFailed(f"not in {seconds} s; {self._log_tail(record)}")
            time.sleep(0.2)

    def _all_started(self, record: RunLog) -> bool:
        started = {note.who for note in record.of("begun")}
        return all(worker.who in started for worker in self._workers)

    @staticmethod
    def _log_tail(record: RunLog) -> str:
        return "\n".join(str(note) for note in record.notes[-30:])

    # -- Fault injection ---------------------------------------------------------------

    def _inject_faults(self) -> None:
        """
        Inject faults in random order until time is up and every kind has occurred.
        """
        end = time.monotonic() + self._seconds
        waiting: list[str] = []
        while time.monotonic() < end or (self._seconds and self._pending_faults):
            if not waiting:
                waiting = self._random.sample(FAULTS, len(FAULTS))
            self._pause(0.2, 0.8)
            fault = waiting.pop()
            self.faults.append(fault)
            how, _, whom = fault.partition(" ")
            if whom == "a worker":
                self._inject_worker_fault(how)
            elif whom == "a holder":
                self._freeze_holder()
            else:
                self._inject_member_fault(how, leads=whom == "the leader")
        while any(worker.thaw_at for worker in self._workers):
            self._pause(0.1, 0.1)
        for server in self._servers:
            server.wait_ready()

    @property
    def _pending_faults(self) -> set[str]:
        """Faults that have not happened yet."""
        return set(FAULTS) - set(self.faults)

    def _inject_worker_fault(self, how: str) -> None:
        """
        Kill and restart a random worker, or freeze it while other faults continue.
        """
        able = [worker for worker in self._workers if worker.thaw_at is None]
        if not able:
            return
        worker = self._random.choice(able)
        if how == "kill":
            worker.kill()
            worker.start()
        else:
            worker.freeze(self._random.uniform(0.5, self._frozen_seconds))

    def _freeze_holder(self) -> None:
        """
        Freeze a current holder for longer than its TTL, so that it must notice the
        loss.
        """
        deadline = time.monotonic() + 1
        while time.monotonic() < deadline:
            holders = self._record().holders()
            found = [item for item in self._workers if item.who in holders]
            found = [item for item in found if item.thaw_at is None]
            if found:
                least = 0.75 * self._frozen_seconds
                seconds = self._random.uniform(least, self._frozen_seconds)
                self._random.choice(found).freeze(seconds)
                return
            self._pause(0.02, 0.02)
        self._inject_worker_fault("freeze")

    def _inject_member_fault(self, how: str, *, leads: bool) -> None:
        names = [item.leader_name() for item in self._servers]
        fitting = [item for item in self._servers if (item.name in names) == leads]
        server = self._random.choice(fitting or self._servers)
        if how == "kill":
            server.kill()
            self._pause(0.0, 1.5)
            server.start()
            server.wait_ready()
        else:
            os.kill(server.pid, signal.SIGSTOP)
            try:
                self._pause(0.3, 2.5)
            finally:
                os.kill(server.pid, signal.SIGCONT)

    def _pause(self, least_seconds: float, most_seconds: float) -> None:
        """Sleep for a random time, resuming frozen workers as they become due."""
        end = time.monotonic() + self._random.uniform(least_seconds, most_seconds)
        while (now := time.monotonic()) < end:
            for worker in self._workers:
                if worker.thaw_at is not None and worker.thaw_at <= now:
                    worker.thaw()
            time.sleep(0.02)
