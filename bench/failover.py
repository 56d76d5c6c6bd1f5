"""
Measures what a Python application notices when one member fails.

The application has one blocking client with default limits and all endpoints. It holds
a lock, while one thread writes and another one reads. It never retries by itself.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from itertools import pairwise
from statistics import median

import attrs

from bench.faults import FAULTS
from bench.table import BenchFailed
from kvd.client import ClientError
from kvd.client.sync import Client
from tests.support.servers import Server, start_all

HEADINGS = (
    "server",
    "write pause ms",
    "spread",
    "failed",
    "at most",
    "read pause ms",
    "locks lost",
)
LOCK_TTL = 10
FAULT_SECONDS = LOCK_TTL + 2
"""Longer than the lock's TTL and the client's timeout, so that both can expire."""
SETTLE_SECONDS = 1.5
THINK_SECONDS = 0.01


@attrs.frozen
class Case:
    """
    One of the ``FAULTS``. The application starts at a follower.

    :ivar at_leader: False if the fault is at that follower.
    """

    members: int
    fault: str
    at_leader: bool

    @property
    def name(self) -> str:
        place = "" if self.at_leader else " at own member"
        return f"failover with {self.members} members, {self.fault}{place}"


CASES = (
    *(Case(3, fault, at_leader) for at_leader in (True, False) for fault in FAULTS),
    *(Case(5, fault, at_leader=True) for fault in ("crash", "restart", "silence")),
)


@attrs.frozen
class Failover:
    """
    What the application noticed. A pause is the longest time without a success.

    :ivar failed: the reads and writes that raised an error.
    """

    write_pause_ms: float
    read_pause_ms: float
    failed: int
    has_lost_lock: bool


@attrs.define
class Workload:
    """Writes one key, and checks each read against the writes that preceded it."""

    _client: Client
    _started: int = 0
    _acknowledged: int = 0

    def write(self) -> None:
        self._started += 1
        self._client.put("key", "value")
        self._acknowledged += 1

    def read(self) -> None:
        """:raises BenchFailed: a write is missing, or was applied twice."""
        acknowledged = self._acknowledged
        found = self._client.get("key")
        applied = 0 if found is None else found.version
        if not acknowledged <= applied <= self._started:
            raise BenchFailed(
                f"of {self._started} puts, {acknowledged} succeeded and "
                f"{applied} applied"
            )


def measure(members: Sequence[Server], case: Case) -> Failover:
    """
    Start a cluster, and run the application through one fault.

    :raises BenchFailed: the cluster broke a guarantee, or did not recover.
    """
    for member in members:
        # A configuration file turns it off by default in etcd 3.4 and 3.5.
        member.options["enable-grpc-gateway"] = True
    with FAULTS[case.fault](members) as inject:
        start_all(members)
        name = members[0].leader_name()
        ordered = sorted(members, key=lambda member: member.name == name)
        try:
            with Client([member.url for member in ordered]) as client:
                return _run(client, inject(ordered[-1 if case.at_leader else 0]))
        except ClientError as error:
            raise BenchFailed(f"a request failed without a fault: {error}") from None


def summarize(rounds: Sequence[Failover]) -> list[str]:
    """Return the table cells for the rounds of one server."""
    pauses = [result.write_pause_ms for result in rounds]
    failed = [result.failed for result in rounds]
    return [
        f"{median(pauses):.0f}",
        f"{min(pauses):.0f} .. {max(pauses):.0f}",
        f"{median(failed):.0f}",
        str(max(failed)),
        f"{median(result.read_pause_ms for result in rounds):.0f}",
        str(sum(result.has_lost_lock for result in rounds)),
    ]


def _run(client: Client, fault: AbstractContextManager[None]) -> Failover:
    workload, done = Workload(client), threading.Event()
    time.sleep(SETTLE_SECONDS)
    held = client.lock("lock", ttl=LOCK_TTL)
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(_repeat, workload.write, done)
        reader = threads.submit(_repeat, workload.read, done)
        try:
            time.sleep(SETTLE_SECONDS)
            with fault:
                time.sleep(FAULT_SECONDS)
            # A member that returns can disturb the others, or apply old requests.
            time.sleep(SETTLE_SECONDS)
        finally:
            done.set()
    write_pause_ms, failed_writes = writer.result()
    read_pause_ms, failed_reads = reader.result()
    workload.read()
    has_lost_lock = not held.is_held or client.get(held.key) is None
    held.release()
    return Failover(
        write_pause_ms, read_pause_ms, failed_writes + failed_reads, has_lost_lock
    )


def _repeat(request: Callable[[], None], done: threading.Event) -> tuple[float, int]:
    """Repeat a request. Return the longest pause in ms, and the number of errors."""
    times, failed = [time.monotonic()], 0
    while not done.wait(THINK_SECONDS):
        try:
            request()
        except ClientError:
            failed += 1
        else:
            times.append(time.monotonic())
    times.append(time.monotonic())
    return 1e3 * max(later - earlier for earlier, later in pairwise(times)), failed
