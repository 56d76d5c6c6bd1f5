"""
Measure how a member's CPU time per operation grows with the size of its store.

Each round starts one member for every server and store size. They then take turns at
each row of :mod:`bench.growth_rows`, so that changes in the machine's speed affect them
about equally.

An operation is repeated until it has used 0.2 CPU seconds, unless it changes the whole
store. The row also includes the background work that follows, until the member is idle.
That covers freeing compacted history, and the snapshot that kvd saves after a load. A
garbage collection counts toward the row that triggers it, which adds to the variation
between rounds.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median

import attrs
import grpc

from bench.conditions import etcd_version, observe_machine, use_build
from bench.disks import RESULTS, describe_disk
from bench.growth_rows import PAGE_KEYS, Row, Scenario
from bench.report import ROOT, Rows, format_ratio
from bench.table import BenchFailed, align_columns
from bench.v3_loads import V3Client
from kvd.testing import ServerFailed
from tests.support.servers import Implementation, Server, single_member

# A server is idle if it uses less than this share of a core for one interval. The
# interval exceeds the 100 ms after which etcd commits its backend.
IDLE_SHARE = 0.03
INTERVAL_SECONDS = 0.15
SETTLE_SECONDS_MAX = 300
# The names of the servers.
NATIVE, PURE, ETCD = "Native", "Pure-Python", "etcd"

# The CPU milliseconds of each round, by row, server and ascending number of keys.
GrowthRounds = dict[str, dict[str, dict[str, list[float]]]]


@attrs.frozen
class Plan:
    """
    The scale of a run.

    :ivar row_seconds: an operation is repeated until it has used this much CPU time.
    :ivar awaits_deferred_work: whether to wait for ``Row.deferred_seconds``.
    """

    rounds: int
    sizes: tuple[int, ...]
    row_seconds: float
    awaits_deferred_work: bool


FULL = Plan(3, (10_000, 100_000), row_seconds=0.2, awaits_deferred_work=True)
QUICK = Plan(1, (PAGE_KEYS,), row_seconds=0.001, awaits_deferred_work=False)


@attrs.frozen(eq=False)
class Member:
    """One server at one store size, and its remaining rows."""

    label: str
    keys: int
    server: Server
    rows: Iterator[Row]

    def repeat(self, row: Row, seconds: float) -> tuple[int, float]:
        """Run a row's operation, and return the repetitions and their CPU time."""
        before, repetitions = self.server.cpu_seconds(), 0
        while True:
            try:
                row.operation()
            except (BenchFailed, grpc.RpcError, OSError) as error:
                where = f"{self.label}, N = {self.keys}, {row.name}"
                raise BenchFailed(f"{where}: {error}") from error
            repetitions += 1
            used = self.server.cpu_seconds() - before
            if row.is_bulk_write or used >= seconds:
                return repetitions, used

    def settle(self, seconds_min: float = 0) -> float:
        """Wait until the server is idle. Return the CPU time of its busy intervals."""
        started = now = time.monotonic()
        cpu, busy = self.server.cpu_seconds(), 0.0
        while now - started < SETTLE_SECONDS_MAX:
            before, cpu_before = now, cpu
            time.sleep(INTERVAL_SECONDS)
            now, cpu = time.monotonic(), self.server.cpu_seconds()
            if cpu - cpu_before > IDLE_SHARE * (now - before):
                busy += cpu - cpu_before
            elif now - started >= seconds_min:
                return busy
        raise BenchFailed(f"{self.label} did not become idle")


def measure(rows: Mapping[Member, Row], plan: Plan) -> dict[Member, float]:
    """Return CPU milliseconds per operation, including the background work after it."""
    with ThreadPoolExecutor(len(rows)) as pool:
        list(pool.map(Member.settle, rows))
        runs = {}
        for member, row in rows.items():
            repetitions, used = member.repeat(row, plan.row_seconds)
            seconds = row.deferred_seconds if plan.awaits_deferred_work else 0
            runs[member] = repetitions, used, pool.submit(member.settle, seconds)
    return {
        member: 1000 * (used + background.result()) / repetitions
        for member, (repetitions, used, background) in runs.items()
    }


@contextmanager
def _started(label: str, path: str, keys: int, parent: Path) -> Iterator[Member]:
    """Start a member. ``path`` is etcd's binary, or the directory of kvd's build."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
        configure = partial(single_member, directory=Path(directory).resolve())
        if label == ETCD:
            server = configure(Implementation.ETCD)
            server.options["enable-v2"] = False
            # With a configuration file, older releases leave the gateway off.
            server.options["enable-grpc-gateway"] = True
            server.program = path
        else:
            server = configure(Implementation.KVD)
            os.environ["PYTHONPATH"] = path
        stack.callback(server.kill)
        server.start()
        server.wait_ready()
        client = stack.enter_context(V3Client(server.port))
        rows = stack.enter_context(closing(Scenario(server, client, keys).rows()))
        yield Member(label, keys, server, rows)


def _run(paths: Mapping[str, str], plan: Plan, parent: Path) -> GrowthRounds:
    results: GrowthRounds = {}
    for number in range(plan.rounds):
        with ExitStack() as stack:
            # Alternate the order, because the second server finds a warmer machine.
            labels = sorted(paths, reverse=bool(number % 2))
            members = [
                stack.enter_context(_started(label, paths[label], keys, parent))
                for keys, label in product(plan.sizes, labels)
            ]
            for rows in zip(*(member.rows for member in members), strict=True):
                name = rows[0].name
                progress = f"  round {number + 1}/{plan.rounds}: {name}"
                print(progress, file=sys.stderr, flush=True)
                times = measure(dict(zip(members, rows, strict=True)), plan)
                for member, milliseconds in times.items():
                    sizes = results.setdefault(name, {}).setdefault(member.label, {})
                    rounds = sizes.setdefault(str(member.keys), [])
                    rounds.append(round(milliseconds, 3))
    return results


def growth_table(rounds: GrowthRounds, etcd: str) -> Rows:
    """Return the medians at each size, and the paired ratios at the largest size."""
    first = next(iter(rounds.values()))
    builds, sizes = [it for it in (NATIVE, PURE) if it in first], list(first[ETCD])
    title = "N = " + " / ".join(f"{int(size):,}" for size in sizes)
    rows = [[title, *builds, f"etcd {etcd}", *(f"{build} ratio" for build in builds)]]
    for name, times in rounds.items():
        row = [name]
        for server in (*builds, ETCD):
            medians = (median(times[server][size]) for size in sizes)
            row.append(" / ".join(map(_milliseconds, medians)))
        for build in builds:
            pairs = zip(times[ETCD][sizes[-1]], times[build][sizes[-1]], strict=True)
            row.append(format_ratio([theirs / ours for theirs, ours in pairs]))
        rows.append(row)
    return rows


def _milliseconds(value: float) -> str:
    return f"{value:,.0f}" if round(value, 1) >= 10 else f"{value:#.2g}"


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench growth",
        description="compare the CPU time per operation with etcd's as the store grows",
    )
    add = parser.add_argument
    add(
        "--etcd",
        metavar="DIR",
        help="use the etcd binary in this directory instead of the one on PATH",
    )
    add(
        "--build",
        metavar="DIR",
        help="measure the native build in this directory as well as the source",
    )
    add("--quick", action="store_true", help="only try each row on a tiny store")
    add("--rounds", type=int, help=f"number of rounds; the default is {FULL.rounds}")
    add("--sizes", type=int, nargs="+", metavar="N", help="numbers of keys")
    add(
        "--json",
        type=Path,
        default=RESULTS / "growth.json",
        metavar="FILE",
        help="write the results of every round to this file",
    )
    add(
        "--data-dir",
        type=Path,
        default=RESULTS,
        metavar="DIR",
        help="directory for the servers' data",
    )
    arguments = parser.parse_args()
    if arguments.sizes and min(arguments.sizes) < PAGE_KEYS:
        parser.error(f"each size must be at least {PAGE_KEYS}")
    if arguments.rounds is not None and arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    return arguments


def main() -> int:
    arguments = _arguments()
    plan = QUICK if arguments.quick else FULL
    sizes = tuple(sorted(set(arguments.sizes or plan.sizes)))
    plan = attrs.evolve(plan, rounds=arguments.rounds or plan.rounds, sizes=sizes)
    etcd = os.path.abspath(f"{arguments.etcd}/etcd") if arguments.etcd else "etcd"
    try:
        version = etcd_version(etcd)
    except (OSError, subprocess.CalledProcessError) as problem:
        print(f"cannot run etcd ({problem}); set --etcd DIR", file=sys.stderr)
        return 2
    paths = {PURE: str(ROOT)}
    if arguments.build:
        paths[NATIVE] = os.path.abspath(arguments.build)
    builds = {label: use_build(path) for label, path in paths.items()}
    if arguments.build and not builds[NATIVE].compiled:
        print(f"{arguments.build} has no native build", file=sys.stderr)
        return 2
    arguments.data_dir.mkdir(parents=True, exist_ok=True)
    arguments.json.parent.mkdir(parents=True, exist_ok=True)
    describe_machine = observe_machine()
    try:
        rounds = _run(paths | {ETCD: etcd}, plan, arguments.data_dir)
    except (BenchFailed, ServerFailed) as failed:
        print(failed, file=sys.stderr)
        return 1
    machine, disk = describe_machine(), describe_disk(arguments.data_dir)
    document = {
        "machine": machine,
        "disk": disk,
        "builds": builds,
        "etcd": version,
        "growth": rounds,
    }
    text = json.dumps(document, indent=1, default=attrs.asdict)
    arguments.json.write_text(text + "\n")
    print(f"machine  {machine}\ndisk     {disk}")
    for build in builds.values():
        print(f"kvd      {build}")
    print("\nCPU milliseconds per operation. Ratios are etcd / kvd at the largest N.")
    print("", *align_columns(growth_table(rounds, version)), sep="\n")
    return 0
