"""
Measure how kvd and etcd serve hundreds or thousands of well-behaved clients at once.

Run from the root of the project::

    make bench-crowd
    .venv/bin/python -m bench crowd --list
    .venv/bin/python -m bench crowd --only 'watch grpc|failover' --server kvd

Each row is a new cluster with default options. The command exits with status 1 if kvd
returns an error in a workload, unless etcd ran and returned one too.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import resource
import tempfile
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import attrs

from bench.conditions import observe_machine, use_build
from bench.crowd_workloads import WORKLOADS, Crowd, Workload
from kvd.net.tls.generate import generate
from kvd.testing.servers import free_ports
from tests.support.servers import HOST, Implementation, cluster, kill_all, start_all

_HEADING = (
    f"{'workload':<48} {'server':<6} {'errors':>6} {'seconds':>7} {'CPU s':>6} "
    f"{'peak RSS MiB':>12}"
)


@attrs.frozen
class Result:
    """
    The measurements of one workload on one cluster.

    :ivar cpu_seconds: the CPU time of the member that served the clients, including
        the workload's preparations.
    :ivar peak_bytes: that member's peak resident memory.
    """

    errors: Counter[str]
    seconds: float
    cpu_seconds: float
    peak_bytes: int

    def __str__(self) -> str:
        row = (
            f"{self.errors.total():>6} {self.seconds:>7.1f} {self.cpu_seconds:>6.1f} "
            f"{self.peak_bytes >> 20:>12}"
        )
        causes = [f"    {count} x {text}" for text, count in self.errors.most_common(5)]
        return "\n".join([row, *causes])


def measure(
    workload: Workload,
    make: Implementation,
    directory: Path,
    *,
    etcd: str,
    timeout_seconds: float,
) -> Result:
    """Run a workload on a new cluster in an empty directory."""
    size = 1 if workload.target == "single" else 3
    generate(str(directory / "tls"), now=datetime.now(UTC))
    options = {
        # etcd enables this by default, except when it reads a configuration file.
        "enable-grpc-gateway": True,
        "client-transport-security": {
            "cert-file": str(directory / "tls" / "server.pem"),
            "key-file": str(directory / "tls" / "server.key"),
        },
    }
    servers = cluster(make, directory, size, **options)
    tls_ports = dict(zip(servers, free_ports(size), strict=True))
    for server, port in tls_ports.items():
        server.program = etcd
        server.options["listen-client-urls"] += f",https://{HOST}:{port}"
    start_all(servers)
    try:
        leader = servers[0].leader_name()
        servers.sort(key=lambda server: server.name != leader)
        ports = [tls_ports[server] for server in servers]
        crowd, target = Crowd(workload, servers, ports, timeout_seconds), servers[-1]
        before = target.cpu_seconds()
        seconds = asyncio.run(crowd.run())
        if not target.running:
            raise SystemExit(f"{target.name} has exited:\n{target.log_tail()}")
        cpu_seconds = target.cpu_seconds() - before
        return Result(crowd.errors, seconds, cpu_seconds, target.peak_resident_bytes())
    finally:
        kill_all(servers)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench crowd", description=__doc__.strip().partition("\n")[0]
    )
    add = parser.add_argument
    add("--only", default="", help="run the workloads that match this expression")
    add("--list", action="store_true", help="print the workloads' names and exit")
    add("--server", choices=("kvd", "etcd"), help="run only this server")
    add("--timeout", type=float, default=120.0, help="the seconds that a client waits")
    add("--etcd", type=Path, default=Path("build/etcd-3.5"), help="etcd's directory")
    add("--build", default="", help="the directory of a native build of kvd")
    add("--data-dir", type=Path, default=Path("build"), help="preferably on a disk")
    options = parser.parse_args()
    try:
        options.names = [name for name in WORKLOADS if re.search(options.only, name)]
    except re.error as error:
        parser.error(f"--only must be a regular expression: {error}")
    if not options.names:
        parser.error("--only matches no workload; --list prints their names")
    if options.list:
        print(*options.names, sep="\n")
        parser.exit()
    if options.server != "kvd" and not (options.etcd / "etcd").exists():
        parser.error(f"no etcd in {options.etcd}; run 'make tools', or set --etcd")
    return options


def main() -> int:
    options = _arguments()
    options.data_dir.mkdir(parents=True, exist_ok=True)
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    print(f"kvd      {use_build(options.build)}\n\n{_HEADING}", flush=True)
    describe_machine = observe_machine()
    failures = []
    for name in options.names:
        errors = Counter()
        for server in [options.server] if options.server else ["kvd", "etcd"]:
            with tempfile.TemporaryDirectory(dir=options.data_dir) as directory:
                result = measure(
                    WORKLOADS[name],
                    Implementation(server),
                    Path(directory).resolve(),
                    etcd=str(options.etcd.resolve() / "etcd"),
                    timeout_seconds=options.timeout,
                )
            print(f"{name:<48} {server:<6} {result}", flush=True)
            errors[server] = result.errors.total()
        if errors["kvd"] and not errors["etcd"]:
            failures.append(f"FAILED: {name}")
    machine = describe_machine()
    print("", *failures, f"machine  {machine}", sep="\n")
    return 1 if failures else 0
