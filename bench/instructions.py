"""
Counts CPU instructions per request on the hot paths, and compares with a baseline.

Run from the root of the project::

    make bench-check
    .venv/bin/python -m bench instructions --write

A member runs under valgrind, which counts its user-mode instructions. Unlike timings,
these counts barely depend on other load on the machine. Counting starts after a
warm-up, so startup is excluded.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from bench import v3_loads
from bench.baseline import Baseline, Comparison
from bench.conditions import use_build
from bench.loads import VALUE, Clients, fan_out, path_of
from kvd.testing import ServerFailed, servers
from tests.support.servers import Implementation, Server, missing_tools, single_member

BASELINE = Path(__file__).parent / "baseline.json"
CONNECTIONS = 50
ROUNDS = 40  # requests per connection, for 2,000 in total
PASSES = 3
START_SECONDS = 600.0  # valgrind is slow, more so on a busy machine
TOTAL = re.compile(r"^(?:summary|totals): (\d+)", re.MULTILINE)
# Under valgrind, a member is so slow that timers would add a tenth to the cost of a
# GET, and time slices would end after a few requests, depending on the machine's load.
# This launcher therefore slows the member's clock a hundredfold, and SIGURG stops it.
# The stopped clock is the CPU time of an idle thread, so reading it costs as many
# instructions as reading the real one. It is earlier than the slow clock, so calls that
# are already due must move back with it, or the scheduler would stay busy forever.
# Full garbage collections are turned off, because their schedule follows the CPU time.
PROGRAM = """
import signal, threading, time
from functools import partial
from kvd.base.process import garbage, standalone
garbage.FullCollections.start = lambda *_: None
idle = threading.Thread(target=threading.Event().wait, daemon=True)
idle.start()
clock = partial(lambda: time.monotonic() / 100)
use_clock = standalone.use_monotonic_clock
standalone.use_monotonic_clock = partial(use_clock, monotonic=clock)
def stop_clock(reactor):
    due = [it for it in reactor.getDelayedCalls() if it.getTime() <= reactor.seconds()]
    state = time.clock_gettime, (time.pthread_getcpuclockid(idle.ident),), {}, None
    clock.__setstate__(state)
    for call in due:
        call.reset(0)
def on_signal(*_):
    from twisted.internet import reactor
    reactor.callFromThread(stop_clock, reactor)
signal.signal(signal.SIGURG, on_signal)
from kvd.cli.command import main
main()
"""
OPTIONS = {"heartbeat-interval": 10, "election-timeout": 100, "hang-timeout": 0}


class CountedServer(Server):
    """A member that runs under valgrind, which counts instructions on demand."""

    def _command(self, file: Path) -> list[str]:
        return [
            "valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no",
            f"--callgrind-out-file={self._dumps}",
            sys.executable, "-c", PROGRAM, "--config-file", str(file),
        ]  # fmt: skip

    @property
    def _dumps(self) -> Path:
        return self.location.directory / "instructions"

    def start_counting(self) -> None:
        os.kill(self.pid, signal.SIGURG)
        self.fetch("/version")  # callgrind aborts if it starts inside a signal handler.
        self._vgdb("instrumentation", "on")
        self.count()

    def count(self) -> int:
        """Return the number of instructions executed since the last call."""
        before = set(self.location.directory.glob("instructions.*"))
        self._vgdb("dump")
        (dump,) = set(self.location.directory.glob("instructions.*")) - before
        found = TOTAL.search(dump.read_text())
        if found is None:
            raise ServerFailed(f"valgrind wrote no total into {dump}")
        return int(found[1])

    def _vgdb(self, *command: str) -> None:
        subprocess.run(
            ["vgdb", f"--pid={self.pid}", *command], capture_output=True, check=True
        )


def send_in_lockstep(
    server: Server, method: str, query: str = "", body: str = ""
) -> None:
    """Send requests in lockstep: one per connection, then wait for all responses."""
    clients = Clients(server, CONNECTIONS)
    form = "Content-Type: application/x-www-form-urlencoded\r\n" if body else ""
    try:
        for round_number in range(ROUNDS):
            for number, client in enumerate(clients.sockets):
                path = path_of(round_number * CONNECTIONS + number)
                client.sendall(
                    (
                        f"{method} {path}{query} HTTP/1.1\r\nHost: bench\r\n{form}"
                        f"Content-Length: {len(body)}\r\n\r\n{body}"
                    ).encode()
                )
            clients.read_until_all_contain(b"}\n", count=1)
    finally:
        clients.close()


def send_grpc(server: Server, call: str) -> None:
    """Repeat a gRPC call with as many streams as the other loads have connections."""
    v3_loads.run_h2load(
        server,
        server.location.directory,
        call,
        connections=1,
        streams=CONNECTIONS,
        limit=f"--requests={CONNECTIONS * ROUNDS}",
    )


PATHS: dict[str, Callable[[Server], object]] = {
    "PUT": lambda server: send_in_lockstep(server, "PUT", body=f"value={VALUE}"),
    "GET": lambda server: send_in_lockstep(server, "GET"),
    "quorum GET": lambda server: send_in_lockstep(server, "GET", "?quorum=true"),
    "event": lambda server: fan_out(server, CONNECTIONS, ROUNDS),
    "v3 Put": lambda server: send_grpc(server, "Put"),
    "v3 Range": lambda server: send_grpc(server, "Range of one key"),
    "v3 Txn": lambda server: send_grpc(server, "Txn"),
    "v3 STM read": lambda server: send_grpc(server, "STM read"),
    "v3 STM commit": lambda server: send_grpc(server, "STM commit"),
    "v3 event": lambda server: v3_loads.fan_out(server, CONNECTIONS, ROUNDS),
}


def measure(directory: Path) -> dict[str, int]:
    """Return the lowest instruction count per request type over several passes."""
    plain = single_member(Implementation.KVD, directory, **OPTIONS)
    server = CountedServer(plain.implementation, plain.location, plain.options)
    counts: dict[str, list[int]] = {path: [] for path in PATHS}
    try:
        server.start()
        server.wait_ready()
        for load in PATHS.values():
            load(server)
        server.start_counting()
        for number in range(PASSES):
            for path, load in PATHS.items():
                load(server)
                counts[path].append(server.count() // (CONNECTIONS * ROUNDS))
                print(f"  {number + 1}. {path}: {counts[path][-1]}", file=sys.stderr)
    finally:
        server.kill()
    return {path: min(values) for path, values in counts.items()}


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench instructions",
        description="count instructions per request",
    )
    parser.add_argument("--write", action="store_true", help="record a new baseline")
    parser.add_argument(
        "--build",
        default="",
        metavar="DIR",
        help="measure the native build in this directory instead of the source",
    )
    arguments = parser.parse_args()
    missing = missing_tools("valgrind", "vgdb", "h2load")
    if missing:
        print(f"not installed: {', '.join(missing)}", file=sys.stderr)
        return 2
    build = str(use_build(arguments.build))
    baseline = Baseline.load(BASELINE)
    if not arguments.write and build not in baseline.builds:
        print(baseline.missing_baseline_message(build), file=sys.stderr)
        return 2
    servers.START_SECONDS = START_SECONDS
    with tempfile.TemporaryDirectory() as directory:
        counts = measure(Path(directory))
    if arguments.write:
        baseline.write(BASELINE, build, counts)
        return 0
    comparison = Comparison(baseline.builds[build], counts)
    print(comparison)
    return int(bool(comparison.regressions))
