"""
Real servers on loopback, kvd's and etcd's: conformance tests and the bench run against
them. Each is its own process, started from one configuration, stopped by pid.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Final

from kvd.testing import servers
from kvd.testing.servers import HOST, ServerLocation, free_ports
from tests.forked_member import ForkedMember

# What a lone member says of itself. Nobody connects to these, so two servers may say
# the same, and then their ids, and every byte that shows one, are equal too.
SAID_PEER_URL = "http://127.0.0.1:12380"
SAID_CLIENT_URL = "http://127.0.0.1:12379"


class Make(Enum):
    """The make of a server: kvd or etcd."""

    ETCD = "etcd"
    KVD = "kvd"


# How a program tells its version, and the one that tests compare kvd with.
_COMPARED: Final = {
    "etcd": (("etcd", "--version"), "etcd Version: 3.4."),
    "etcdctl": (("etcdctl", "version"), "etcdctl version: 3.4."),
}


def missing_tools(*tools: str) -> list[str]:
    """
    The programs that are not installed.

    Another version of etcd than 3.4 counts as missing: it answers differently.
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
    said = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=False
    )
    return said.stdout.startswith(expected)


class Server(servers.Server):
    """
    A server of either make.

    :ivar options: the configuration file's content, the same for both makes.
    :ivar program: an etcd's, a path or a name to be found in ``PATH``.
    """

    program = "etcd"

    def __init__(
        self, make: Make, location: ServerLocation, options: dict[str, object]
    ) -> None:
        super().__init__(location, options)
        self.make = make

    def _command(self, file: Path) -> list[str]:
        if self.make is Make.ETCD:
            return [self.program, "--config-file", str(file)]
        return super()._command(file)

    def _new_process(self, file: Path, environment: dict[str, str]):
        # A test that runs alone has the very command; where many run, starts are cheap.
        is_plain = type(self)._command is Server._command and self.make is Make.KVD
        if is_plain and "PYTEST_XDIST_WORKER" in os.environ:
            options = ["--config-file", str(file)]
            return ForkedMember(self.location.directory, options, environment)
        return super()._new_process(file, environment)

    def _file_options(self) -> dict[str, object]:
        if self.make is Make.ETCD:
            return self.options | {"enable-v2": True, "log-level": "error"}
        return self.options

    def endpoints(self) -> list[str] | None:
        """The endpoints of a proxy, sorted; None when there is no answer."""
        status, _, body = self.ask("/v2/config/local/proxy")
        return sorted(json.loads(body)["endpoints"]) if status == 200 else None

    def cluster_id(self) -> str:
        """
        The hexadecimal cluster id, as the header shows it; empty when there is no
        answer.
        """
        return self.ask("/v2/members")[1].get("X-Etcd-Cluster-Id", "")

    def leader_name(self) -> str:
        """The name of the leader it knows, empty when there is none."""
        status, _, body = self.ask("/v2/members/leader")
        if status != 200:
            return ""
        name: str = json.loads(body)["name"]
        return name

    def processor_seconds(self) -> float:
        """The processor time that all its threads have used so far."""
        with open(f"/proc/{self.pid}/stat", encoding="ascii") as stat:
            user, system = stat.read().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        """Memory of the process that is resident now."""
        with open(f"/proc/{self.pid}/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def lone_member(make: Make, folder: Path, **options: object) -> Server:
    """A one-member cluster, not started yet; says the same of itself as any other."""
    client_port, peer_port = free_ports(2)
    return Server(
        make,
        ServerLocation(folder, client_port, peer_port),
        {
            "name": "alone",
            "data-dir": str(folder / "data"),
            "listen-client-urls": f"http://{HOST}:{client_port}",
            "advertise-client-urls": SAID_CLIENT_URL,
            "listen-peer-urls": f"http://{HOST}:{peer_port}",
            "initial-advertise-peer-urls": SAID_PEER_URL,
            "initial-cluster": f"alone={SAID_PEER_URL}",
            **options,
        },
    )


def cluster(make: Make, folder: Path, size: int, **options: object) -> list[Server]:
    """Members ``m1``, ``m2``, ... of one cluster, not started yet."""
    ports = free_ports(2 * size)
    names = [f"m{number}" for number in range(1, size + 1)]
    peers = {
        name: f"http://{HOST}:{port}"
        for name, port in zip(names, ports[size:], strict=True)
    }
    return [
        Server(
            make,
            ServerLocation(folder / name, ports[number], ports[size + number]),
            {
                "name": name,
                "data-dir": str(folder / name / "data"),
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


def proxy_before(
    make: Make, folder: Path, peer_urls: Sequence[str], **options: object
) -> Server:
    """A proxy before the members with these peer URLs, not started yet."""
    client_port, peer_port = free_ports(2)
    return Server(
        make,
        ServerLocation(folder, client_port, peer_port),
        {
            "name": "proxy",
            "proxy": "on",
            "data-dir": str(folder / "data"),
            "listen-client-urls": f"http://{HOST}:{client_port}",
            "initial-cluster": ",".join(
                f"m{number}={url}" for number, url in enumerate(peer_urls)
            ),
            **options,
        },
    )


def start_all(servers: Sequence[Server]) -> None:
    """Start the members of one cluster; return when each serves, all settled."""
    try:
        for server in servers:
            server.start()
        for server in servers:
            # One event for each member added and published, one for the version.
            server.wait_ready(index=2 * len(servers) + 1)
    except BaseException:
        kill_all(servers)
        raise


def kill_all(servers: Sequence[Server]) -> None:
    """Kill all servers that still run."""
    for server in servers:
        server.kill()
