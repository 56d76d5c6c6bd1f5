"""
Measures the memory, disk space and time that one member needs for a store of some size.

The member is loaded, killed and restarted. Then a second one joins.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random

import attrs
import grpc

from bench.table import BenchFailed
from bench.v3_loads import V3Client, key_of
from kvd.store.protobuf import messages as pb
from tests.support.servers import Implementation, Server

PUTS_IN_TXN = 16
TIMEOUT_SECONDS = 1800
_GIGABYTE = 1e9


@attrs.frozen
class Load:
    """The total size of the values, the size of each, and the order of their keys."""

    gigabytes: float
    value_bytes: int
    is_shuffled: bool


def measure(first: Server, second: Server, load: Load) -> Iterator[tuple[str, float]]:
    """Run the members of a new two-member cluster, and yield each named result."""
    gigabytes = load.gigabytes
    numbers = list(range(round(gigabytes * _GIGABYTE / load.value_bytes)))
    if load.is_shuffled:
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
    with V3Client(first.port) as client:
        client.call_each("KV/Txn", _transactions(numbers, load.value_bytes))
    yield from _costs("load", first, started)
    yield "load, GB written", _counter(first, "io", "wchar") / _GIGABYTE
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
    _wait_for_key(second, pb.RangeRequest(key=key_of(numbers[-1]), serializable=True))
    yield from _costs("new member", second, started)
    yield "new member, leader's CPU seconds", first.cpu_seconds() - leader_seconds


def _peer_url(member: Server) -> str:
    return str(member.options["listen-peer-urls"])


def _transactions(numbers: Sequence[int], value_bytes: int) -> Iterator[pb.TxnRequest]:
    value = b"v" * value_bytes
    for first in range(0, len(numbers), PUTS_IN_TXN):
        puts = (
            pb.PutRequest(key=key_of(number), value=value)
            for number in numbers[first : first + PUTS_IN_TXN]
        )
        yield pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])


def _wait_for_key(member: Server, request: pb.RangeRequest) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    with V3Client(member.port) as client:
        while member.running and time.monotonic() < deadline:
            with suppress(grpc.RpcError):
                response = client.call("KV/Range")(request, timeout=5)
                if pb.RangeResponse.FromString(response).count:
                    return
            time.sleep(0.1)
    raise BenchFailed(f"the member does not serve its data:\n{member.log_tail()}")


def _costs(phase: str, member: Server, started: float) -> Iterator[tuple[str, float]]:
    yield f"{phase}, seconds", time.monotonic() - started
    yield f"{phase}, CPU seconds", member.cpu_seconds()
    peak_bytes = _counter(member, "status", "VmHWM") * 1024
    yield f"{phase}, peak GB of memory", peak_bytes / _GIGABYTE


def _counter(member: Server, file: str, name: str) -> int:
    text = Path(f"/proc/{member.pid}/{file}").read_text(encoding="ascii")
    return int(re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE)[0])
