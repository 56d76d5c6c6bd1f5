"""
Benchmark kvd against etcd on the same machine.

Run from the root of the project::

    make bench
    .venv/bin/python -m bench run --quick
    .venv/bin/python -m bench run --only put --rounds 5
    .venv/bin/python -m bench run --etcd /usr/bin --etcd /opt/etcd-3.5
    .venv/bin/python -m bench run --large
    .venv/bin/python -m bench run --sizing 0.5 2 4

Both servers run on the loopback interface and are loaded in alternating rounds, so
background activity affects them about equally. They keep their data on ext4 with a
journal, or in ``--data-dir``. The table shows ratios. Absolute numbers depend mostly on
the machine, so they are written only to the JSON file.

The lines above the table name the machine's load, the file system and the build.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import product
from math import ceil
from pathlib import Path
from typing import Any

import attrs

from bench import failover, faults, large, secure, v3_loads
from bench.conditions import etcd_version, has_v2, observe_machine, use_build
from bench.disks import DATA_DIR_HELP, RESULTS, data_directory, describe_disk
from bench.loads import KEYS, LOCAL_READ, fan_out, load_keys, wrk
from bench.table import (
    BenchFailed,
    BenchResult,
    Measurement,
    align_columns,
    flush_table,
    table,
)
from kvd.net.tls.generate import generate
from kvd.testing import ServerFailed
from tests.support.file_systems import count_flushes
from tests.support.servers import (
    HOST,
    Implementation,
    Server,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

NAMES = {1: "", 3: ", three members"}
# Puts of 16 KiB can exceed the default quota within one row.
QUOTA: dict[str, Any] = {"quota-backend-bytes": 8 << 30}
LOADS = {
    "PUT": ("PUT", ""),
    "GET": ("GET", LOCAL_READ),
    "quorum GET": ("GET", "?quorum=true"),
}


@attrs.frozen
class Size:
    """
    The duration and scale of a benchmark run.

    :ivar rounds_max: the number of rounds for a row whose first rounds vary widely.
    """

    rounds: int
    rounds_max: int
    seconds: int
    connections: tuple[int, ...]
    watchers: int
    sets: int
    keys: int


FULL = Size(3, 5, 2, (1, 64, 256), 1000, 10, 120_000)
QUICK = Size(2, 2, 1, (64,), 200, 5, 24_000)
LARGE = large.Scale()
LARGE_QUICK = large.Scale(keys=100_000, leases=1000, rest_seconds=5)
# Trigger a snapshot after this fraction of the keys, so that both servers finish it
# during the load and restart from it. In a full run, this equals the default
# snapshot-count.
SNAPSHOT_PART = 5 / 6


class Bench:
    """
    Runs the selected benchmarks and collects their results.

    :param etcds: the etcd binaries to compare with, by version.
    :ivar longest_iterations: kvd's longest event-loop iteration in seconds, per phase
        of the large-store benchmark.
    :ivar tables: the results that are not ratios, each as a heading row and data rows.
    """

    def __init__(
        self,
        size: Size,
        only: str,
        etcds: Mapping[str, str],
        subject: Implementation,
        directory: Path,
    ) -> None:
        self._size = size
        self._only = only.lower().split("|")
        self._etcds = etcds
        self._subject = subject
        self._directory = directory
        self.figures: list[BenchResult] = []
        self.tables: list[list[list[str]]] = []
        self.longest_iterations: dict[str, float] = {}

    def _wanted(self, name: str) -> bool:
        return any(text in name.lower() for text in self._only)

    def run(self) -> None:
        if all(map(has_v2, self._etcds)):
            for members in NAMES:
                self._requests(members)
            self._run_tls()
            self._fan_out()
            self._run_memory_and_restart()
        else:
            _log("skipping the v2 rows, because etcd 3.6 removed that API")
        self._v3_calls()
        self._run_memory_and_restart(
            v3_loads.load_keys, api="v3 ", keys_in_entry=v3_loads.PUTS_IN_TXN
        )
        self._secure_calls()
        self._failovers()

    def run_sizing(self, cases: Sequence[large.SizingCase]) -> None:
        """Measure a store of each size, on one server at a time."""
        names = [*self._etcds, "kvd"]
        for case in cases:
            rows: dict[str, list[str]] = {}
            for who in names:
                with self._cluster(who, case.members + 1) as (*members, learner):
                    for name, value in large.measure_sizing(members, learner, case):
                        rows.setdefault(name, [name]).append(f"{value:.2f}")
                        _log(f"{who}: {name}: {value:.2f}")
            self.tables.append([[case.name, *names], *rows.values()])

    def run_large(self, scale: large.Scale) -> None:
        """Run the large-store benchmark on one server at a time."""
        loads: dict[str, dict[str, Measurement]] = {}
        for who in (*self._etcds, "kvd"):
            loads[who] = {}
            with self._servers(1, only=who) as servers:
                for name, load, iteration in large.measure_phases(servers[who], scale):
                    loads[who][name] = load
                    if iteration:
                        self.longest_iterations[name] = iteration
                    _log(f"{who}: {name}: {load}")
        for name, (unit, _) in large.PHASES.items():
            item = {who: [phases[name]] for who, phases in loads.items()}
            self.figures += self._pair_with_etcd(name, unit, item, less_is_better=True)

    def _requests(self, members: int) -> None:
        rows = [
            (f"v2 {load}, {count} at a time{NAMES[members]}", load, count)
            for load in LOADS
            for count in self._size.connections
        ]
        rows = [row for row in rows if self._wanted(row[0])]
        if not rows:
            return
        with self._servers(members) as servers:
            for server in servers.values():
                load_keys(server, KEYS)
            for name, load, count in rows:
                method, query = LOADS[load]
                measure = partial(self._wrk, method, connections=count, query=query)
                self._rounds(
                    name, "requests/s", servers, measure, writes=method == "PUT"
                )

    def _wrk(
        self, method: str, server: Server, *, tls: bool = False, **options: Any
    ) -> Measurement:
        if tls:
            options["url"] = str(server.options["listen-client-urls"]).partition(",")[0]
        return wrk(
            server, self._directory, method, seconds=self._size.seconds, **options
        )

    def _run_tls(self) -> None:
        """Measure TLS requests, and handshakes with a new connection per request."""
        count = 64
        rows = [
            (f"v2 TLS {what}, {count} at a time", unit, load, reconnect)
            for what, unit, load, reconnect in (
                ("PUT", "requests/s", "PUT", False),
                ("GET", "requests/s", "GET", False),
                ("handshakes and GET", "handshakes/s", "GET", True),
            )
        ]
        rows = [row for row in rows if self._wanted(row[0])]
        if not rows:
            return
        certificates = self._directory / "certificates"
        generate(str(certificates), now=datetime.now(UTC))
        with self._servers(1, partial(_enable_tls, certificates)) as servers:
            for server in servers.values():
                load_keys(server, KEYS)
            for name, unit, load, reconnect in rows:
                method, query = LOADS[load]
                measure = partial(
                    self._wrk,
                    method,
                    connections=count,
                    query=query,
                    reconnect=reconnect,
                    tls=True,
                )
                self._rounds(name, unit, servers, measure, writes=method == "PUT")

    def _fan_out(self) -> None:
        name = f"one event to {self._size.watchers} long-polls"
        if not self._wanted(name):
            return
        with self._servers(1) as servers:
            self._rounds(
                name,
                "deliveries/s",
                servers,
                lambda server: fan_out(server, self._size.watchers, self._size.sets),
            )

    def _run_memory_and_restart(
        self,
        load: Callable[[Server, int], None] = load_keys,
        *,
        api: str = "",
        keys_in_entry: int = 1,
    ) -> None:
        """
        Measure memory use and restart time with many keys. ``api`` prefixes the rows.
        """
        memory = f"{api}resident memory with {self._size.keys} keys"
        restart = f"{api}restart with {self._size.keys} keys"
        if not (self._wanted(memory) or self._wanted(restart)):
            return
        snapshot_count = round(self._size.keys * SNAPSHOT_PART / keys_in_entry)
        options: dict[str, Any] = {"snapshot-count": snapshot_count}
        with self._servers(1, **options) as servers:
            resident = {}
            for server in servers.values():
                load(server, self._size.keys)
                # Give each server the same time to finish its snapshot.
                time.sleep(large.SETTLE_SECONDS)
                resident[server] = server.resident_bytes()
            self._rounds(
                memory,
                "bytes",
                servers,
                lambda server: Measurement(resident[server]),
                less_is_better=True,
                rounds=1,
            )
            self._rounds(restart, "s", servers, _restart, less_is_better=True)

    def _v3_calls(self) -> None:
        rows = [
            (f"v3 {call}, {streams} at a time", call, streams)
            for call in v3_loads.CALLS
            for streams in (1, 64)
        ]
        rows = [row for row in rows if self._wanted(row[0])]
        watched = f"v3 event to {self._size.watchers} watchers"
        if not rows and not self._wanted(watched):
            return
        with self._servers(1, **QUOTA) as servers:
            for server in servers.values():
                v3_loads.load_keys(server, v3_loads.KEYS)
                v3_loads.grant_lease(server)
            for name, call, streams in rows:

                def measure(
                    server: Server, call: str = call, streams: int = streams
                ) -> Measurement:
                    return v3_loads.h2load(
                        server,
                        self._directory,
                        call,
                        streams=streams,
                        seconds=self._size.seconds,
                    )

                self._rounds(
                    name, "calls/s", servers, measure, writes=call in v3_loads.WRITES
                )
            if self._wanted(watched):
                self._rounds(
                    watched,
                    "deliveries/s",
                    servers,
                    lambda server: v3_loads.fan_out(
                        server, self._size.watchers, self._size.sets
                    ),
                )

    def _secure_calls(self) -> None:
        rows = [
            (f"mTLS and RBAC {call}, {streams} at a time{NAMES[3]}", call, streams)
            for call in v3_loads.CALLS
            for streams in (1, 64)
        ]
        rows = [row for row in rows if self._wanted(row[0])]
        if not rows:
            return
        certificates = self._directory / "certificates"
        configure = partial(secure.enable_mutual_tls, directory=certificates)
        with self._servers(3, configure, **QUOTA) as servers:
            for server in servers.values():
                v3_loads.load_keys(server, v3_loads.KEYS)
                v3_loads.grant_lease(server)
                secure.enable_rbac(server)
            for name, call, streams in rows:
                measure = partial(
                    secure.measure,
                    certificates=certificates,
                    call=call,
                    streams=streams,
                    seconds=self._size.seconds,
                )
                self._rounds(
                    name, "calls/s", servers, measure, writes=call in v3_loads.WRITES
                )

    def _failovers(self) -> None:
        rows = []
        for case in failover.CASES:
            name = case.name
            if not self._wanted(name):
                continue
            if case.fault in faults.NEEDS_ROOT and os.geteuid():
                _log(f"skipping {name}, which needs root")
                continue
            results: dict[str, list[failover.Failover]] = {
                who: [] for who in (*self._etcds, "kvd")
            }
            for _, who in product(range(self._size.rounds), results):
                with self._cluster(who, case.members) as servers:
                    results[who].append(failover.measure(servers, case))
                _log(f"{name}: {who}: {results[who][-1]}")
            rows += [[name, who, *failover.summarize(results[who])] for who in results]
        if rows:
            self.tables.append([["", *failover.HEADINGS], *rows])

    def _rounds(
        self,
        name: str,
        unit: str,
        servers: dict[str, Server],
        measure: Callable[[Server], Measurement],
        *,
        less_is_better: bool = False,
        rounds: int | None = None,
        writes: bool = False,
    ) -> None:
        if writes:
            measure = partial(self._measure_with_flushes, measure)
        loads: dict[str, list[Measurement]] = {who: [] for who in servers}

        def run(numbers: range) -> list[BenchResult]:
            for number in numbers:
                # Alternate the order, because the second server finds a warmer machine.
                for who in sorted(servers, reverse=bool(number % 2)):
                    loads[who].append(measure(servers[who]))
            return self._pair_with_etcd(
                name, unit, loads, less_is_better=less_is_better
            )

        first = rounds or self._size.rounds
        figures = run(range(first))
        if any(figure.is_wide for figure in figures):
            figures = run(range(first, self._size.rounds_max))
        self.figures += figures
        _log(f"{name}: {' '.join(f'{figure.ratio:.2f}' for figure in figures)}")

    def _measure_with_flushes(
        self, measure: Callable[[Server], Measurement], server: Server
    ) -> Measurement:
        before = count_flushes(self._directory)
        load = measure(server)
        flushes = count_flushes(self._directory) - before
        return attrs.evolve(load, flushes=flushes / (load.value * self._size.seconds))

    def _pair_with_etcd(
        self,
        name: str,
        unit: str,
        loads: Mapping[str, Sequence[Measurement]],
        *,
        less_is_better: bool,
    ) -> list[BenchResult]:
        """Pair kvd's measurements with those of each etcd release."""
        kvd = tuple(loads["kvd"])
        return [
            BenchResult(name, unit, tuple(loads[etcd]), kvd, less_is_better, etcd)
            for etcd in self._etcds
        ]

    @contextmanager
    def _servers(
        self,
        members: int,
        configure: Callable[[list[Server]], None] | None = None,
        only: str = "",
        **options: object,
    ) -> Iterator[dict[str, Server]]:
        """
        Start a cluster of each server, and yield their leaders.

        :param configure: changes the options of a cluster's members before they start.
        :param only: start only this server.
        """
        leaders: dict[str, Server] = {}
        with ExitStack() as stack:
            for who in [only] if only else [*self._etcds, "kvd"]:
                servers = stack.enter_context(self._cluster(who, members, **options))
                if configure is not None:
                    configure(servers)
                start_all(servers)
                leader = servers[0].leader_name()
                leaders[who] = next(item for item in servers if item.name == leader)
            yield leaders

    @contextmanager
    def _cluster(
        self, who: str, members: int, **options: object
    ) -> Iterator[list[Server]]:
        """Yield the unstarted members of one cluster, and remove them afterward."""
        make = Implementation.ETCD if who in self._etcds else self._subject
        if who in self._etcds and not has_v2(who):
            options["enable-v2"] = False
        with tempfile.TemporaryDirectory(dir=self._directory) as directory:
            servers = (
                [single_member(make, Path(directory), **options)]
                if members == 1
                else cluster(make, Path(directory), members, **options)
            )
            for server in servers:
                server.program = self._etcds.get(who, server.program)
            try:
                yield servers
            finally:
                kill_all(servers)


def _enable_tls(certificates: Path, servers: Sequence[Server]) -> None:
    (server,) = servers
    (port,) = free_ports(1)
    plain = server.options["listen-client-urls"]
    server.options |= {
        "listen-client-urls": f"https://{HOST}:{port},{plain}",
        "client-transport-security": {
            "cert-file": str(certificates / "server.pem"),
            "key-file": str(certificates / "server.key"),
        },
    }


def _find_etcds(directories: Sequence[str]) -> dict[str, str]:
    """
    Return the etcd binaries to compare with, keyed by their reported version.

    :param directories: directories that contain etcd. If empty, ``PATH`` is searched.
    :raises OSError: a binary is missing.
    :raises subprocess.CalledProcessError: ``etcd --version`` failed.
    """
    # The servers start in their own directories.
    programs = [os.path.abspath(f"{directory}/etcd") for directory in directories]
    return {etcd_version(program): program for program in programs or ["etcd"]}


def _log(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def _restart(server: Server) -> Measurement:
    index = server.etcd_index()
    server.stop()
    begin = time.perf_counter()
    server.start()
    server.wait_ready(index)
    return Measurement(time.perf_counter() - begin)


def _add_sizing_arguments(parser: argparse.ArgumentParser) -> None:
    sizing = parser.add_argument_group("the sizing benchmark")
    sizing.add_argument(
        "--sizing",
        type=float,
        nargs="+",
        metavar="GB",
        help="only measure memory, disk and recovery time for stores of these sizes",
    )
    sizing.add_argument("--value-bytes", type=int, default=4096, help="value size")
    sizing.add_argument("--shuffle", action="store_true", help="random key order")
    sizing.add_argument(
        "--single-puts", action="store_true", help="load without transactions"
    )
    sizing.add_argument(
        "--follower", action="store_true", help="measure a follower of three members"
    )


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench run", description="benchmark kvd against etcd"
    )
    parser.add_argument("--quick", action="store_true", help="run a shorter benchmark")
    parser.add_argument(
        "--large", action="store_true", help="run only the million-key benchmark"
    )
    _add_sizing_arguments(parser)
    parser.add_argument(
        "--etcd",
        action="append",
        default=[],
        metavar="DIR",
        help="use the etcd binary in this directory instead of the one on PATH; "
        "repeat the flag to compare with several releases",
    )
    parser.add_argument("--rounds", type=int, help="number of rounds per measurement")
    parser.add_argument(
        "--only",
        default="",
        metavar="TEXT",
        help="run only rows containing this text; separate alternatives with |",
    )
    parser.add_argument(
        "--json",
        type=Path,
        default=RESULTS / "latest.json",
        metavar="FILE",
        help="write the absolute numbers to this file",
    )
    parser.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help=DATA_DIR_HELP,
    )
    parser.add_argument(
        "--subject",
        type=Implementation,
        default=Implementation.KVD,
        metavar="etcd|kvd",
        help="server to measure; etcd compares etcd with itself to show the noise",
    )
    parser.add_argument(
        "--build",
        default="",
        metavar="DIR",
        help="measure the native build in this directory instead of the source",
    )
    return parser.parse_args()


def _sizing_cases(arguments: argparse.Namespace) -> list[large.SizingCase]:
    return [
        large.SizingCase(
            gigabytes,
            value_bytes=arguments.value_bytes,
            is_shuffled=arguments.shuffle,
            has_single_puts=arguments.single_puts,
            members=3 if arguments.follower else 1,
        )
        for gigabytes in arguments.sizing
    ]


def _disk_gibibytes(arguments: argparse.Namespace) -> int:
    """Return enough space for all members of a run."""
    if arguments.sizing:
        members = 4 if arguments.follower else 2
        largest: float = max(arguments.sizing)
        return 4 + ceil(6 * members * largest)
    return (6 if arguments.quick else 16) * max(len(arguments.etcd), 1)


def main() -> int:
    arguments = _arguments()
    try:
        etcds = _find_etcds(arguments.etcd)
    except (OSError, subprocess.CalledProcessError) as problem:
        print(f"cannot run etcd ({problem}); set --etcd DIR", file=sys.stderr)
        return 2
    missing = missing_tools("wrk", "h2load")
    if missing:
        print(f"not installed: {', '.join(missing)}", file=sys.stderr)
        return 2
    size = QUICK if arguments.quick else FULL
    if arguments.rounds:
        size = attrs.evolve(size, rounds=arguments.rounds, rounds_max=arguments.rounds)
    build = use_build(arguments.build)
    try:
        with data_directory(arguments.data_dir, _disk_gibibytes(arguments)) as place:
            describe_machine, disk = observe_machine(), describe_disk(place)
            bench = Bench(size, arguments.only, etcds, arguments.subject, place)
            if arguments.large:
                bench.run_large(LARGE_QUICK if arguments.quick else LARGE)
            elif arguments.sizing:
                bench.run_sizing(_sizing_cases(arguments))
            else:
                bench.run()
    except (BenchFailed, ServerFailed) as failed:
        print(failed, file=sys.stderr)
        return 1
    if not bench.figures and not bench.tables:
        print(f"no row name contains {arguments.only!r}", file=sys.stderr)
        return 2
    machine = describe_machine()
    arguments.json.parent.mkdir(parents=True, exist_ok=True)
    result = {
        "machine": attrs.asdict(machine) | {"quiet": machine.quiet},
        "disk": disk,
        "build": attrs.asdict(build),
        "size": attrs.asdict(size),
        "subject": arguments.subject.value,
        "longest_turns": bench.longest_iterations,
        "tables": bench.tables,
        "figures": [figure.as_json() for figure in bench.figures],
    }
    arguments.json.write_text(json.dumps(result, indent=1) + "\n")
    print(f"machine  {machine}\ndisk     {disk}\nkvd      {build}")
    if bench.figures:
        print(f"\n{table(bench.figures)}")
    if flushes := flush_table(bench.figures):
        print(f"\n{flushes}")
    for rows in bench.tables:
        print("", *align_columns(rows), sep="\n")
    for name, seconds in bench.longest_iterations.items():
        print(f"Longest event-loop iteration ({name}): under {seconds * 1e3:g} ms")
    return 0
