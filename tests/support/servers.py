"""
Runs real kvd and etcd servers on loopback, for conformance tests and benchmarks.

Each server is a separate process that is started from a configuration file.
"""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Sequence
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Final
from urllib.error import HTTPError

from kvd.testing import servers
from kvd.testing.servers import HOST, ServerLocation, free_ports
from tests.support.forked_member import ForkedMember
from tests.support.polling import until
from tests.support.urls import open_url

# The URLs that a single-member cluster advertises. Nothing connects to them, so two
# servers can advertise the same ones. Their IDs are then equal too, which makes their
# responses comparable.
ADVERTISED_PEER_URL = "http://127.0.0.1:12380"
ADVERTISED_CLIENT_URL = "http://127.0.0.1:12379"
# At the default cost, a login on an overloaded test machine can take longer than a
# client's timeout.
CHEAP_PASSWORDS: Final = {"bcrypt-cost": 4}
# For tests that wait for an election timeout, and would fail after an unplanned
# election. A stall of two seconds causes none.
ELECTION_MS: Final = 2500
STALL_TOLERANT: Final = {"election-timeout": ELECTION_MS}


class Implementation(Enum):
    """The implementation of a server: kvd or etcd."""

    ETCD = "etcd"
    KVD = "kvd"


# The version command of each reference tool, and the output that the tests require.
_COMPARED: Final = {
    "etcd": (("etcd", "--version"), "etcd Version: 3.4."),
    "etcdctl": (("etcdctl", "version"), "etcdctl version: 3.4."),
}


def missing_tools(*tools: str) -> list[str]:
    """
    Return those of the given programs that are not installed.

    An etcd version other than 3.4 counts as missing, because its responses differ.
    """
    return [tool for tool in tools if not _is_installed(tool)]


@cache
def _is_installed(tool: str) -> bool:
    if shutil.which(tool) is None:
        return False
    if tool not in _COMPARED:
        return True
    command, expected = _COMPARED[tool]
    environment = os.environ | {"ETCDCTL_API": "3"}
    output = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=False
    )
    return output.stdout.startswith(expected)


class Server(servers.Server):
    """
    A kvd or etcd server process.

    :ivar options: the contents of the configuration file, which both implementations
        accept.
    :ivar program: the etcd executable, as a path or a name in ``PATH``.
    """

    program = "etcd"

    def __init__(
        self, make: Implementation, location: ServerLocation, options: dict[str, object]
    ) -> None:
        super().__init__(location, options)
        self.implementation = make

    def _command(self, file: Path) -> list[str]:
        if self.implementation is Implementation.ETCD:
            return [self.program, "--config-file", str(file)]
        return super()._command(file)

    def _new_process(self, file: Path, environment: dict[str, str]):
        # Serial runs use the real command. Parallel runs fork members, which is faster.
        is_plain = (
            type(self)._command is Server._command
            and self.implementation is Implementation.KVD
        )
        if is_plain and "PYTEST_XDIST_WORKER" in os.environ:
            options = ["--config-file", str(file)]
            return ForkedMember(self.location.directory, options, environment)
        return super()._new_process(file, environment)

    def _file_options(self) -> dict[str, object]:
        if self.implementation is Implementation.ETCD:
            return self.options | {"enable-v2": True, "log-level": "error"}
        return self.options

    def log(self) -> str:
        """
        Return the server log so far, including that of earlier starts.

        A thread writes the log, so a running member's latest lines may be missing,
        even if their events have had other effects. See the next two methods.
        """
        return (self.location.directory / "log").read_text("utf-8", "replace")

    def wait_for_log(self, text: str) -> str:
        """Wait for ``text`` to be logged. Return the log, complete up to that line."""
        until(lambda: text in self.log(), lambda: f"no {text!r} in:\n{self.log_tail()}")
        return self.log()

    def final_log(self) -> str:
        """Stop the server and return its whole log, to count lines or rule them out."""
        self.stop()
        return self.log()

    def endpoints(self) -> list[str] | None:
        """Return the endpoints that a proxy logged last, or None before it is ready."""
        log = self.log().rpartition("running as a proxy")[2]
        if "ready to serve" not in log:
            return None
        lines = re.findall(r"to these endpoints: (.*)", log)
        return re.findall(r"https?://[\w.:]+", lines[-1]) if lines else []

    def cluster_id(self) -> str:
        """Return the hexadecimal cluster ID, or "" if the server does not respond."""
        return self.fetch("/v2/members")[1].get("X-Etcd-Cluster-Id", "")

    def leader_name(self) -> str:
        """Return the name of the leader that this server knows, or "" if none."""
        if not self.options.get("enable-v2", True):
            leader = call_v3(self, "maintenance/status").get("leader")
            members = call_v3(self, "cluster/member/list")["members"]
            return next((it["name"] for it in members if it["ID"] == leader), "")
        status, _, body = self.fetch("/v2/members/leader")
        if status != 200:
            return ""
        name: str = json.loads(body)["name"]
        return name

    def wait_until_leaderless(self) -> None:
        """Wait until this member has noticed that it has lost its quorum."""
        until(lambda: not self.leader_name(), self.log_tail)

    def cpu_seconds(self) -> float:
        """Return the total CPU time that the process has used, in seconds."""
        # The ID that clock_getcpuclockid(3) returns on Linux. /proc counts only ticks.
        return time.clock_gettime(~self.pid << 3 | 2)

    def resident_bytes(self) -> int:
        """Return the current resident set size of the process."""
        with open(f"/proc/{self.pid}/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def peak_resident_bytes(self) -> int:
        """Return the largest resident set size that the process has had."""
        return self._status_bytes("VmHWM")

    def anonymous_bytes(self) -> int:
        """Return the resident size without file pages, which the kernel can reclaim."""
        return self._status_bytes("RssAnon")

    def _status_bytes(self, field: str) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text(encoding="ascii")
        return int(status.partition(f"{field}:")[2].split()[0]) << 10


def single_member(make: Implementation, directory: Path, **options: object) -> Server:
    """Configure a single-member cluster with fixed IDs, without starting it."""
    client_port, peer_port = free_ports(2)
    return Server(
        make,
        ServerLocation(directory, client_port, peer_port),
        {
            "name": "alone",
            "data-dir": str(directory / "data"),
            "listen-client-urls": f"http://{HOST}:{client_port}",
            "advertise-client-urls": ADVERTISED_CLIENT_URL,
            "listen-peer-urls": f"http://{HOST}:{peer_port}",
            "initial-advertise-peer-urls": ADVERTISED_PEER_URL,
            "initial-cluster": f"alone={ADVERTISED_PEER_URL}",
            **options,
        },
    )


def cluster(
    make: Implementation, directory: Path, size: int, **options: object
) -> list[Server]:
    """Configure members ``m1``, ``m2``, ... of one cluster, without starting them."""
    ports = free_ports(2 * size)
    names = [f"m{number}" for number in range(1, size + 1)]
    peers = {
        name: f"http://{HOST}:{port}"
        for name, port in zip(names, ports[size:], strict=True)
    }
    return [
        Server(
            make,
            ServerLocation(directory / name, ports[number], ports[size + number]),
            {
                "name": name,
                "data-dir": str(directory / name / "data"),
                "listen-client-urls": f"http://{HOST}:{ports[number]}",
                "advertise-client-urls": f"http://{HOST}:{ports[number]}",
                "listen-peer-urls": peers[name],
                "initial-advertise-peer-urls": peers[name],
                "initial-cluster": ",".join(f"{n}={u}" for n, u in peers.items()),
                **options,
            },
        )
        for number, name in enumerate(names)
    ]


def proxy_for(
    make: Implementation, directory: Path, peer_urls: Sequence[str], **options: object
) -> Server:
    """Configure a proxy for the members with these peer URLs, without starting it."""
    client_port, peer_port = free_ports(2)
    return Server(
        make,
        ServerLocation(directory, client_port, peer_port),
        {
            "name": "proxy",
            "proxy": "on",
            "data-dir": str(directory / "data"),
            "listen-client-urls": f"http://{HOST}:{client_port}",
            "initial-cluster": ",".join(
                f"m{number}={url}" for number, url in enumerate(peer_urls)
            ),
            **options,
        },
    )


def call_v3(member, path: str, **request: object) -> dict:
    """
    Call the v3 JSON gateway at ``member.url``, and return the decoded response.

    :raises HTTPError: the call failed.
    """
    url, body = f"{member.url}/v3/{path}", json.dumps(request).encode()
    with open_url(url, body) as response:
        return json.load(response)


def try_v3(member, path: str, **request: object) -> dict:
    """Like ``call_v3``, but return the decoded error if the call fails."""
    try:
        return call_v3(member, path, **request)
    except HTTPError as error:
        return json.load(error)


def start_all(servers: Sequence[Server]) -> None:
    """Start a cluster's members, and wait until all have finished bootstrapping."""
    try:
        for server in servers:
            server.start()
        for server in servers:
            # Adding and publishing each member takes two events, and the cluster
            # version one.
            server.wait_ready(index=2 * len(servers) + 1)
    except BaseException:
        kill_all(servers)
        raise


def kill_all(servers: Sequence[Server]) -> None:
    """Kill all servers that are still running."""
    for server in servers:
        server.kill()
