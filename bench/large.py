"""
Benchmarks maintenance operations and write latency with a million v3 keys.

``python -m bench run --large`` runs this. Each server runs alone and goes through the
same phases, while another process puts one key every 20 ms to measure latency.
"""

from __future__ import annotations

import multiprocessing
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from multiprocessing.connection import Connection
from typing import TypeAlias

import attrs
import grpc

from bench.conditions import iteration_counts, longest_iteration
from bench.table import Measurement
from bench.v3_loads import PREFIX_END, V3Client, key_of, load_keys, new_put
from kvd.store.protobuf import messages as pb
from tests.support.servers import Server

PROBE_SECONDS = 0.02
TIMES_MIN = 20  # phases with fewer latency samples report no latency
TIMEOUT_SECONDS = 300.0
SETTLE_SECONDS = 2.0
PAGES, PAGE_KEYS = 40, 500
LEASES_END_AFTER_SECONDS = 30  # from the first grant; granting all takes some seconds
LEASED, LEASED_END = b"/leased/", b"/leased0"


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


def measure(server: Server, scale: Scale) -> Iterator[tuple[str, Measurement, float]]:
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
