"""
Benchmarks large v3 stores, on one server at a time.

``python -m bench run --large`` measures maintenance operations with a million keys,
while another process puts one key every 20 ms to measure latency. ``--sizing`` measures
the memory, disk space and time that a member needs for a store of a given size.

The first loads keys of 256 bytes, lists pages, overwrites and compacts, lets 10,000
leases expire at once, and kills and restarts the server.

The second loads one member with values of 4 KiB, 16 to a transaction. It kills and
restarts the member, waits until it has written its snapshot, and adds a second member.
With ``--single-puts``, the restart replays more entries. With ``--follower``, the
member restarts once the other two have written their snapshots, and the new member is
the fourth.
"""

import multiprocessing
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random

import attrs
import grpc

from bench.conditions import iteration_counts, longest_iteration
from bench.table import BenchFailed, Measurement
from bench.v3_loads import PREFIX_END, V3Client, key_of, load_keys, new_put, put_keys
from kvd.replica.node.loop.snapshots import IDLE_SECONDS
from kvd.store.protobuf import messages as pb
from tests.support.servers import Implementation, Server, start_all

PROBE_SECONDS = 0.02
TIMES_MIN = 20  # phases with fewer latency samples report no latency
TIMEOUT_SECONDS = 300.0
SETTLE_SECONDS = 2.0
PAGES, PAGE_KEYS = 40, 500
LEASES_END_AFTER_SECONDS = 30  # from the first grant; granting all takes some seconds
LEASED, LEASED_END = b"/leased/", b"/leased0"
SIZING_PUTS_IN_TXN = 16
SIZING_TIMEOUT_SECONDS = 1800
# Members have settled once they write almost nothing for this long. kvd may start a
# snapshot after IDLE_SECONDS, and etcd adds no member within 5 s of a restart.
QUIET_SECONDS = IDLE_SECONDS + 3
QUIET_BYTES = 1 << 20
_GIGABYTE = 1e9

# -- Maintenance with a million keys ---------------------------------------------------


@attrs.frozen
class Scale:
    """
    The size of the large-store benchmark.

    :ivar leases: the number of leases that expire together, each with one key.
    :ivar rest_seconds: the idle time after loading the keys.
    """

    keys: int = 1_000_000
    leases: int = 10_000
    rest_seconds: int = 60


type Phase = Callable[[Server, Scale], Iterator[float | None]]
"""
A generator that sets up a phase, yields, and then does the work that is measured.

It may yield its own result at the end. Otherwise, the result is the elapsed time.
"""


def _load(server: Server, scale: Scale) -> Iterator[None]:
    yield
    load_keys(server, scale.keys)


def _idle_cpu_time(server: Server, scale: Scale) -> Iterator[float | None]:
    started = server.cpu_seconds()
    yield None
    time.sleep(scale.rest_seconds)
    yield server.cpu_seconds() - started


def _total_cpu_time(server: Server, _scale: Scale) -> Iterator[float | None]:
    """Report total CPU time, since etcd persists during a load and kvd after it."""
    yield None
    yield server.cpu_seconds()


def _list(server: Server, scale: Scale) -> Iterator[None]:
    """Read pages from all over the key space, at one fixed revision."""
    with V3Client(server.port) as client:
        call_range = client.call("KV/Range")
        first = pb.RangeResponse.FromString(call_range(pb.RangeRequest(key=key_of(0))))
        yield
        for begin in range(0, scale.keys, scale.keys // PAGES):
            call_range(
                pb.RangeRequest(
                    key=key_of(begin),
                    range_end=PREFIX_END,
                    limit=PAGE_KEYS,
                    revision=first.header.revision,
                )
            )


def _compact(server: Server, scale: Scale) -> Iterator[None]:
    """Compact a store in which a fifth of the keys have been overwritten."""
    load_keys(server, scale.keys // 5)
    with V3Client(server.port) as client:
        last = pb.PutResponse.FromString(client.call("KV/Put")(new_put(key_of(0))))
        yield
        revision = last.header.revision
        compact = client.call("KV/Compact")
        compact(pb.CompactionRequest(revision=revision, physical=True))


def _expire_leases(server: Server, scale: Scale) -> Iterator[None]:
    """Measure the time from a mass lease expiry until all leased keys are deleted."""
    end = time.monotonic() + LEASES_END_AFTER_SECONDS
    with V3Client(server.port) as client:
        client.call_each(
            "Lease/LeaseGrant",
            (
                pb.LeaseGrantRequest(ID=number, TTL=round(end - time.monotonic()))
                for number in range(1, scale.leases + 1)
            ),
        )
        client.call_each(
            "KV/Put",
            (
                new_put(LEASED + b"%d" % number, lease=number)
                for number in range(1, scale.leases + 1)
            ),
        )
        time.sleep(max(0.0, end - time.monotonic()))
        yield
        count = client.call("KV/Range")
        leased = pb.RangeRequest(key=LEASED, range_end=LEASED_END, count_only=True)
        while pb.RangeResponse.FromString(count(leased)).count:
            time.sleep(0.05)


def _restart(server: Server, scale: Scale) -> Iterator[None]:
    yield
    server.kill()
    server.start()
    server.wait_ready()
    with V3Client(server.port) as client:
        client.call("KV/Range")(pb.RangeRequest(key=key_of(scale.keys - 1)))


def _memory(server: Server, _scale: Scale) -> Iterator[float | None]:
    yield None
    yield server.resident_bytes()


PHASES: dict[str, tuple[str, Phase]] = {
    "load": ("s", _load),
    "CPU time, minute after load": ("s", _idle_cpu_time),
    "CPU time, total so far": ("s", _total_cpu_time),
    "memory": ("bytes", _memory),
    "paginated list": ("s", _list),
    "compaction": ("s", _compact),
    "mass lease expiry": ("s", _expire_leases),
    "restart after kill -9": ("s", _restart),
    "memory after restart": ("bytes", _memory),
}


def measure_phases(
    server: Server, scale: Scale
) -> Iterator[tuple[str, Measurement, float]]:
    """
    Run all phases on a freshly started server.

    :returns: for each phase, its name, its result with the probe's put latencies, and
        kvd's longest event-loop iteration including setup (0 for etcd).
    """
    with _latency_probe(server) as take_latencies:
        for name, (_, phase) in PHASES.items():
            before, pid = _read_iteration_counts(server), server.pid
            steps = phase(server, scale)
            next(steps)
            take_latencies()
            started = time.monotonic()
            own = next(steps, None)
            took = time.monotonic() - started
            times = sorted(take_latencies())
            if len(times) < TIMES_MIN:
                times = [0.0]  # not measured
            p50, p99 = (times[len(times) * part // 100] * 1e3 for part in (50, 99))
            iterations = _read_iteration_counts(server)
            if server.pid == pid:
                iterations -= before
            yield (
                name,
                Measurement(took if own is None else own, p50, p99),
                longest_iteration(iterations),
            )


def _read_iteration_counts(server: Server) -> Counter[float]:
    # Metrics need modules that a member imports only after it starts serving.
    time.sleep(SETTLE_SECONDS)
    status = 0
    while status != 200:
        status, _, metrics = server.fetch("/metrics")
    return iteration_counts(metrics)


@contextmanager
def _latency_probe(server: Server) -> Iterator[Callable[[], list[float]]]:
    """Put a key every 20 ms, and yield a function that collects the new latencies."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    probe = context.Process(target=_probe, args=(server.port, theirs), daemon=True)
    probe.start()

    def take_latencies() -> list[float]:
        ours.send(None)
        latencies: list[float] = ours.recv()
        return latencies

    try:
        yield take_latencies
    finally:
        probe.kill()
        probe.join()


def _probe(port: int, pipe: Connection) -> None:
    with V3Client(port) as client:
        put, request = client.call("KV/Put"), new_put(b"/probe")
        times: list[float] = []
        due = time.monotonic()
        while True:
            if pipe.poll(max(0.0, due - time.monotonic())):
                pipe.recv()
                pipe.send(times)
                times, due = [], time.monotonic()
                continue
            # Send puts without waiting for responses, as independent clients would.
            future = put.future(request, timeout=TIMEOUT_SECONDS, wait_for_ready=True)
            future.add_done_callback(partial(_record_latency, times, due))
            due += PROBE_SECONDS


def _record_latency(times: list[float], due: float, future: grpc.Future) -> None:
    if future.code() is grpc.StatusCode.OK:  # fails if the server was killed
        times.append(time.monotonic() - due)


# -- Sizing ----------------------------------------------------------------------------


@attrs.frozen
class SizingCase:
    """
    A store, and how it is loaded.

    :ivar gigabytes: the total size of the values.
    :ivar is_shuffled: whether the keys arrive in random order.
    :ivar has_single_puts: whether each key has its own request, and so its own entry.
    :ivar members: the size of the cluster. Above 1, a follower is measured.
    """

    gigabytes: float
    value_bytes: int
    is_shuffled: bool
    has_single_puts: bool
    members: int

    @property
    def name(self) -> str:
        """The heading of the case's results."""
        parts = [f"{self.gigabytes:g} GB"]
        if self.has_single_puts:
            parts.append("single puts")
        if self.members > 1:
            parts.append(f"follower of {self.members}")
        return ", ".join(parts)


def measure_sizing(
    members: Sequence[Server], learner: Server, case: SizingCase
) -> Iterator[tuple[str, float]]:
    """
    Load a cluster, kill and restart a member, add a learner, and yield named results.

    :param members: not started yet, and configured as one cluster with ``learner``.
    """
    numbers = list(range(round(case.gigabytes * _GIGABYTE / case.value_bytes)))
    if case.is_shuffled:
        Random(0).shuffle(numbers)
    last_key = key_of(numbers[-1])
    _configure_sizing(members, learner, case)

    started = time.monotonic()
    start_all(members)
    leader = _leader(members)
    measured = next((member for member in members if member is not leader), leader)
    _load_store(leader, numbers, case)
    _wait_for_key(measured, pb.RangeRequest(key=last_key))
    yield from _costs("load", measured, started)
    yield "load, GB written", _bytes_written(measured) / _GIGABYTE
    measured.kill()
    files = measured.location.directory.rglob("*")
    yield "load, GB on disk", sum(f.stat().st_blocks * 512 for f in files) / _GIGABYTE

    _settle([member for member in members if member is not measured])
    started = time.monotonic()
    measured.start()
    _wait_for_key(measured, pb.RangeRequest(key=last_key))
    yield from _costs("restart", measured, started)

    _settle(members)
    yield from _add_learner(_leader(members), learner, last_key)


def _configure_sizing(
    members: Sequence[Server], learner: Server, case: SizingCase
) -> None:
    quota_bytes = round((1 + 4 * case.gigabytes) * _GIGABYTE)
    for member in (*members, learner):
        member.options["quota-backend-bytes"] = quota_bytes
        if member.implementation is Implementation.ETCD:
            # The default since etcd 3.6. Older releases would never take a snapshot
            # during this load, and keep the whole log in memory.
            member.options["snapshot-count"] = 10_000
    initial = ",".join(f"{member.name}={_peer_url(member)}" for member in members)
    for member in members:
        member.options["initial-cluster"] = initial
    learner.options["initial-cluster-state"] = "existing"


def _leader(members: Sequence[Server]) -> Server:
    name = members[0].leader_name()
    return next(member for member in members if member.name == name)


def _load_store(leader: Server, numbers: Sequence[int], case: SizingCase) -> None:
    value = b"v" * case.value_bytes
    if case.has_single_puts:
        puts = (pb.PutRequest(key=key_of(number), value=value) for number in numbers)
        with V3Client(leader.port) as client:
            client.call_each("KV/Put", puts)
    else:
        put_keys(leader, numbers, value, SIZING_PUTS_IN_TXN)


def _settle(members: Sequence[Server]) -> None:
    """Wait until the members have written the snapshots that the load has left due."""
    deadline = time.monotonic() + SIZING_TIMEOUT_SECONDS
    while members:
        before = sum(map(_bytes_written, members))
        time.sleep(QUIET_SECONDS)
        if sum(map(_bytes_written, members)) - before < QUIET_BYTES:
            return
        if time.monotonic() > deadline:
            raise BenchFailed("the members keep writing without a load")


def _add_learner(
    leader: Server, learner: Server, last_key: bytes
) -> Iterator[tuple[str, float]]:
    with V3Client(leader.port) as client:
        add = pb.MemberAddRequest(peerURLs=[_peer_url(learner)], isLearner=True)
        client.call("Cluster/MemberAdd")(add)
        started, leader_seconds = time.monotonic(), leader.cpu_seconds()
        learner.start()
        # etcd 3.7.1 may not get ready until an entry follows the snapshot.
        put = partial(client.call("KV/Put"), new_put(b"/probe"))
        local_read = pb.RangeRequest(key=last_key, serializable=True)
        _wait_for_key(learner, local_read, meanwhile=put)
    yield from _costs("new member", learner, started)
    yield "new member, leader's CPU seconds", leader.cpu_seconds() - leader_seconds


def _peer_url(member: Server) -> str:
    return str(member.options["listen-peer-urls"])


def _wait_for_key(
    member: Server,
    request: pb.RangeRequest,
    meanwhile: Callable[[], object] = lambda: None,
) -> None:
    deadline = time.monotonic() + SIZING_TIMEOUT_SECONDS
    with V3Client(member.port) as client:
        while member.running and time.monotonic() < deadline:
            with suppress(grpc.RpcError):
                response = client.call("KV/Range")(request, timeout=5)
                if pb.RangeResponse.FromString(response).count:
                    return
            meanwhile()
            time.sleep(0.1)
    raise BenchFailed(f"the member does not serve its data:\n{member.log_tail()}")


def _costs(phase: str, member: Server, started: float) -> Iterator[tuple[str, float]]:
    yield f"{phase}, seconds", time.monotonic() - started
    yield f"{phase}, CPU seconds", member.cpu_seconds()
    yield f"{phase}, peak GB of memory", member.peak_resident_bytes() / _GIGABYTE


def _bytes_written(member: Server) -> int:
    text = Path(f"/proc/{member.pid}/io").read_text(encoding="ascii")
    return int(re.findall(r"^wchar:\s+(\d+)", text, re.MULTILINE)[0])
