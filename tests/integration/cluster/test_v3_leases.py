"""Leases of real clients outlive the leader, whether it is killed, paused or slow."""

import os
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.integration.conftest import require, run
from tests.support.polling import until

pytestmark = pytest.mark.slow
TTL = 8  # allows several etcdctl runs on a busy machine


@pytest.fixture
def etcdctl3(etcdctl_installed):
    """Run etcdctl's v3 client against some members."""

    def etcdctl3(servers, *arguments):
        endpoints = ",".join(server.url for server in servers)
        done = run("etcdctl", "--endpoints", endpoints, *arguments, ETCDCTL_API="3")
        assert done.returncode == 0, done
        return done.stdout

    return etcdctl3


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
def test_a_lease_that_is_kept_alive_outlives_the_leader(make_cluster, etcdctl3, how):
    servers = make_cluster(3)
    leader_name = servers[0].leader_name()
    (leader,) = [item for item in servers if item.name == leader_name]
    others = [item for item in servers if item is not leader]
    lease_id = etcdctl3(others, "lease", "grant", str(TTL)).split()[1]
    etcdctl3(others, "put", "kept", "alive", f"--lease={lease_id}")
    endpoints = ",".join(server.url for server in others)
    client = subprocess.Popen(
        ["etcdctl", "--endpoints", endpoints, "lease", "keep-alive", lease_id],
        env={**os.environ, "ETCDCTL_API": "3"},
        stdout=subprocess.DEVNULL,
    )
    try:
        time.sleep(1)
        os.kill(leader.pid, how)
        time.sleep(1.5 * TTL)
        assert "alive" in etcdctl3(others, "get", "kept")
        if how is signal.SIGSTOP:
            os.kill(leader.pid, signal.SIGCONT)
            time.sleep(3)
            assert "alive" in etcdctl3(others, "get", "kept")
    finally:
        client.kill()
        client.wait()
    until(lambda: etcdctl3(others, "get", "kept") == "", "the end of the lease")
    assert "already expired" in etcdctl3(others, "lease", "timetolive", lease_id)


@contextmanager
def background(*command):
    with subprocess.Popen(
        command,
        env={**os.environ, "ETCDCTL_API": "3"},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def slow_disk(server, milliseconds):
    inject = f"inject=fdatasync:delay_exit={milliseconds * 1000}"
    with background(
        "strace", "-f", "-p", str(server.pid), "-e", "trace=fdatasync", "-e", inject
    ) as tracer:
        yield
        require(tracer.poll() is None, "permission to trace a process")


def test_a_lease_that_is_kept_alive_survives_a_leader_with_a_slow_disk(
    make_cluster, etcdctl3
):
    require(shutil.which("strace") is not None, "strace")
    servers = make_cluster(3)
    leader_name = servers[0].leader_name()
    (leader,) = [server for server in servers if server.name == leader_name]
    followers = [server for server in servers if server is not leader]
    follower = followers[0]
    lease_id = etcdctl3(followers, "lease", "grant", str(TTL)).split()[1]
    etcdctl3(followers, "put", "kept", "alive", f"--lease={lease_id}")
    keep_alive = ("--endpoints", follower.url, "lease", "keep-alive", lease_id)

    def write():
        follower.fetch("/v2/keys/load", "PUT", "value=1")

    with background("etcdctl", *keep_alive) as client, slow_disk(leader, 1200):
        with (
            slow_disk(followers[0], 310),
            slow_disk(followers[1], 310),
            ThreadPoolExecutor(20) as writers,
        ):
            for _ in range(15 * TTL):
                writers.submit(write)
                time.sleep(0.1)
        assert "alive" in etcdctl3(followers, "get", "kept")
        assert client.poll() is None, "the client gave up on its lease"
        assert follower.leader_name() == leader_name
