"""Tests for how a member starts, fails and exits in each of Twisted's runners."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, free_ports

BIN = Path(sys.executable).parent
APPLICATION = """
import atexit, os, sys
from pathlib import Path
from twisted.application.service import Application, Service
from twisted.internet import reactor, task
from twisted.internet.defer import Deferred
from kvd.api import Config, Embedded, KvdService
from kvd.embedding import v3_client
atexit.register(Path("exited").touch)
application = Application("host")
data_dir, client_url, peer_url = %r
config = Config(
    data_dir=data_dir,
    listen_client_urls=(client_url,),
    advertise_client_urls=(client_url,),
    listen_peer_urls=(peer_url,),
    bcrypt_cost=4,
)
member = KvdService(reactor=reactor, config=config, process=Embedded(sys.exit))
member.setServiceParent(application)
"""
REACT = "task.react(lambda _: member.startService() or Deferred())"
REMOVED = """
class Job(Service):
    def startService(self):
        reactor.callLater(0, member._on_removed, "planted removal")
    def stopService(self):
        atexit.register(os.write, os.open("late", os.O_CREAT | os.O_WRONLY), b"once")
        return task.deferLater(reactor, 0.1, Path("cleaned").touch)
Job().setServiceParent(member)
"""
BROKEN_SIBLING = """
class Database(Service):
    def startService(self):
        raise RuntimeError("no database")
Database().setServiceParent(application)
"""
LATE_START = """
member.disownServiceParent()
def descriptors():
    links = (f"/proc/self/fd/{number}" for number in range(100))
    return {(link, os.readlink(link)) for link in links if os.path.lexists(link)}
def start():
    # Something must have the descriptor that twistd used for its status pipe.
    files = [open(f"file{number}", "wb") for number in range(20)]
    before = descriptors()
    def report(_):
        Path("lost").write_text(repr(before - descriptors()))
        files.clear()
        reactor.stop()
    member.setServiceParent(application)
    member.serving.addCallback(report)
reactor.callLater(0, start)
"""
RUNNERS = {
    "twistd": ["twistd", "-ny"],
    "daemon": ["twistd", "-y"],
    "react": ["python"],
}


def run(directory, program, *arguments, **options):
    return subprocess.run(
        [BIN / program, *arguments],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=2 * WAIT_TIMEOUT_SECONDS,
        **options,
    )


def run_host(directory, runner, code="", data_dir="data"):
    """Run a host until it has exited, also if it is a daemon."""
    code += REACT if runner == "react" else ""
    urls = (f"http://{HOST}:{port}" for port in free_ports(2))
    (directory / "host.tac").write_text(APPLICATION % [data_dir, *urls] + code)
    done = run(directory, *RUNNERS[runner], "host.tac")
    until((directory / "exited").exists, "the host to run its exit functions")
    assert not (directory / "twistd.pid").exists()
    return done


@pytest.mark.parametrize("runner", RUNNERS)
def test_host_exits_with_the_reason_if_its_member_cannot_start(tmp_path, runner):
    done = run_host(tmp_path, runner, data_dir="host.tac/data")
    assert done.returncode == 1
    assert "cannot start: data-dir" in done.stdout
    assert "Traceback" not in done.stdout


@pytest.mark.parametrize(
    ("runner", "status"), [("twistd", 78), ("react", 78), ("daemon", 0)]
)
def test_host_stops_cleanly_when_its_running_member_fails(tmp_path, runner, status):
    assert run_host(tmp_path, runner, REMOVED).returncode == status
    assert (tmp_path / "cleaned").exists()
    assert (tmp_path / "late").read_text() == "once"


@pytest.mark.parametrize("runner", ["twistd", "daemon"])
def test_host_exits_if_another_service_fails_to_start(tmp_path, runner):
    done = run_host(tmp_path, runner, BROKEN_SIBLING)
    assert done.returncode == 1
    assert "no database" in done.stdout
    assert not (tmp_path / "data").exists()


def test_member_that_a_daemon_starts_later_closes_none_of_its_descriptors(tmp_path):
    assert run_host(tmp_path, "daemon", LATE_START).returncode == 0
    assert (tmp_path / "lost").read_text() == "set()"


def test_script_exits_without_stopping_a_member_that_has_threads(tmp_path):
    code = """
user = {"name": "ann", "password": "secret"}
task.react(
    lambda _: member.startService() or v3_client(member).call("auth/user/add", user)
)
"""
    assert run_host(tmp_path, "react", code).returncode == 0


def test_twist_serves_until_sigterm_and_fails_on_a_busy_port(tmp_path):
    ports = free_ports(2)
    client, peer = (f"http://{HOST}:{port}" for port in ports)
    arguments = ["--log-format=text", "--log-file=log", "kvd"]
    arguments += [f"--listen-client-urls={client}", f"--listen-peer-urls={peer}"]
    arguments += [f"--advertise-client-urls={client}"]
    log = tmp_path / "log"
    with socket.create_server((HOST, ports[0])):
        assert run(tmp_path, "twist", *arguments).returncode == 1
    assert log.read_text().count("Address already in use") == 1
    with subprocess.Popen([BIN / "twist", *arguments], cwd=tmp_path) as process:
        try:
            until(lambda: "ready to serve" in log.read_text(), "the member to serve")
        finally:
            process.terminate()
    assert process.returncode == 0
    assert "Traceback" not in log.read_text()


SERVICES = {
    "member": "process, TLS, ports, audit log, metrics port, PersistenceService, "
    "AmpPeerService, RaftService, backup, KleinApiService, web UI, LeadershipService, "
    "autopilot, readiness",
    "proxy": "process, TLS, ports, metrics port, data directory, member list, tunnels",
}


@pytest.mark.parametrize("role", SERVICES)
def test_start_that_fails_or_is_stopped_at_any_stage_leaves_nothing(tmp_path, role):
    urls = [f"http://{HOST}:{port}" for port in free_ports(3)]
    path = os.pathsep.join(map(os.path.abspath, sys.path))
    command = [
        "python",
        "-m",
        "tests.integration.embedding.restarting_host",
        role,
        *urls,
    ]
    done = run(tmp_path, *command, env=os.environ | {"PYTHONPATH": path})
    assert done.returncode == 0, done.stdout
    stages = [line for line in done.stdout.splitlines() if "planted" not in line]
    assert ", ".join(stages) == SERVICES[role]


def test_members_timers_run_after_the_clock_is_set_back(tmp_path):
    code = """
import time
async def main(reactor):
    wall = [0]
    reactor.seconds = lambda: time.time() + wall[0]
    member.startService()
    await member.serving
    client = v3_client(member)
    lease = await client.call("lease/grant", {"TTL": 1})
    await client.call("kv/put", {"key": "YQ==", "lease": lease["ID"]})
    wall[0] = -3600
    while await client.get("a"):  # Only the member's timers can expire the lease.
        await task.deferLater(reactor, 0.05)
    await member.stopService()
task.react(main)
"""
    assert run_host(tmp_path, "react", code).returncode == 0
