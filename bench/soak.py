"""
Soak test: runs three members under a Kubernetes-like load with faults, next to etcd.

Run from the root of the project::

    make soak
    MINUTES=5 make soak
    .venv/bin/python -m bench soak --minutes 5 --seed 7

Each round loads kvd for some minutes, and then etcd with the same load and fault. The
first violation by kvd ends the run with exit status 1, and prints the details and the
directory with the members' logs and data. ``soak_checker.py`` defines the violations.
"""

import argparse
import asyncio
import ctypes
import os
import platform
import random
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from bench.conditions import (
    iteration_counts,
    longest_iteration,
    observe_machine,
    use_build,
)
from bench.soak_checker import Violation
from bench.soak_load import ControlPlane
from bench.table import align_columns
from kvd.testing import ServerFailed
from tests.support import heap
from tests.support.servers import (
    Implementation,
    Server,
    cluster,
    kill_all,
    missing_tools,
    start_all,
)

RESULTS = Path(__file__).parent / "results"
ROUND_SECONDS = 240.0
PARTS = {Implementation.KVD: 0.75, Implementation.ETCD: 0.25}  # share of each round
FAULT_SECONDS = 8.0
AFTER_SECONDS = 4.0  # time for clients to reconnect after a fault
SAMPLE_SECONDS = 5.0
ITERATION_MAX_SECONDS = 0.1
GROWTH_MAX = 0.1  # tolerated growth of the live heap per hour, as a fraction
# The heap's minimum follows the store's size, which varies by about this much.
HEAP_NOISE_BYTES = 2 << 20
# In a shorter run, the Raft log in memory has not reached its steady size.
STEADY_MINUTES = 30
RAFT_LOG_BYTES = 32 << 20
OPTIONS: dict[str, object] = {"snapshot-count": 10_000}  # kubeadm's setting

# The Linux syscall numbers of fsync and fdatasync, and ptrace constants.
SYNCS = {"x86_64": {"74", "75"}, "aarch64": {"82", "83"}}
_SEIZE, _INTERRUPT, _DETACH, _ANY_THREAD = 0x4206, 0x4207, 17, 0x40000000


def stall_disk(pid: int, seconds: float) -> None:
    """
    Simulate a hung disk by blocking a process's fsync calls for some seconds.

    Each thread that is in fsync is stopped with ptrace, while the other threads keep
    running. Other processes are not affected.
    """
    trace = ctypes.CDLL(None).ptrace
    trace.argtypes = [ctypes.c_long] * 4
    syncs, stopped = SYNCS[platform.machine()], {pid}
    end = time.monotonic() + seconds
    try:
        while time.monotonic() < end:
            for thread in {*map(int, os.listdir(f"/proc/{pid}/task"))} - stopped:
                file = Path(f"/proc/{pid}/task/{thread}/syscall")
                with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
                    if _system_call(file) in syncs:
                        trace(_SEIZE, thread, 0, 0)
                        trace(_INTERRUPT, thread, 0, 0)
                        os.waitpid(thread, _ANY_THREAD)
                        # A thread that has left fsync meanwhile may hold the GIL, and
                        # would stall the whole process.
                        if _system_call(file) in syncs:
                            stopped.add(thread)
                        else:
                            trace(_DETACH, thread, 0, 0)
            time.sleep(0.002)
    finally:
        for thread in stopped - {pid}:
            trace(_DETACH, thread, 0, 0)


def _system_call(file: Path) -> str:
    """Return the number of the system call in a thread's ``/proc`` syscall file."""
    return file.read_text(encoding="ascii").split()[0]


def kill(server: Server, seconds: float) -> None:
    """Kill a member, and start it again after a while."""
    server.kill()
    time.sleep(seconds)
    server.start()
    server.wait_ready()


class MeasuredServer(Server):
    """A kvd member that samples its own live heap."""

    def _command(self, file: Path) -> list[str]:
        return [sys.executable, "-P", heap.__file__, "--config-file", str(file)]

    def heap_samples(self, since: float) -> list[tuple[float, int]]:
        """Return the (monotonic seconds, bytes) samples after a time."""
        lines = (self.location.directory / "heap").read_text("ascii").splitlines()
        samples = [(float(at), int(size)) for at, size in map(str.split, lines)]
        return [sample for sample in samples if sample[0] >= since]


class Soak:
    """
    Runs the soak test's rounds on a kvd cluster and an etcd cluster.

    :ivar longest_iteration: an upper bound in seconds on any member's longest
        event-loop iteration.
    :ivar memory: (seconds, bytes) samples of the live heap of the first member, which
        is never killed.
    """

    def __init__(self, directory: Path, *, minutes: float, seed: int) -> None:
        self._rounds = max(2, round(minutes * 60 / ROUND_SECONDS))  # one per fault
        self._round_seconds = minutes * 60 / self._rounds
        self._seed = seed
        self.servers = {
            make: cluster(make, directory / make.value, 3, **OPTIONS) for make in PARTS
        }
        first, *others = self.servers[Implementation.KVD]
        self._measured = MeasuredServer(
            first.implementation, first.location, first.options
        )
        self.servers[Implementation.KVD] = [self._measured, *others]
        self.loads: dict[Implementation, ControlPlane] = {}
        self.longest_iteration = 0.0
        self.memory: list[tuple[float, int]] = []

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, signal.raise_signal, signal.SIGINT)
        for servers in self.servers.values():
            await asyncio.to_thread(start_all, servers)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_members())
            self.loads = {
                make: ControlPlane(servers, self._seed)
                for make, servers in self.servers.items()
            }
            await self.loads[Implementation.KVD].warm_up()
            for load in self.loads.values():
                await load.begin(tasks)
            started = time.monotonic()
            for number in range(self._rounds):
                await self._round(number)
            self.memory = self._measured.heap_samples(started)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()

    async def _round(self, number: int) -> None:
        """Load kvd and then etcd, skipping etcd once it has had a violation."""
        loads = {make: load for make, load in self.loads.items() if not load.broken}
        parts = sum(PARTS[make] for make in loads)
        for make, load in loads.items():
            seconds = PARTS[make] / parts * self._round_seconds
            await load.run(self._inject_fault(make, number, seconds))
            memory = f"{self.servers[make][0].anonymous_bytes() / 2**20:.0f} MiB"
            log(f"round {number + 1} of {self._rounds}: {make.value}: {memory}, {load}")
            if load.broken:
                log(f"{make.value} is excluded from further rounds: {load.broken}")

    async def _inject_fault(
        self, make: Implementation, number: int, seconds: float
    ) -> None:
        """Wait for most of the round, then kill the leader or stall a member's disk."""
        load, servers = self.loads[make], self.servers[make]
        victim = random.Random(f"{self._seed} {number}").choice(servers[1:])
        await load.count_elections(seconds - FAULT_SECONDS - AFTER_SECONDS)
        load.disturbed = True
        if number % 2:
            log(f"{make.value}: stalling the disk of {victim.name}")
            await asyncio.to_thread(stall_disk, victim.pid, FAULT_SECONDS)
        else:
            await load.transfer_leadership(servers.index(victim))
            log(f"{make.value}: killing the leader {victim.name}")
            await asyncio.to_thread(kill, victim, FAULT_SECONDS / 2)
        await asyncio.sleep(AFTER_SECONDS)
        load.disturbed = False

    async def _watch_members(self) -> None:
        servers = self.servers[Implementation.KVD]
        while True:
            for server in servers:
                with suppress(ServerFailed):  # it was killed
                    if server.pid and not server.running:
                        raise Violation(f"{server.name} exited:\n{server.log_tail()}")
                _, _, metrics = await asyncio.to_thread(server.fetch, "/metrics")
                self._check_iteration_time(server, metrics)
            await asyncio.sleep(SAMPLE_SECONDS)

    def _check_iteration_time(self, server: Server, metrics: bytes) -> None:
        """
        Raise ``Violation`` if an event-loop iteration of the member took too long.
        """
        longest = longest_iteration(iteration_counts(metrics))
        self.longest_iteration = max(self.longest_iteration, longest)
        if longest > ITERATION_MAX_SECONDS:
            raise Violation(
                f"an event-loop iteration of {server.name} used more than "
                f"{ITERATION_MAX_SECONDS} s of CPU time: up to {longest} s"
            )

    def table(self) -> str:
        """Format the latency of each call type, separately for periods with faults."""
        headings = (
            "milliseconds",
            "kvd p50",
            "p99",
            "longest",
            "etcd p50",
            "p99",
            "longest",
        )
        kinds = {kind for load in self.loads.values() for kind in load.seconds}
        rows = [
            (
                f"{name}, during faults" if disturbed else name,
                *(
                    cell
                    for load in self.loads.values()
                    for cell in _latency_cells(sorted(load.seconds[name, disturbed]))
                ),
            )
            for name, disturbed in sorted(kinds, key=lambda kind: (kind[1], kind[0]))
        ]
        return "\n".join(align_columns([headings, *rows]))


def check_memory(samples: Sequence[tuple[float, int]], minutes: float) -> str:
    """
    Compare the smallest live heap in the last third of a run with that in the second.

    The heap rises and falls with the Raft log, but only a leak raises its minimum.

    :param samples: (seconds, bytes) pairs at regular intervals.
    :param minutes: the requested duration of the run, which can end slightly earlier.
    :raises Violation: if memory grows by more than ``GROWTH_MAX`` per hour.
    """
    third = len(samples) // 3
    before = min(size for _, size in samples[third : 2 * third])
    growth = min(size for _, size in samples[2 * third :]) - before
    hours = (samples[2 * third][0] - samples[third][0]) / 3600
    noise = HEAP_NOISE_BYTES if minutes >= STEADY_MINUTES else RAFT_LOG_BYTES
    text = f"{before / 2**20:.0f} MiB, {growth / hours / 2**20:+.1f} MiB per hour"
    if growth > max(GROWTH_MAX * before * hours, noise):
        raise Violation(f"the first member leaks memory: {text}")
    return text


def _latency_cells(ordered: Sequence[float]) -> list[str]:
    last = len(ordered) - 1
    if last < 0:
        return [""] * 3
    return [f"{ordered[at] * 1e3:.1f}" for at in (last // 2, last * 99 // 100, last)]


def log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')}  {text}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench soak",
        description="run three members under load and inject faults",
    )
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--build", default="", help="directory of a native build")
    arguments = parser.parse_args()
    if missing := missing_tools("etcd"):
        parser.error(f"not installed: {', '.join(missing)}")
    RESULTS.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="soak-", dir=RESULTS))
    build = use_build(arguments.build)
    log(f"seed {arguments.seed}, kvd: {build}, logs and data: {directory}")
    soak = Soak(directory, minutes=arguments.minutes, seed=arguments.seed)
    describe_machine = observe_machine()
    # Shells start background jobs with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    status = 0
    try:
        asyncio.run(soak.run())
        trend = check_memory(soak.memory, arguments.minutes)
        log(f"live heap of the first member: {trend}")
    except* (Violation, ServerFailed) as broken:
        status = 1
        for error in broken.exceptions:
            log(f"BROKEN: {error}")
    except* KeyboardInterrupt:
        status = 130
    except* Exception:  # noqa: BLE001 -- of the load itself: the table is printed all the same
        status = 1
        traceback.print_exc()
    finally:
        for servers in soak.servers.values():
            kill_all(servers)
    print(f"machine {describe_machine()}\n\n{soak.table()}\n")
    print(
        f"longest event-loop iteration: at most {soak.longest_iteration * 1e3:.0f} ms"
    )
    if Implementation.ETCD in soak.loads and soak.loads[Implementation.ETCD].broken:
        print(
            "etcd was measured only until it failed: "
            f"{soak.loads[Implementation.ETCD].broken}"
        )
    if status == 1:
        print(f"logs and data: {directory}")
    else:
        shutil.rmtree(directory)
    return status
