"""Tests that a member that restarts with an empty disk does not bootstrap again."""

import os
import shutil
import signal
import time

from tests.integration.conftest import SUBJECT
from tests.support.lost_data import start_expecting_exit
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import Implementation, Server

BOOTSTRAPPED = "has already been bootstrapped"
WAITS = "waiting for initial members"


def values(servers, key):
    return [server.fetch(f"/v2/keys{key}?quorum=true")[2] for server in servers]


def test_member_that_lost_its_data_cannot_rejoin(make_cluster):
    # With the same ID, it could vote twice in one term, and count toward the quorum for
    # entries that it has lost.
    servers = make_cluster(3)
    first, second, third = servers
    assert first.fetch("/v2/keys/kept", "PUT", "value=1")[0] == 201
    first.kill()
    shutil.rmtree(first.options["data-dir"])
    for _ in range(2):  # the failed start must not leave usable data behind
        status, log = start_expecting_exit(first)
        assert status == 1
        assert BOOTSTRAPPED in log
    if SUBJECT is Implementation.KVD:
        assert f"data-dir {first.options['data-dir']}" in log
        assert "InvariantViolated" not in log
        until(lambda: BOOTSTRAPPED in second.log() + third.log(), second.log_tail)
    until(
        lambda: second.fetch("/v2/keys/kept", "PUT", "value=2")[0] == 200,
        "a leader of the two that are left",
    )
    assert all(b'"value":"2"' in output for output in values([second, third], "/kept"))


def test_cluster_bootstraps_again_if_all_members_have_lost_their_data(make_cluster):
    servers = make_cluster(3)
    assert servers[0].fetch("/v2/keys/gone", "PUT", "value=1")[0] == 201
    for server in servers:
        server.kill()
    for server in servers:
        shutil.rmtree(server.options["data-dir"])
    for server in servers:
        server.start()
    for server in servers:
        server.wait_ready()
    assert servers[1].fetch("/v2/keys/gone")[0] == 404


def cluster_with_lost_replica(make_cluster) -> list[Server]:
    """
    Return three members, with only the first running.

    The second has missed a committed write, and the third has lost its data.
    """
    servers = make_cluster(3)
    first, second, third = servers
    second.kill()
    until(
        lambda: first.fetch("/v2/keys/precious", "PUT", "value=1")[0] in {200, 201},
        first.log_tail,
    )
    third.kill()
    shutil.rmtree(third.options["data-dir"])
    return servers


def check_write_survived(*servers: Server) -> None:
    for server in servers:
        server.wait_ready()
        status, _, body = server.fetch("/v2/keys/precious?quorum=true")
        assert (status, b'"value":"1"' in body) == (200, True), body


def test_member_with_an_empty_data_dir_waits_for_stopped_initial_members(make_cluster):
    # After a power failure, the first machine to boot has not mounted its disk.
    first, second, third = cluster_with_lost_replica(make_cluster)
    first.kill()
    third.start()
    third.wait_for_log(WAITS)
    second.start()
    assert third._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    assert BOOTSTRAPPED in third.log()
    first.start()
    check_write_survived(first, second)


def test_member_with_an_empty_data_dir_waits_for_unresponsive_initial_members(
    make_cluster,
):
    # For example, their VMs are being migrated, or a firewall is not open yet.
    first, second, third = cluster_with_lost_replica(make_cluster)
    os.kill(first.pid, signal.SIGSTOP)
    second.start()
    second.wait_for_log("listening for peers on")
    time.sleep(1)
    os.kill(second.pid, signal.SIGSTOP)
    third.start()
    third.wait_for_log(WAITS)
    os.kill(second.pid, signal.SIGCONT)
    assert third._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    assert BOOTSTRAPPED in third.log()
    os.kill(first.pid, signal.SIGCONT)
    check_write_survived(first, second)
