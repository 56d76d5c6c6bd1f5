"""
Measures what the clients of a follower notice when the leader fails.

A client starts a v3 put every 10 ms, each on a new connection, and never retries. Less
often, it also sends a v2 write, a linearizable read and a lease renewal. A server
without the v2 API gets a put of another key instead of the v2 write.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import pairwise
from statistics import median
from typing import Any

import attrs

from bench.table import BenchFailed
from tests.servers import HOST, Server, start_all

FAULTS = {"crash": signal.SIGKILL, "restart": signal.SIGTERM, "silence": signal.SIGSTOP}
HEADINGS = ("server", "pause ms", "spread", "failed", "at most")
PUTS, PUTS_BEFORE_FAULT, PUT_SECONDS = 320, 20, 0.01
TIMEOUT_SECONDS = 3
SETTLE_SECONDS = 1.5
_GRANT = "/v3/lease/grant", '{"ID":1,"TTL":600}'
_PUT = "/v3/kv/put", '{"key":"aw==","value":"dg=="}'
_RANGE = "/v3/kv/range", '{"key":"aw=="}'
_RENEWAL = "/v3/lease/keepalive", '{"ID":1}'
_V2_WRITE = "/v2/keys/queue", ""
_OTHER_PUT = "/v3/kv/put", '{"key":"cQ=="}'
_PUTS_PER_OTHER = 4


@attrs.frozen
class Failover:
    """
    The result of one failover.

    :ivar pause_ms: the longest interval between the responses to two successful puts.
    :ivar failed: the requests of any kind that returned an error or took more than 3 s.
    """

    pause_ms: float
    failed: int


def measure(members: Sequence[Server], fault: str) -> Failover:
    """
    Start a cluster, and inject one of the ``FAULTS`` into its leader.

    :raises BenchFailed: an acknowledged put was lost, or a put was applied twice.
    """
    start_all(members)
    time.sleep(SETTLE_SECONDS)
    name = members[0].leader_name()
    follower, *_, leader = sorted(members, key=lambda member: member.name == name)
    return asyncio.run(_run(follower, leader.pid, FAULTS[fault]))


def summarize(rounds: Sequence[Failover]) -> list[str]:
    """Return the table cells for the rounds of one server."""
    pauses = [result.pause_ms for result in rounds]
    failed = [result.failed for result in rounds]
    spread = f"{min(pauses):.0f} .. {max(pauses):.0f}"
    return [f"{median(pauses):.0f}", spread, f"{median(failed):.0f}", str(max(failed))]


async def _run(follower: Server, leader_pid: int, signal_number: int) -> Failover:
    port, has_v2 = follower.port, follower.options.get("enable-v2", True)
    others = _V2_WRITE if has_v2 else _OTHER_PUT, _RANGE, _RENEWAL
    acknowledged_at = []

    async def put() -> object:
        if response := await _post(port, *_PUT):
            acknowledged_at.append(time.monotonic())
        return response

    if not await _post(port, *_GRANT):
        raise BenchFailed("cannot grant a lease before the failover")
    requests, started_at = [], time.monotonic()
    for number in range(PUTS):
        if number == PUTS_BEFORE_FAULT:
            os.kill(leader_pid, signal_number)
        requests.append(asyncio.create_task(put()))
        if number % _PUTS_PER_OTHER == 0:
            other = others[number // _PUTS_PER_OTHER % len(others)]
            requests.append(asyncio.create_task(_post(port, *other)))
        await asyncio.sleep(PUT_SECONDS)
    finished_at = time.monotonic()
    responses = await asyncio.gather(*requests)
    stored = await _post(port, *_RANGE)
    if not stored:
        raise BenchFailed("the cluster did not recover from the failover")
    applied = sum(int(record["version"]) for record in stored.get("kvs", ()))
    if not len(acknowledged_at) <= applied <= PUTS:
        raise BenchFailed(
            f"of {PUTS} puts, {len(acknowledged_at)} succeeded and {applied} applied"
        )
    times = sorted([started_at, *acknowledged_at, finished_at])
    pause = max(later - earlier for earlier, later in pairwise(times))
    return Failover(pause * 1e3, responses.count(None))


async def _post(port: int, path: str, body: str) -> dict[str, Any] | None:
    """Return the JSON response, or None if the request failed."""
    headers = f"POST {path} HTTP/1.0\r\nHost: {HOST}\r\nContent-Length: {len(body)}"
    with suppress(OSError, ValueError):
        async with asyncio.timeout(TIMEOUT_SECONDS):
            reader, writer = await asyncio.open_connection(HOST, port)
            with closing(writer):
                writer.write(f"{headers}\r\n\r\n{body}".encode())
                status, _, content = (await reader.read()).partition(b"\r\n\r\n")
        response = json.loads(content)
        if status[9:10] == b"2" and "error" not in response:
            return response
    return None
