"""
Measures what clients notice of a frozen disk, a short outage and a rolling restart.

Eight clients send v3 puts on keep-alive connections, and never retry. They all start at
the affected member, and move to the next one only if a connection is refused.
"""

from __future__ import annotations

import asyncio
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import cycle, pairwise
from urllib.parse import urlsplit

from bench.failover import SETTLE_SECONDS, Failover
from bench.table import BenchFailed
from tests.servers import HOST, Server, call_v3, free_ports, start_all

FAULTS = ("frozen disk", "short outage", "rolling restart")
CLIENTS = 8
FROZEN_SECONDS = 12
OUTAGE_SECONDS = 2.5
TIMEOUT_SECONDS = 20
_PUT = '{"key":"aw==","value":"dg=="}'


def measure(members: Sequence[Server], fault: str) -> Failover:
    """
    Start a cluster, and inject one of the ``FAULTS``.

    :raises BenchFailed: an acknowledged put was lost, or a put was applied twice.
    """
    if fault == "short outage":
        with _PeerNetwork(members).running() as network:
            follower, *others = _start_with_leader_last(members)
            with _load([follower, *others], think_seconds=0.08) as clients:
                network.fail_for(OUTAGE_SECONDS)
            return clients.result()
    ordered = _start_with_leader_last(members)
    if fault == "frozen disk":
        with _load(ordered[::-1], think_seconds=0.08) as clients:
            _freeze_disk(ordered[-1])
    else:
        with _load(ordered, think_seconds=0.005) as clients:
            for member in ordered:
                member.stop()
                member.start()
                member.wait_ready()
    return clients.result()


def _start_with_leader_last(members: Sequence[Server]) -> list[Server]:
    start_all(members)
    time.sleep(SETTLE_SECONDS)
    leader = members[0].leader_name()
    return sorted(members, key=lambda member: member.name == leader)


def _freeze_disk(member: Server) -> None:
    calls = "fsync,fdatasync"
    inject = f"-einject={calls}:delay_enter=100000000"
    command = ["strace", "-qqf", "-o/dev/null", f"-etrace={calls}", inject]
    try:
        with subprocess.Popen([*command, f"-p{member.pid}"]) as tracer:
            with suppress(subprocess.TimeoutExpired):
                tracer.wait(FROZEN_SECONDS)
                raise BenchFailed("strace needs permission to trace the member")
            tracer.terminate()
    except FileNotFoundError:
        raise BenchFailed("install strace to freeze a disk") from None


class _Clients:
    """Clients that each run in a thread, and their results."""

    def __init__(self, members: Sequence[Server], think_seconds: float) -> None:
        self._members = members
        self._think_seconds = think_seconds
        self._acknowledged_at: list[float] = []
        self._failed_at: list[float] = []
        self.done = threading.Event()

    def run_one(self) -> None:
        """Send puts until ``done`` is set."""
        ports = cycle(member.port for member in self._members)
        connection = HTTPConnection(HOST, next(ports), timeout=TIMEOUT_SECONDS)
        while not self.done.wait(self._think_seconds):
            outcomes = self._failed_at
            try:
                connection.request("POST", "/v3/kv/put", _PUT)
                response = connection.getresponse()
                response.read()
                if response.status == 200:
                    outcomes = self._acknowledged_at
            except ConnectionRefusedError:
                connection = HTTPConnection(HOST, next(ports), timeout=TIMEOUT_SECONDS)
                continue
            except (OSError, HTTPException):
                connection.close()
            outcomes.append(time.monotonic())
        connection.close()

    def result(self) -> Failover:
        """Check the number of applied puts, and return what the clients noticed."""
        (stored,) = call_v3(self._members[0], "kv/range", key="aw==")["kvs"]
        succeeded, failed = len(self._acknowledged_at), len(self._failed_at)
        if not succeeded <= int(stored["version"]) <= succeeded + failed:
            raise BenchFailed(
                f"{succeeded} puts succeeded and {failed} failed, but "
                f"{stored['version']} applied"
            )
        times = sorted(self._acknowledged_at)
        pause = max(later - earlier for earlier, later in pairwise(times))
        return Failover(pause * 1e3, failed)


@contextmanager
def _load(members: Sequence[Server], *, think_seconds: float) -> Iterator[_Clients]:
    clients = _Clients(members, think_seconds)
    with ThreadPoolExecutor(CLIENTS) as threads:
        running = [threads.submit(clients.run_one) for _ in range(CLIENTS)]
        try:
            time.sleep(SETTLE_SECONDS)
            yield clients
            time.sleep(SETTLE_SECONDS)
        finally:
            clients.done.set()
    for client in running:
        client.result()


class _PeerNetwork:
    """
    Relays all peer connections, so that an outage needs no privileges.

    Data is held during an outage, and lost if its sender resets the connection first.
    The election timeout is set to outlast the outage.
    """

    def __init__(self, members: Sequence[Server]) -> None:
        self._members = members
        self._is_up = asyncio.Event()
        self._loop = asyncio.new_event_loop()

    @contextmanager
    def running(self) -> Iterator[_PeerNetwork]:
        """Listen at the members' advertised peer URLs. Enter before they start."""
        self._is_up.set()
        relays = [self._loop.run_until_complete(self._listen(m)) for m in self._members]
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        try:
            yield self
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()
            self._loop.run_until_complete(self._close(relays))
            self._loop.close()

    def fail_for(self, seconds: float) -> None:
        """Deliver nothing for a while."""
        self._loop.call_soon_threadsafe(self._is_up.clear)
        time.sleep(seconds)
        self._loop.call_soon_threadsafe(self._is_up.set)

    async def _listen(self, member: Server) -> asyncio.Server:
        advertised = urlsplit(str(member.options["listen-peer-urls"])).port
        (port,) = free_ports(1)
        member.options |= {
            "listen-peer-urls": f"http://{HOST}:{port}",
            "election-timeout": 5000,
            "heartbeat-interval": 500,
        }
        return await asyncio.start_server(partial(self._relay, port), HOST, advertised)

    async def _close(self, relays: list[asyncio.Server]) -> None:
        for relay in relays:
            relay.close()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _relay(
        self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError, asyncio.CancelledError):
            target_reader, target_writer = await asyncio.open_connection(HOST, port)
            await asyncio.gather(
                self._copy(reader, target_writer), self._copy(target_reader, writer)
            )
        writer.close()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            while data := await reader.read(1 << 16):
                if not self._is_up.is_set():
                    await self._is_up.wait()
                    if reader.exception() or writer.is_closing():
                        break
                writer.write(data)
        finally:
            writer.close()
