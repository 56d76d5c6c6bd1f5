"""
Instructions for each request of the paths that matter most, beside those of a baseline.

Run from the root of the project::

    make bench-check
    .venv/bin/python bench/instructions.py --write

A member runs in valgrind, which counts its instructions in user mode (not the kernel's).
Unlike times, they hardly depend on what else the machine does. Counted is what a thousand
requests add, so that the start is left out.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from baseline import Baseline, Comparison
from conditions import use_build
from loads import VALUE, Clients, fan_out, path_of

from kvd.testing import ServerFailed, servers
from tests.servers import Implementation, Server, missing_tools, single_member

BASELINE = Path(__file__).parent / "baseline.json"
CONNECTIONS = 50
TURNS = 40  # of a request on each connection: 2,000 requests
PASSES = 3
START_SECONDS = 600.0  # valgrind is slow, more so on a busy machine
TOTAL = re.compile(r"^(?:summary|totals): (\d+)", re.MULTILINE)
# In valgrind little is done in a second, and less on a busy machine. Timers would take a tenth of a GET,
# and the time limits of a turn would let it read, apply and answer a few requests where it does hundreds.
# So the member's clock is a hundred times as slow, and made of builtins, to cost what the real one does;
# and a signal puts its periodic work off.
PROGRAM = """
import itertools, operator, signal, time
from functools import partial
from kvd.base.process import host
slow = map(operator.mul, iter(time.monotonic, None), itertools.repeat(0.01))
host.use_monotonic_clock = partial(host.use_monotonic_clock, monotonic=slow.__next__)
def put_off(*_):
    from twisted.internet import reactor
    reactor.callFromThread(lambda: [call.delay(1e6) for call in reactor.getDelayedCalls()])
signal.signal(signal.SIGUSR1, put_off)
from kvd.cli.command import main
main()
"""
OPTIONS = {"heartbeat-interval": 10, "election-timeout": 100, "hang-timeout": 0}


class CountedServer(Server):
    """A member in valgrind, which counts from :meth:`begin` on."""

    def _command(self, file: Path) -> list[str]:
        return [
            "valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no",
            f"--callgrind-out-file={self._dumps}",
            sys.executable, "-c", PROGRAM, "--config-file", str(file),
        ]  # fmt: skip

    @property
    def _dumps(self) -> Path:
        return self.location.directory / "instructions"

    def begin(self) -> None:
        os.kill(self.pid, signal.SIGUSR1)
        self._tell("instrumentation", "on")
        self.count()

    def count(self) -> int:
        """Instructions since the last call."""
        before = set(self.location.directory.glob("instructions.*"))
        self._tell("dump")
        (dump,) = set(self.location.directory.glob("instructions.*")) - before
        found = TOTAL.search(dump.read_text(encoding="utf-8"))
        if found is None:
            raise ServerFailed(f"valgrind wrote no total into {dump}")
        return int(found[1])

    def _tell(self, *command: str) -> None:
        subprocess.run(
            ["vgdb", f"--pid={self.pid}", *command], capture_output=True, check=True
        )


def in_step(server: Server, method: str, query: str = "", body: str = "") -> None:
    """All connections ask at once, and again when all have their answers."""
    clients = Clients(server, CONNECTIONS)
    form = "Content-Type: application/x-www-form-urlencoded\r\n" if body else ""
    try:
        for turn in range(TURNS):
            for number, client in enumerate(clients.sockets):
                path = path_of(turn * CONNECTIONS + number)
                client.sendall(
                    (
                        f"{method} {path}{query} HTTP/1.1\r\nHost: bench\r\n{form}"
                        f"Content-Length: {len(body)}\r\n\r\n{body}"
                    ).encode()
                )
            clients.until_each(b"}\n", count=1)
    finally:
        clients.close()


PATHS: dict[str, Callable[[Server], object]] = {
    "PUT": lambda server: in_step(server, "PUT", body=f"value={VALUE}"),
    "GET": lambda server: in_step(server, "GET"),
    "quorum GET": lambda server: in_step(server, "GET", "?quorum=true"),
    "event": lambda server: fan_out(server, CONNECTIONS, TURNS),
}


def measure(folder: Path) -> dict[str, int]:
    """The least of some passes, by path."""
    plain = single_member(Implementation.KVD, folder, **OPTIONS)
    server = CountedServer(plain.make, plain.location, plain.options)
    counts: dict[str, list[int]] = {path: [] for path in PATHS}
    try:
        server.start()
        server.wait_ready()
        for load in PATHS.values():
            load(server)
        server.begin()
        for number in range(PASSES):
            for path, load in PATHS.items():
                load(server)
                counts[path].append(server.count() // (CONNECTIONS * TURNS))
                print(f"  {number + 1}. {path}: {counts[path][-1]}", file=sys.stderr)
    finally:
        server.kill()
    return {path: min(each) for path, each in counts.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description="count instructions per request")
    parser.add_argument("--write", action="store_true", help="record a new baseline")
    parser.add_argument(
        "--build",
        default="",
        metavar="DIR",
        help="measure the native build in this directory instead of the source",
    )
    arguments = parser.parse_args()
    missing = missing_tools("valgrind", "vgdb")
    if missing:
        print(f"not installed: {', '.join(missing)}", file=sys.stderr)
        return 2
    build = str(use_build(arguments.build))
    baseline = Baseline.load(BASELINE)
    if not arguments.write and build not in baseline.builds:
        print(baseline.refusal(build), file=sys.stderr)
        return 2
    servers.START_SECONDS = START_SECONDS
    with tempfile.TemporaryDirectory() as folder:
        counts = measure(Path(folder))
    if arguments.write:
        baseline.write(BASELINE, build, counts)
        return 0
    comparison = Comparison(baseline.builds[build], counts)
    print(comparison)
    return int(bool(comparison.dearer))


if __name__ == "__main__":
    sys.exit(main())
