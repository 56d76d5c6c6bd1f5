"""
Runs the same command with etcdctl and kvctl, against both etcd and kvd.

Each tool has its own servers, so both see the same indexes. kvctl runs in-process.
"""

import json
import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from tests.conformance.programs import (
    LONG_TIMEOUTS,
    PROGRAMS,
    CommandResult,
    shared_part,
)
from tests.support.servers import (
    Implementation,
    Server,
    free_ports,
    kill_all,
    single_member,
    start_all,
)

_TIME = re.compile(r"\d{4}-\d\d-\d\dT[0-9:.]+Z")
# TTLs decrease between two commands.
_TTL = re.compile(r'("ttl":|TTL: )(\d+)')
# Output that only one of the two tools prints.
_GUESS = re.compile(r' \(possibly because of ".*?" while .*? certificate ".*?"\)')

# The Go messages that depend on the server's implementation or on timing.
CONNECTION_ERROR = re.compile(r"(error #\d+: )(?!client: )[^\n]*")


def _round_ttl(seconds: int) -> int:
    """
    Round a TTL up to a multiple of 1,000 seconds, which outlast any test.

    A case that prints a TTL should therefore set a large multiple of 1,000.
    """
    return -(-seconds // 1000) * 1000


class CommandCase(NamedTuple):
    """
    A command line with its expected exit status, standard input and environment.

    ``{server}`` is the server's URL, ``{dead}`` a URL where nothing listens, and
    ``{after1}`` the index of the first change. Tests may define more placeholders.
    """

    line: str
    status: int = 0
    stdin: bytes = b""
    environ: str = ""


class CliMatrix:
    """etcdctl and kvctl, each with its own etcd server and kvd server."""

    def __init__(self, servers: dict[tuple[str, Implementation], Server]) -> None:
        self.servers = servers
        self.dead = f"http://127.0.0.1:{free_ports(1)[0]}"
        self.index = 0
        self.words: dict[str, str] = {}

    @classmethod
    def lone(cls, directory: Path) -> CliMatrix:
        """Create four single-member clusters that advertise the same identity."""
        servers = {}
        for name in PROGRAMS:
            for make in Implementation:
                server = single_member(make, directory / name / make.value)
                server.options["advertise-client-urls"] = server.url
                servers[name, make] = server
        return cls(servers)

    def start(self) -> None:
        for server in {*self.servers.values()}:
            start_all([server])

    def kill(self) -> None:
        kill_all(list(self.servers.values()))

    def run_command(
        self, name: str, make: Implementation, row: CommandCase
    ) -> CommandResult:
        """
        Run a command with one tool, and return its output without ports and paths.
        """
        server = self.servers[name, make]
        words = {
            "server": str(server.options["advertise-client-urls"]),
            "dead": self.dead,
            **self.words,
        }
        for number in range(6):
            words[f"after{number}"] = str(self.index + number)
        line = shlex.split(row.line.format(**words))
        environ = dict(
            item.split("=", 1) for item in shlex.split(row.environ.format(**words))
        )
        endpoints = ("--endpoint", "--peers", "-C", "ENDPOINT", "PEERS")
        if not any(item.startswith(endpoints) for item in (*line, *environ)):
            line = ["--endpoints", words["server"], *line]
        status, *texts = PROGRAMS[name]([*LONG_TIMEOUTS, *line], row.stdin, environ)
        return CommandResult(
            status, *(self._normalize_output(text, words) for text in texts)
        )

    def _normalize_output(self, text: str, words: dict[str, str]) -> str:
        for name, word in words.items():
            for shown in (word, word.partition("://")[2]):
                if ":" in shown:
                    text = text.replace(shown, f"<{name}>")
        text = _TTL.sub(lambda found: found[1] + str(_round_ttl(int(found[2]))), text)
        text = CONNECTION_ERROR.sub(r"\1<connection>", text)
        return _GUESS.sub("", _TIME.sub("<time>", text))

    def difference(
        self,
        row: CommandCase,
        shorten: Callable[[str], str],
        makes: Sequence[Implementation],
    ) -> str:
        """
        Describe how the outputs or exit statuses differ, or return an empty string.
        """
        reported = {}
        for name in PROGRAMS:
            for make in makes:
                status, out, err = self.run_command(name, make, row)
                reported[name, make.value] = CommandResult(status, shorten(out), err)
        shared = {*map(shared_part, reported.values())}
        # etcdctl's own words must not depend on the server.
        of_etcdctl = {reported["etcdctl", make.value] for make in makes}
        if len(shared) == len(of_etcdctl) == 1 and shared.pop().status == row.status:
            return ""
        shown = "\n".join(f"{who}: {item}" for who, item in reported.items())
        return f"{row.line} ({row.status} expected)\n{shown}"

    def agree(
        self,
        rows: Sequence[CommandCase],
        shorten: Callable[[str], str] = lambda text: text,
        makes: Sequence[Implementation] = tuple(Implementation),
    ) -> None:
        """
        Assert that each row gives the same result in all four combinations.
        """
        found = [self.difference(row, shorten, makes) for row in rows]
        found = [item for item in found if item]
        assert not found, "\n".join(found)

    def reset(self) -> None:
        """Delete all keys, and bring all four servers to the same index."""
        servers = list(self.servers.values())
        for server in servers:
            listed = json.loads(server.fetch("/v2/keys")[2])["node"].get("nodes", [])
            for node in listed:
                server.fetch(f"/v2/keys{quote(node['key'])}?recursive=true", "DELETE")
        self.index = max(server.etcd_index() for server in servers)
        for server in servers:
            while server.etcd_index() < self.index:
                server.fetch("/v2/keys/_filler", "PUT", "value=")
