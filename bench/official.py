"""
Compare kvd with etcd under the workloads of etcd's own ``benchmark`` tool.

Run from the root of the project::

    make bench BENCHMARK=/opt/etcd/benchmark ETCD=/opt/etcd
    .venv/bin/python -m bench official /opt/etcd/benchmark --quick
    .venv/bin/python -m bench official /opt/etcd/benchmark --only watch --members 1

The workloads are those of etcd's performance page (256-byte values, and either one
client or 1,000 on 100 connections), plus the tool's other commands. They send fewer
requests than that page does; ``--scale 8`` comes close to its numbers. The tool must be
from etcd 3.6 or later.

Each round starts new clusters and runs each workload on all of them, in a rotating
order. The tables show medians over the rounds, and a ratio is the median of the rounds'
ratios. CPU time is that of all members together, without the tool's.

In ``watch``, ten clients write one key as fast as they can, and the rate counts each
event once per watcher. ``watch-latency`` writes 100 times per second after an initial
burst, and measures an event's latency from the response to its put.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import attrs

from bench.conditions import etcd_version, observe_machine, use_build
from bench.disks import DATA_DIR_HELP, RESULTS, data_directory, describe_disk
from bench.table import BenchFailed, align_columns
from bench.v3_loads import V3Client
from kvd.store.protobuf import messages as pb
from kvd.testing import ServerFailed
from tests.support.servers import HOST, Implementation, Server, cluster, kill_all

MANY = "--conns=100 --clients=1000"
SOME = "--conns=10 --clients=100"
PUT = "put --key-size=8 --sequential-keys --val-size=256"
RUN_SECONDS_MAX = 120
QUICK_SCALE = 0.25
ETCD = "etcd"
SIZES = {1: "one member", 3: "three members"}
_RATE = re.compile(r"Requests/sec:\s+(\S+)")
_P99 = re.compile(r" 99% in (\S+) secs")


@attrs.frozen
class Workload:
    """
    One run of the tool.

    :ivar arguments: the tool's arguments, with ``{n}`` for the number of requests.
    :ivar to_leader: whether only the leader gets requests, instead of all members.
    :ivar sizes: the cluster sizes to run it on.
    :ivar rows: maps a suffix for a row's name to the position of its summary in the
        tool's output.
    :ivar units: how many events each request causes, if the row counts events.
    :ivar has_rate: false if the tool sends requests at a fixed rate.
    :ivar has_p99: false if the tool's latencies are meaningless.
    """

    name: str
    arguments: str
    requests: int
    to_leader: bool = False
    sizes: tuple[int, ...] = (1, 3)
    rows: Mapping[str, int] = attrs.Factory(lambda: {"": 0})
    units: int = 1
    has_rate: bool = True
    has_p99: bool = True


def _range(consistency: str, clients: int, requests: int) -> Workload:
    name = f"range {consistency}, {clients} client{'s' * (clients > 1)}"
    flags = f"{MANY * (clients > 1)} range key --consistency={consistency[0]}"
    return Workload(name, flags + " --total={n}", requests)


def _watch_latency(watchers: int) -> Workload:
    # An event's latency counts from the response to its put.
    return Workload(
        f"watch-latency, {watchers} watchers",
        f"watch-latency --watchers-per-stream={watchers // 10} --put-total={{n}}",
        200,
        rows={", puts": 0, ", events": 1},
        has_rate=False,
    )


# txn-mixed reads from the start of the key space, so it precedes the workloads that add
# many keys.
WORKLOADS = (
    Workload("put, tool's defaults", "put --total={n}", 800, sizes=(1,)),
    Workload("put, 1 client, leader", PUT + " --total={n}", 600, to_leader=True),
    Workload(
        "put, 1000 clients, leader",
        f"{MANY} {PUT} --total={{n}}",
        12_000,
        to_leader=True,
    ),
    Workload("put, 1000 clients", f"{MANY} {PUT} --total={{n}}", 12_000, sizes=(3,)),
    _range("linearizable", 1, 1500),
    _range("serializable", 1, 2000),
    _range("linearizable", 1000, 15_000),
    _range("serializable", 1000, 15_000),
    Workload(
        "txn-mixed, 100 clients",
        SOME + " txn-mixed --key-space-size=1000 --val-size=256 --limit=100"
        " --total={n}",
        3000,
        rows={", reads": 0, ", writes": 1},
    ),
    Workload(
        "txn-put of 8, 100 clients",
        SOME + " txn-put --txn-ops=8 --key-space-size=10000 --val-size=256 --total={n}",
        3000,
    ),
    # This workload reads at revisions that a follower may not have yet.
    Workload(
        "stm, 100 clients, leader",
        SOME + " stm --isolation=s --keys=10000 --keys-per-txn=2 --total={n}",
        2500,
        to_leader=True,
    ),
    Workload(
        "lease-keepalive, 100 clients", SOME + " lease-keepalive --total={n}", 6000
    ),
    Workload(
        "watch, events to 1000 watchers",
        "--conns=10 --clients=10 watch --put-total={n}",
        1000,
        rows={"": 1},
        units=1000,
        has_p99=False,
    ),
    _watch_latency(100),
    _watch_latency(1000),
    Workload(
        "put of new keys, 1000 clients",
        f"{MANY} {PUT} --key-space-size={{n}} --total={{n}}",
        12_000,
    ),
)


@attrs.frozen
class Sample:
    """
    One server's result for one row in one round. None means not measured.

    :ivar rate: requests or events per second.
    :ivar cpu_us: the CPU time per request or event, in microseconds.
    """

    rate: float | None
    p99_ms: float | None
    cpu_us: float


# For each row, a list of rounds that each have a sample of every server.
Rows = dict[str, list[dict[str, Sample]]]


def read_summaries(output: str, workload: Workload, cpu_us: float) -> dict[str, Sample]:
    """
    Parse the tool's output into a sample for each of the workload's rows.

    :raises BenchFailed: a request failed, or a summary is missing.
    """
    if "Error distribution" in output:
        errors = output.partition("Error distribution")[2]
        raise BenchFailed(f"some requests failed{errors[:1000]}")
    summaries = output.split("\nSummary:\n")[1:]
    samples = {}
    for suffix, position in workload.rows.items():
        summary = summaries[position] if position < len(summaries) else ""
        rate, p99 = _RATE.search(summary), _P99.search(summary)
        if rate is None:
            raise BenchFailed(f"the tool printed no summary:\n{output[-1000:]}")
        samples[workload.name + suffix] = Sample(
            float(rate[1]) if workload.has_rate else None,
            float(p99[1]) * 1e3 if p99 and workload.has_p99 else None,
            cpu_us,
        )
    return samples


def table(title: str, rows: Rows, subject: str) -> str:
    """Format the results of one build of kvd beside etcd's."""
    headings = [title]
    for unit in ("per s", "p99 ms", "CPU us"):
        headings += [f"kvd {unit}", "etcd", "ratio"]
    headings.insert(4, "spread")
    lines = [headings]
    for name, rounds in rows.items():
        rate, p99, cpu = (
            _cells([(getattr(of[subject], it), getattr(of[ETCD], it)) for of in rounds])
            for it in attrs.fields_dict(Sample)
        )
        lines.append([name, *rate, *p99[:3], *cpu[:3]])
    return "\n".join(align_columns(lines))


def _cells(pairs: Sequence[tuple[float | None, float | None]]) -> list[str]:
    """Return the medians of kvd's values, etcd's and their ratios, and the spread."""
    known = [(ours, theirs) for ours, theirs in pairs if ours and theirs]
    if not known:
        return [""] * 4
    ratios = [ours / theirs for ours, theirs in known]
    medians = [median(values) for values in zip(*known, strict=True)]
    return [
        *(f"{value:,.{(value < 10) + (value < 100)}f}" for value in medians),
        f"{median(ratios):.2f}",
        f"{min(ratios):.2f} .. {max(ratios):.2f}",
    ]


class Cluster:
    """The running members of one cluster."""

    def __init__(self, members: Sequence[Server]) -> None:
        self._members = members

    def prepare(self) -> None:
        """Wait until all members serve, and write the key that ``range`` reads."""
        for member in self._members:
            member.wait_ready(index=-1)  # etcd 3.6 has no v2 index
            with V3Client(member.port) as client:
                client.call("KV/Put")(pb.PutRequest(key=b"key", value=b"v" * 256))
        self._settle()

    def measure(self, tool: str, workload: Workload, scale: float) -> dict[str, Sample]:
        """Run a workload, and return a sample for each of its rows."""
        requests = max(round(workload.requests * scale), 20)
        targets = [self._leader()] if workload.to_leader else self._members
        endpoints = ",".join(f"{HOST}:{member.port}" for member in targets)
        arguments = workload.arguments.format(n=requests).split()
        before = self._cpu_seconds()
        try:
            done = subprocess.run(
                [tool, "--precise", f"--endpoints={endpoints}", *arguments],
                capture_output=True,
                text=True,
                errors="replace",
                timeout=RUN_SECONDS_MAX * max(scale, 1),
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise BenchFailed("the tool did not finish in time") from None
        if done.returncode:
            raise BenchFailed(f"the tool failed:\n{done.stderr[-1000:]}")
        self._settle()
        cpu_us = (self._cpu_seconds() - before) * 1e6 / (requests * workload.units)
        return read_summaries(done.stdout, workload, cpu_us)

    def _leader(self) -> Server:
        for member in self._members:
            with V3Client(member.port) as client:
                response = client.call("Maintenance/Status")(pb.StatusRequest())
            status = pb.StatusResponse.FromString(response)
            if status.leader == status.header.member_id:
                return member
        raise BenchFailed("the cluster has no leader")

    def _cpu_seconds(self) -> float:
        # This is the clock ID that clock_getcpuclockid(3) returns. The times in /proc
        # have a resolution of only 10 ms.
        return sum(time.clock_gettime(~member.pid << 3 | 2) for member in self._members)

    def _settle(self) -> None:
        """Wait for deferred work, such as etcd's backend commit every 100 ms."""
        for _ in range(10):
            before = self._cpu_seconds()
            time.sleep(0.12)
            if self._cpu_seconds() - before < 0.012:
                return


@contextmanager
def _clusters(
    etcd: str, builds: Mapping[str, str], size: int, parent: Path
) -> Iterator[dict[str, Cluster]]:
    """Start a cluster of etcd, and one of each build of kvd."""
    with ExitStack() as stack:
        clusters = {}
        for who in (ETCD, *builds):
            directory = stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
            make = Implementation.ETCD if who == ETCD else Implementation.KVD
            members = cluster(make, Path(directory).resolve(), size)
            stack.callback(kill_all, members)
            os.environ["PYTHONPATH"] = builds.get(who, "")
            for member in members:
                member.program = etcd
                member.start()
            clusters[who] = Cluster(members)
        for started in clusters.values():
            started.prepare()
        yield clusters


def _run(
    arguments: argparse.Namespace,
    workloads: Sequence[Workload],
    builds: Mapping[str, str],
    size: int,
    directory: Path,
) -> Rows:
    """Run all rounds on clusters of one size."""
    rows: Rows = {}
    for number in range(arguments.rounds):
        with _clusters(arguments.etcd, builds, size, directory) as clusters:
            for position, workload in enumerate(workloads):
                step = number * len(workloads) + position + 1
                progress = f"{SIZES[size]}, {step}/{arguments.rounds * len(workloads)}"
                print(f"  {progress}: {workload.name}", file=sys.stderr, flush=True)
                order, first = list(clusters), (number + position) % len(clusters)
                samples = {}
                for who in order[first:] + order[:first]:
                    try:
                        samples[who] = clusters[who].measure(
                            arguments.benchmark, workload, arguments.scale
                        )
                    except BenchFailed as failed:
                        raise BenchFailed(f"{who}, {workload.name}: {failed}") from None
                for row in samples[ETCD]:
                    results = {who: of[row] for who, of in samples.items()}
                    rows.setdefault(row, []).append(results)
    return rows


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench official",
        description="compare kvd with etcd under etcd's benchmark tool",
    )
    add = parser.add_argument
    add("benchmark", metavar="PATH", help="the path of etcd's benchmark program")
    add(
        "--etcd",
        metavar="DIR",
        help="use the etcd binary in this directory instead of the one beside the tool",
    )
    add(
        "--build",
        default="",
        metavar="DIR",
        help="measure the native build in this directory as well as the source",
    )
    add("--quick", action="store_true", help="run one round, with fewer requests")
    add("--rounds", type=int, help="number of rounds; the default is 3")
    add("--scale", type=float, help="factor for the number of requests")
    add("--members", type=int, choices=SIZES, help="run only this cluster size")
    add("--only", default="", metavar="TEXT", help="run only workloads with this text")
    add(
        "--json",
        type=Path,
        default=RESULTS / "official.json",
        metavar="FILE",
        help="write the results of every round to this file",
    )
    add(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help=DATA_DIR_HELP,
    )
    arguments = parser.parse_args()
    arguments.benchmark = os.path.abspath(arguments.benchmark)
    directory = arguments.etcd or os.path.dirname(arguments.benchmark)
    arguments.etcd = os.path.abspath(f"{directory}/etcd")
    arguments.rounds = arguments.rounds or (1 if arguments.quick else 3)
    arguments.scale = arguments.scale or (QUICK_SCALE if arguments.quick else 1)
    if not os.access(arguments.benchmark, os.X_OK):
        parser.error(
            f"cannot run {arguments.benchmark}; build it from etcd's source with "
            "'go build ./tools/benchmark'"
        )
    if not os.access(arguments.etcd, os.X_OK):
        parser.error(f"cannot run {arguments.etcd}; set --etcd DIR")
    return arguments


def main() -> int:
    arguments = _arguments()
    chosen = [it for it in WORKLOADS if arguments.only.lower() in it.name]
    by_size = {
        size: workloads
        for size in ([arguments.members] if arguments.members else SIZES)
        if (workloads := [it for it in chosen if size in it.sizes])
    }
    if not by_size:
        print(f"no workload name contains {arguments.only!r}", file=sys.stderr)
        return 2
    builds = {str(use_build("")): ""}
    if arguments.build:
        directory = os.path.abspath(arguments.build)
        builds = {str(use_build(directory)): directory, **builds}
    version = etcd_version(arguments.etcd)
    try:
        with data_directory(arguments.data_dir, gibibytes=8) as place:
            describe_machine, disk = observe_machine(), describe_disk(place)
            results = {
                size: _run(arguments, by_size[size], builds, size, place)
                for size in by_size
            }
    except (BenchFailed, ServerFailed) as failed:
        print(failed, file=sys.stderr)
        return 1
    machine = describe_machine()
    arguments.json.parent.mkdir(parents=True, exist_ok=True)
    document = {"machine": machine, "disk": disk, "etcd": version, "members": results}
    text = json.dumps(document, indent=1, default=attrs.asdict)
    arguments.json.write_text(text + "\n")
    print(f"machine  {machine}\ndisk     {disk}\netcd     {version}")
    for build in builds:
        print(f"\nkvd      {build}")
        for size, rows in results.items():
            print(f"\n{table(SIZES[size], rows, build)}")
    return 0
