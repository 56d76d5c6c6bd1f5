"""
Measures how soon a cluster accepts writes again after a fault of its leader.

A gRPC client starts a put through a follower every 10 ms, whether or not earlier puts
have completed, and never retries. A client that waited for each put would measure its
own timeout instead, whenever a put is lost with the leader.
"""

import threading
import time
from collections.abc import Sequence
from itertools import pairwise
from queue import SimpleQueue
from statistics import median
from typing import Self

import attrs
import grpc

from bench.faults import FAULTS
from bench.table import BenchFailed
from bench.v3_loads import V3Client
from kvd.store.protobuf import messages as pb
from tests.support.servers import Server, start_all

HEADINGS = ("server", "pause ms", "min", "max", "failed puts", "min", "max")
KEY = b"key"
INTERVAL_SECONDS = 0.01
TIMEOUT_SECONDS = 2
SETTLE_SECONDS = 0.5
RECOVERY_SECONDS_MAX = 30


@attrs.frozen
class Case:
    """
    One of the ``FAULTS``, at the leader.

    :ivar seconds: the fault lasts this long, and then until a put succeeds.
    """

    members: int
    fault: str
    seconds: float = 2

    @property
    def name(self) -> str:
        return f"failover with {self.members} members, {self.fault}"


CASES = (
    *(Case(3, fault) for fault in ("crash", "restart", "silence", "partition")),
    # Includes the leadership transfer that kvd starts after about 8 seconds.
    Case(3, "frozen disk", seconds=10),
    *(Case(5, fault) for fault in ("crash", "silence")),
)


@attrs.frozen
class Outcome:
    """The time at which a put completed, and whether it succeeded."""

    seconds: float
    is_acknowledged: bool


@attrs.frozen
class Failover:
    """
    The result of one round.

    :ivar pause_ms: the longest time between two acknowledged puts.
    :ivar failed: the puts that were rejected or timed out.
    """

    pause_ms: float
    failed: int


def evaluate(outcomes: Sequence[Outcome], applied: int) -> Failover:
    """
    Return the result of a round in which the cluster has applied ``applied`` puts.

    :raises BenchFailed: a write is missing, or was applied twice.
    """
    times = sorted(put.seconds for put in outcomes if put.is_acknowledged)
    if not len(times) <= applied <= len(outcomes):
        raise BenchFailed(
            f"of {len(outcomes)} puts, {len(times)} succeeded and {applied} applied"
        )
    pause = max(later - earlier for earlier, later in pairwise(times))
    return Failover(1e3 * pause, len(outcomes) - len(times))


class _Writer:
    """Starts puts at a fixed interval, and records their outcomes."""

    def __init__(self, client: V3Client) -> None:
        self._put = client.call("KV/Put")
        self._completed: SimpleQueue[Outcome] = SimpleQueue()
        self._acknowledged = threading.Event()
        self._stopped = threading.Event()
        self._started = 0
        self._thread = threading.Thread(target=self._start_puts)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def finish(self) -> list[Outcome]:
        """Start no more puts, and return the outcomes once all puts have completed."""
        self.__exit__()
        return [self._completed.get() for _ in range(self._started)]

    def wait_for_acknowledgment(self) -> None:
        self._acknowledged.clear()
        if not self._acknowledged.wait(RECOVERY_SECONDS_MAX):
            raise BenchFailed(f"no put succeeded for {RECOVERY_SECONDS_MAX} seconds")

    def _start_puts(self) -> None:
        request, due = pb.PutRequest(key=KEY, value=b"value"), time.monotonic()
        while not self._stopped.wait(due - time.monotonic()):
            self._put.future(request, TIMEOUT_SECONDS).add_done_callback(self._record)
            self._started += 1
            due += INTERVAL_SECONDS

    def _record(self, put: grpc.Future) -> None:
        outcome = Outcome(time.monotonic(), put.exception() is None)
        self._completed.put(outcome)
        if outcome.is_acknowledged:
            self._acknowledged.set()


def measure(members: Sequence[Server], case: Case) -> Failover:
    """
    Start a cluster, and write through a follower during one fault.

    :raises BenchFailed: the cluster broke a guarantee, or did not recover.
    """
    for member in members:
        # Finds the leader. A configuration file turns it off in etcd 3.4 and 3.5.
        member.options["enable-grpc-gateway"] = True
    with FAULTS[case.fault](members) as inject:
        start_all(members)
        name = members[0].leader_name()
        follower, *_, leader = sorted(members, key=lambda member: member.name == name)
        with V3Client(follower.port) as client, _Writer(client) as writer:
            writer.wait_for_acknowledgment()
            time.sleep(SETTLE_SECONDS)
            with inject(leader):
                time.sleep(case.seconds)
                writer.wait_for_acknowledgment()
                outcomes = writer.finish()
                read = client.call("KV/Range")
                found = read(pb.RangeRequest(key=KEY), RECOVERY_SECONDS_MAX)
    return evaluate(outcomes, pb.RangeResponse.FromString(found).kvs[0].version)


def summarize(rounds: Sequence[Failover]) -> list[str]:
    """Return the table cells for the rounds of one server."""
    pauses = [result.pause_ms for result in rounds]
    failed = [result.failed for result in rounds]
    return [
        f"{statistic(values):.0f}"
        for values in (pauses, failed)
        for statistic in (median, min, max)
    ]
