"""
Benchmarks large v3 stores, on one server at a time.

``python -m bench run --large`` measures maintenance operations with a million keys,
while another process puts one key every 20 ms to measure latency. ``--sizing`` measures
the memory, disk space and time that a member needs for a store of a given size.
"""

from __future__ import annotations

import multiprocessing
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import TypeAlias

import attrs
import grpc

from bench.conditions import iteration_counts, longest_iteration
from bench.table import BenchFailed, Measurement
from bench.v3_loads import PREFIX_END, V3Client, key_of, load_keys, new_put, put_keys
from kvd.store.protobuf import messages as pb
from tests.support.servers import Implementation, Server

PROBE_SECONDS = 0.02
TIMES_MIN = 20  # phases with fewer latency samples report no latency
TIMEOUT_SECONDS = 300.0
SETTLE_SECONDS = 2.0
PAGES, PAGE_KEYS = 40, 500
LEASES_END_AFTER_SECONDS = 30  # from the first grant; granting all takes some seconds
LEASED, LEASED_END = b"/leased/", b"/leased0"
SIZING_PUTS_IN_TXN = 16
SIZING_TIMEOUT_SECONDS = 1800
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


Phase: TypeAlias = Callable[[Server, Scale], Iterator[float | None]]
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
        return ours.recv()

    try:
        yield take_latencies
    finally:
        probe.kill()
        probe.join()


def _probe(port: int, pipe: Connection) -> None:
    with V3Client(port) as client:
        put, request, times = client.call("KV/Put"), new_put(b"/probe"), []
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
class StoreSize:
    """The total size of the values, the size of each, and the order of their keys."""

    gigabytes: float
    value_bytes: int
    is_shuffled: bool


def measure_sizing(
    first: Server, second: Server, size: StoreSize
) -> Iterator[tuple[str, float]]:
    """Load, kill and restart a member, add a second, and yield each named result."""
    gigabytes = size.gigabytes
    numbers = list(range(round(gigabytes * _GIGABYTE / size.value_bytes)))
    if size.is_shuffled:
        Random(0).shuffle(numbers)
    for member in (first, second):
        member.options["quota-backend-bytes"] = round((1 + 4 * gigabytes) * _GIGABYTE)
        if member.implementation is Implementation.ETCD:
            # The default since etcd 3.6. Older releases would never take a snapshot
            # during this load, and keep the whole log in memory.
            member.options["snapshot-count"] = 10_000
    first.options["initial-cluster"] = f"{first.name}={_peer_url(first)}"
    second.options["initial-cluster-state"] = "existing"

    started = time.monotonic()
    first.start()
    first.wait_ready(index=-1)
    put_keys(first, numbers, b"v" * size.value_bytes, SIZING_PUTS_IN_TXN)
    yield from _costs("load", first, started)
    yield "load, GB written", _bytes_written(first) / _GIGABYTE
    first.kill()
    files = first.location.directory.rglob("*")
    yield "load, GB on disk", sum(f.stat().st_blocks * 512 for f in files) / _GIGABYTE

    started = time.monotonic()
    first.start()
    _wait_for_key(first, pb.RangeRequest(key=key_of(numbers[-1])))
    yield from _costs("restart", first, started)

    with V3Client(first.port) as client:
        add = pb.MemberAddRequest(peerURLs=[_peer_url(second)], isLearner=True)
        client.call("Cluster/MemberAdd")(add)
        started, leader_seconds = time.monotonic(), first.cpu_seconds()
        second.start()
        # etcd 3.7.1 may not get ready until an entry follows the snapshot.
        put = partial(client.call("KV/Put"), new_put(b"/probe"))
        local_read = pb.RangeRequest(key=key_of(numbers[-1]), serializable=True)
        _wait_for_key(second, local_read, meanwhile=put)
    yield from _costs("new member", second, started)
    yield "new member, leader's CPU seconds", first.cpu_seconds() - leader_seconds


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
