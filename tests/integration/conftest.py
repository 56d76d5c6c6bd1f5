"""
Fixtures that run real server and client processes, and clean them up.

Set ``TEST_INTEGRATION_SUBJECT=etcd`` to run the tests that are not kvd-specific against
etcd, which validates their expectations.
"""

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.docs_runner import DocsRunner
from tests.support.pages import ROOT
from tests.support.servers import (
    Implementation,
    Server,
    cluster,
    kill_all,
    missing_tools,
    start_all,
)

SUBJECT = Implementation(os.environ.get("TEST_INTEGRATION_SUBJECT", "kvd"))
COMMAND_SECONDS = 120


def require(condition: bool, what: str) -> None:
    """Skip the test if a prerequisite is missing, or fail it if running in CI."""
    if not condition:
        pytest.skip(f"needs {what}")


@pytest.fixture(scope="session")
def etcdctl_installed() -> None:
    require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")


@pytest.fixture(scope="session")
def newer_etcd() -> Path:
    """The directory with the etcd 3.5 binaries, which ``make tools`` downloads."""
    directory = ROOT / "build" / "etcd-3.5"
    require((directory / "etcd").exists(), "etcd 3.5 (make tools)")
    return directory


@pytest.fixture(scope="session")
def curl_installed() -> None:
    require(not missing_tools("curl"), "curl")


@pytest.fixture
def make_cluster(tmp_path) -> Iterator[Callable[..., list[Server]]]:
    """A factory for started clusters, which are killed after the test."""
    made: list[Server] = []

    def make(size: int, **options: object) -> list[Server]:
        servers = cluster(SUBJECT, tmp_path / f"cluster{len(made)}", size, **options)
        made.extend(servers)
        start_all(servers)
        return servers

    yield make
    kill_all(made)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory) -> Iterator[list[Server]]:
    """Three members per module. Tests must keep them running and use distinct keys."""
    servers = cluster(SUBJECT, tmp_path_factory.mktemp("shared"), 3)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


@pytest.fixture
def reader(tmp_path) -> Iterator[DocsRunner]:
    """A runner that executes the commands in a documentation page."""
    made = DocsRunner(tmp_path)
    yield made
    made.kill()


def run(*command: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a command to completion and capture its output."""
    return subprocess.run(
        command,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )


@pytest.fixture
def etcdctl(etcdctl_installed, shared_cluster):
    """Run etcdctl's v2 client against all members of the shared cluster."""
    endpoints = ",".join(server.url for server in shared_cluster)

    def etcdctl(*arguments: str, fails: bool = False) -> str:
        options = ("--endpoints", endpoints, *LONG_TIMEOUTS)
        done = run("etcdctl", *options, *arguments, ETCDCTL_API="2")
        assert (done.returncode != 0) == fails, done
        return done.stdout if not fails else done.stderr + done.stdout

    return etcdctl


def watchers(*servers: Server) -> int:
    """Return the total number of v2 watchers on the given members."""
    return sum(
        json.loads(server.fetch("/v2/stats/store")[2])["watchers"] for server in servers
    )


def host_ports(servers: Sequence[Server]) -> tuple[tuple[str, int], ...]:
    """Return the members' (host, port) pairs in the form that python-etcd expects."""
    return tuple(("127.0.0.1", server.port) for server in servers)
