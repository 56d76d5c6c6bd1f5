"""
Checks that a steady load catches up by itself after each kind of disturbance.

Several processes use all recipes over TLS, with passwords and the default limits. Their
calls keep arriving during the disturbance. Run this with ``make recovery``.
"""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.long.recovery.load import PASSWORD
from tests.support.polling import until
from tests.support.servers import HOST, call_v3, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster

FLAVORS = ("asyncio", "twisted") * 2
OUTAGE_SECONDS = 5
LOAD = Path(__file__).with_name("load.py")
ROOT = Path(__file__).parents[3]


class Service:
    """A process that runs ``load.py`` as a user of its own."""

    def __init__(self, directory, user):
        self.user = user
        self.status_file = directory / f"{user}.json"

    def status(self):
        until(self.status_file.exists)
        status = json.loads(self.status_file.read_text())
        assert not status["unexpected"], "\n".join(status["unexpected"])
        return status

    def has_been_idle(self, since):
        return self.status()["idle_at"] > since

    def has_used_every_recipe(self, since):
        return min(self.status()["succeeded_at"].values()) > since


def enable_authentication(member, users):
    call_v3(member, "auth/role/add", name="root")
    for user in "root", *users:
        call_v3(member, "auth/user/add", name=user, password=PASSWORD)
        call_v3(member, "auth/user/grant", user=user, role="root")
    call_v3(member, "auth/enable")


@pytest.fixture
def files(tmp_path):
    return CertificateDirectory(tmp_path / "certificates")


@pytest.fixture
def members(tmp_path, files):
    members = tls_cluster(tmp_path, files, 3)
    for member in members:
        del member.options["bcrypt-cost"]  # Logins must have their real cost.
    try:
        start_all(members)
        yield members
    finally:
        kill_all(members)


@pytest.fixture
def services(tmp_path, files, members):
    services = [Service(tmp_path, f"user{number}") for number in range(len(FLAVORS))]
    enable_authentication(members[0], [service.user for service in services])
    urls = [f"https://{HOST}:{secure_port(member)}" for member in members]
    # The native build, if there is one, must come before the source.
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT)]))
    with ExitStack() as stack:
        for flavor, service in zip(FLAVORS, services, strict=True):
            # Each member is the first choice of a process.
            urls = [*urls[1:], urls[0]]
            settings = ",".join(urls), files.path, service.user, service.status_file
            process = subprocess.Popen(
                [sys.executable, LOAD, flavor, *settings],
                env={**os.environ, "PYTHONPATH": path},
            )
            stack.enter_context(process)
            stack.callback(process.kill)
        yield services


def leader_of(members):
    name = until(members[0].leader_name)
    return next(member for member in members if member.name == name)


def pause_the_leader(members):
    pid = leader_of(members).pid
    os.kill(pid, signal.SIGSTOP)
    time.sleep(OUTAGE_SECONDS)
    os.kill(pid, signal.SIGCONT)


def pause_all_members(members):
    """No failover can shorten this pause, so it leaves the longest backlog."""
    for member in members:
        os.kill(member.pid, signal.SIGSTOP)
    time.sleep(OUTAGE_SECONDS)
    for member in members:
        os.kill(member.pid, signal.SIGCONT)


def restart(members):
    kill_all(members)
    time.sleep(OUTAGE_SECONDS)
    for member in members:
        member.start()
    for member in members:
        until(member.healthy, member.log_tail)


def kill_the_leader(members):
    restart([leader_of(members)])


def restart_all_members(members):
    restart(members)


def wait_for_recovery(services):
    """Return the seconds until each process has had no backlog, and check its calls."""

    def backlogs():
        return [service.status()["backlog"] for service in services]

    start = time.monotonic()
    until(lambda: all(it.has_been_idle(start) for it in services), backlogs)
    seconds = time.monotonic() - start
    until(
        lambda: all(it.has_used_every_recipe(start) for it in services),
        lambda: [service.status()["succeeded_at"] for service in services],
    )
    return seconds


def test_backlog_returns_to_zero_after_each_disturbance(members, services):
    wait_for_recovery(services)
    for disturb in (
        pause_the_leader,
        pause_all_members,
        kill_the_leader,
        restart_all_members,
    ):
        disturb(members)
        backlog = sum(sum(it.status()["backlog"].values()) for it in services)
        seconds = wait_for_recovery(services)
        print(f"\n{disturb.__name__}: {backlog} calls cleared in {seconds:.1f} s")

    statuses = [service.status() for service in services]
    values = [value for status in statuses for value in status["counter_values"]]
    assert len(set(values)) == len(values), "two additions returned the same value"
