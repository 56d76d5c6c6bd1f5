"""Executes documentation pages step by step, using temporary ports and directories."""

import os
import re
import shlex
import shutil
import signal
from collections.abc import Iterable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

import pytest

from tests.support.forked_member import ForkedMember
from tests.support.pages import (
    ROOT,
    Commands,
    File,
    Line,
    ProcessAction,
    Step,
)
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, free_ports, missing_tools
from tests.support.terminals import BackgroundProcess, Terminal, kill, trimmed

CLIENTS = ("2379", "12379", "22379", "32379", "42379")
PEERS = ("2380", "12380", "22380", "32380", "42380")
PORTS = (*CLIENTS, *PEERS)
_PORT = re.compile(r"\b[1-4]?23(?:79|80)\b")
# v2 watches, v3 watches over JSON (visible only in the gauge), and those over gRPC.
_WATCHES = re.compile(
    r"^(?:etcd_debugging_store_watch_requests_total|etcd_debugging_mvcc_watcher_total|"
    r'grpc_server_msg_received_total\{.*grpc_method="Watch".*\}) (\S+)',
    re.MULTILINE,
)


class DocsRunner:
    """
    Executes documented commands in a temporary directory, with the ports remapped.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # Keep the ports in the same order, because some output is sorted by URL.
        ports = map(str, sorted(free_ports(len(PORTS))))
        self.ports = dict(zip(PORTS, ports, strict=True))
        self.servers: list[BackgroundProcess] = []
        self.waiting: list[BackgroundProcess] = []
        self._logs = count()
        shutil.copytree(ROOT / "conf", directory / "conf")
        for file in (directory / "conf").rglob("*.yml"):
            file.write_text(self.remap_ports(file.read_text()))
        for name in (".venv", "Makefile"):
            (directory / name).symlink_to(ROOT / name)
        self.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("MAKE")
        } | {
            # As after ". .venv/bin/activate".
            "PATH": f"{ROOT / '.venv' / 'bin'}:{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
            # The default endpoint for clients.
            "ETCDCTL_ENDPOINTS": f"http://{HOST}:{self.ports['2379']}",
            # Avoid spurious elections on a busy machine.
            "KVD_ELECTION_TIMEOUT": "2000",
            # Keep password checks within client timeouts on a busy machine.
            "KVD_BCRYPT_COST": "4",
        }
        self.terminal = Terminal(directory, self.environment, self._log(), self.shell())
        # kvctl rejects two variables that disagree, but a reader has not set this one.
        self.terminal.type(
            "kvctl() { local named=${ETCDCTL_ENDPOINTS-}; [[ ${KVCTL_ENDPOINTS-} && "
            f"$named == {self.environment['ETCDCTL_ENDPOINTS']} ]] && named=; "
            'ETCDCTL_ENDPOINTS=$named command kvctl "$@"; }'
        )

    def shell(self) -> list[str]:
        """Return the command that starts the shell for documented commands."""
        return ["bash"]

    def _log(self) -> Path:
        return self.directory / f"log{next(self._logs)}"

    def remap_ports(self, text: str) -> str:
        return _PORT.sub(lambda found: self.ports[found[0]], text)

    def follow(self, all_steps: Iterable[Step]) -> None:
        """
        Execute all steps, then wait for the expected output of background commands.
        """
        for step in all_steps:
            self.do(step)
        for running in self.waiting:
            running.wait_for_documented_output()

    def do(self, step: Step) -> None:
        match step:
            case File(name=name, text=text):
                (self.directory / name).write_text(self.remap_ports(text))
            case ProcessAction(how="seen", word=word):
                for running in self._matching(self.waiting, word):
                    running.wait_for_documented_output()
            case ProcessAction(how=how, word=word):
                self.end(word, signal.SIGKILL if how == "killed" else signal.SIGINT)
            case Commands(how="servers", lines=lines):
                for line in lines:
                    self.start(line.command)
                self.wait_ready()
            case Commands(how="typed", lines=lines):
                self.type(lines)
            case Commands(how=how, lines=lines):
                for line in lines:
                    self._run_until_started(line, how)

    def _run_until_started(self, line: Line, how: str) -> None:
        """Start a background command, and wait as its ``test`` comment says."""
        if how == "runs":
            self.run(line).wait_for_documented_output()
        elif how == "begins":
            self.run(line).wait_for_output(line.shown.splitlines()[0])
        else:
            before = self._watches()
            running = self.run(line)
            until(lambda: self._watches() > before, running.output)

    def type(self, lines: Iterable[Line]) -> None:
        """
        Run commands in the main shell, and check their output.

        A nonzero exit status is allowed only if the next command inspects it
        (``echo $?``).
        """
        for line in map(self._remap_line, lines):
            assert self.terminal.status == 0 or "$?" in line.command, line
            output = trimmed(self.terminal.type(line.command))
            assert line.pattern().fullmatch(output), (
                f"$ {line.command}\n{output}\ninstead of\n{line.shown}"
            )
        assert self.terminal.status == 0, lines

    def start(self, command: str, **environment: str) -> BackgroundProcess:
        """Start a member in the background."""
        if command == "make run":
            # The test directory is not a checkout, so install and compile nothing.
            command += " -o .venv/server.stamp COMPILE=no"
        line = self._remap_line(Line(command))
        words = shlex.split(line.command.replace("\\\n", ""))
        # In parallel runs, fork members to start them faster, as servers.py does.
        if Path(words[0]).name == "kvd" and "PYTEST_XDIST_WORKER" in os.environ:
            log = self._log()
            merged = {**self.environment, **environment}
            member = ForkedMember(self.directory, words[1:], merged, log.name)
            running = BackgroundProcess(line, member, log)
        else:
            running = self._run(line, environment)
        self.servers.append(running)
        return running

    def run(self, line: Line) -> BackgroundProcess:
        """Start a program other than a member in the background."""
        running = self._run(self._remap_line(line), {})
        self.waiting.append(running)
        return running

    def _remap_line(self, line: Line) -> Line:
        return Line(self.remap_ports(line.command), self.remap_ports(line.shown))

    def _run(self, line: Line, environment: dict[str, str]) -> BackgroundProcess:
        return BackgroundProcess.start(
            line,
            self.directory,
            self.environment | environment,
            self._log(),
            self.shell(),
        )

    def _get_from_all(self, path: str) -> list[str]:
        """GET a path from all running members that serve plain HTTP."""
        bodies = []
        for port in CLIENTS:
            connection = HTTPConnection(
                HOST, int(self.ports[port]), timeout=WAIT_TIMEOUT_SECONDS
            )
            with closing(connection), suppress(OSError, HTTPException):
                connection.request("GET", path)
                bodies.append(connection.getresponse().read().decode())
        return bodies

    def _watches(self) -> int:
        """The number of watches so far, at all running members."""
        metrics = "".join(self._get_from_all("/metrics"))
        return sum(int(float(item)) for item in _WATCHES.findall(metrics))

    def wait_ready(self) -> None:
        """Wait until all members serve, and those on plain HTTP have caught up."""
        for running in self.servers:
            running.wait_for_output("ready to serve")
        # Member lists are read locally. A health check is a linearizable read.
        self._get_from_all("/health")

    def end(self, word: str, how: signal.Signals = signal.SIGINT) -> None:
        """
        Signal the background commands that contain ``word``, and wait for them to exit.
        """
        waiting = self._matching(self.waiting, word)
        servers = self._matching(self.servers, word)
        assert waiting or servers, word
        for running in waiting:
            running.wait_for_documented_output()
        for running in (*waiting, *servers):
            os.killpg(running.process.pid, how)
        for running in waiting:
            running.process.wait(WAIT_TIMEOUT_SECONDS)
            self.waiting.remove(running)
        for running in servers:
            status = running.process.wait(WAIT_TIMEOUT_SECONDS)
            self.servers.remove(running)
            # make reports its own interruption with a nonzero status.
            if how is signal.SIGINT and not running.line.command.startswith("make"):
                # An application run by twistd -y dies from the signal.
                theirs = " -y " in running.line.command
                assert status == (-how if theirs else 0), running.output()

    @staticmethod
    def _matching(
        programs: list[BackgroundProcess], word: str
    ) -> list[BackgroundProcess]:
        return [item for item in programs if word in item.line.command]

    def stop(self) -> list[int]:
        """Send SIGTERM to all members, and return their exit statuses."""
        return [self.end_one(running) for running in list(self.servers)]

    def end_one(
        self, running: BackgroundProcess, how: signal.Signals = signal.SIGTERM
    ) -> int:
        """Signal one member and return its exit status."""
        self.servers.remove(running)
        running.process.send_signal(how)
        return running.process.wait(WAIT_TIMEOUT_SECONDS)

    def three(self) -> list[BackgroundProcess]:
        """Start the three members of conf/cluster, and wait until they are ready."""
        for number in (1, 2, 3):
            self.start(f"kvd --config conf/cluster/etcd-{number}.yml")
        self.wait_ready()
        return self.servers[-3:]

    def kill(self) -> None:
        for running in (*self.servers, *self.waiting):
            kill(running.process)
        self.terminal.close()


def needs_clients() -> None:
    missing = missing_tools("curl", "etcdctl", "etcd")
    if missing:
        pytest.skip(f"needs {', '.join(missing)}")
