"""A member of three comes back with an empty disk; it must not begin a second time."""

import os
import shutil
import signal
import time

from tests.integration.conftest import SUBJECT
from tests.polling import PATIENCE_SECONDS, until
from tests.servers import Make, Server

BOOTSTRAPPED = "has already been bootstrapped"
WAITS = "waiting for initial members"


def start_that_ends(server: Server) -> tuple[int, str]:
    """Status and log of a start that is refused."""
    server.start()
    status = server._process.wait(PATIENCE_SECONDS)
    return status, (server.location.directory / "log").read_text(encoding="utf-8")


def values(servers, key):
    return [server.ask(f"/v2/keys{key}?quorum=true")[2] for server in servers]


def test_a_member_that_lost_its_data_is_kept_out(make_cluster):
    # Under the same id it would vote twice in one term, and count for
    # what it has forgotten.
    servers = make_cluster(3)
    first, second, third = servers
    assert first.ask("/v2/keys/kept", "PUT", "value=1")[0] == 201
    first.kill()
    shutil.rmtree(first.options["data-dir"])
    for _ in range(2):  # it left nothing that the second start could take for data
        status, log = start_that_ends(first)
        assert status == 1
        assert BOOTSTRAPPED in log
    if SUBJECT is Make.KVD:
        assert f"data-dir {first.options['data-dir']}" in log
        assert "InvariantViolated" not in log
        others = [(each.location.directory / "log").read_text() for each in servers[1:]]
        assert any(BOOTSTRAPPED in other for other in others)
    until(
        lambda: second.ask("/v2/keys/kept", "PUT", "value=2")[0] == 200,
        "a leader of the two that are left",
    )
    assert all(b'"value":"2"' in said for said in values([second, third], "/kept"))


def test_a_whole_cluster_without_data_begins_anew(make_cluster):
    servers = make_cluster(3)
    assert servers[0].ask("/v2/keys/gone", "PUT", "value=1")[0] == 201
    for server in servers:
        server.kill()
    for server in servers:
        shutil.rmtree(server.options["data-dir"])
    for server in servers:
        server.start()
    for server in servers:
        server.wait_ready()
    assert servers[1].ask("/v2/keys/gone")[0] == 404


def log_of(server: Server) -> str:
    return (server.location.directory / "log").read_text(encoding="utf-8")


def with_a_write_that_second_has_not(make_cluster) -> list[Server]:
    """Three, of which the last has lost its data; all are down but the first."""
    servers = make_cluster(3)
    first, second, third = servers
    second.kill()
    until(
        lambda: first.ask("/v2/keys/precious", "PUT", "value=1")[0] == 201,
        first.log_tail,
    )
    third.kill()
    shutil.rmtree(third.options["data-dir"])
    return servers


def has_precious(*servers: Server) -> None:
    for server in servers:
        server.wait_ready()
        status, _, body = server.ask("/v2/keys/precious?quorum=true")
        assert (status, b'"value":"1"' in body) == (200, True), body


def test_an_empty_member_waits_for_founders_that_are_down(make_cluster):
    # The power goes, one disk is not mounted, and its machine is the first to boot.
    first, second, third = with_a_write_that_second_has_not(make_cluster)
    first.kill()
    third.start()
    until(lambda: WAITS in log_of(third), third.log_tail)
    second.start()
    assert third._process.wait(PATIENCE_SECONDS) == 1
    assert BOOTSTRAPPED in log_of(third)
    first.start()
    has_precious(first, second)


def test_an_empty_member_waits_for_founders_that_are_silent(make_cluster):
    # Their machines are moved, or a firewall is not open yet.
    first, second, third = with_a_write_that_second_has_not(make_cluster)
    os.kill(first.pid, signal.SIGSTOP)
    second.start()
    until(lambda: "listening for peers on" in log_of(second), second.log_tail)
    time.sleep(1)
    os.kill(second.pid, signal.SIGSTOP)
    third.start()
    until(lambda: WAITS in log_of(third), third.log_tail)
    os.kill(second.pid, signal.SIGCONT)
    assert third._process.wait(PATIENCE_SECONDS) == 1
    assert BOOTSTRAPPED in log_of(third)
    os.kill(first.pid, signal.SIGCONT)
    has_precious(first, second)
