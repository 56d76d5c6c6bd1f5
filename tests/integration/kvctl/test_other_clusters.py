"""The Python clients and kvctl stay with their cluster, and with no other."""

import json
import shutil
import subprocess
import sys

import pytest

from kvd.client import NoResponse, Unacknowledged
from kvd.client.sync import Client
from kvd.client.transport.http_transport import HttpTransport
from tests.integration.conftest import COMMAND_SECONDS
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    call_v3,
    kill_all,
    single_member,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl


@pytest.fixture
def twins(tmp_path):
    """Two stores with one configuration. Each advertises the URLs of both."""
    servers = [single_member(Implementation.KVD, tmp_path / name) for name in "ab"]
    for server in servers:
        server.options["advertise-client-urls"] = ",".join(it.url for it in servers)
    try:
        for server in servers:
            start_all([server])
        assert servers[0].cluster_id() == servers[1].cluster_id()
        yield servers
    finally:
        kill_all(servers)


def put_on_a_new_connection(client):
    """Put a key, again if the client had not yet seen its idle connection close."""
    try:
        client.put("k", "1")
    except Unacknowledged:
        client.put("k", "1")


def test_clients_do_not_move_to_a_twin(twins):
    own, twin = twins
    twin.fetch("/v2/keys/k", "PUT", "value=of-the-twin")
    command = [sys.executable, "-m", "kvd.cli.kvctl", "--endpoints", own.url]
    command += ["--api", "2", "watch", "--after-index", "1", "/k"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with Client(own.url) as client, subprocess.Popen(command, **pipes) as watch:
        try:
            assert twin.url in client.sync()
            until(lambda: json.loads(own.fetch("/v2/stats/store")[2])["watchers"])
            own.kill()
            with pytest.raises(NoResponse, match="another cluster listens"):
                put_on_a_new_connection(client)
            output, _ = watch.communicate(timeout=COMMAND_SECONDS)
        finally:
            watch.kill()
    assert "another cluster listens" in output
    assert "of-the-twin" not in output
    assert "kvs" not in call_v3(twin, "kv/range", key="aw==")


@pytest.fixture
def distrusted(monkeypatch):
    """The endpoints at which a Python client has found another cluster."""
    found, distrust = [], HttpTransport.distrust

    def record(transport, endpoint):
        distrust(transport, endpoint)
        found.append(endpoint)

    monkeypatch.setattr(HttpTransport, "distrust", record)
    return found


def test_client_does_not_fail_over_to_a_second_configured_cluster(twins, distrusted):
    own, twin = twins
    with Client([own.url, twin.url]) as client:
        client.put("k", "1")
        assert until(lambda: distrusted) == [twin.url]
        own.kill()
        with pytest.raises(NoResponse, match="only one cluster"):
            client.get("k")
        start_all([own])
        assert client.get("k").text == "1"


def test_client_follows_a_cluster_that_replaces_its_own(twins, distrusted):
    own, replacement = twins
    replacement.kill()
    with Client([own.url, replacement.url]) as client:
        client.put("k", "1")
        own.kill()
        start_all([replacement])
        assert client.get("k") is None
    assert distrusted == []


def test_kvctl_rejects_the_endpoints_of_two_clusters(twins):
    endpoints = ("--endpoints", ",".join(server.url for server in twins))
    for command in (("--api", "3", "put", "k", "1"), ("--api", "2", "set", "/k", "1")):
        # On a busy machine, one of the probes may come too late to reveal it.
        result = until(lambda words=command: failure_of(*endpoints, *words))
        assert "belong to different clusters" in result.err
        assert all(server.url in result.err for server in twins)
    assert run_kvctl(*endpoints, "--api", "3", "endpoint", "health").status == 0
    until(lambda: "to different clusters" in run_kvctl(*endpoints, "check").out)
    twins[1].kill()
    assert run_kvctl(*endpoints, "--api", "3", "put", "k", "1").status == 0


def test_commands_that_use_the_library_reject_two_clusters(twins):
    both, one = ",".join(server.url for server in twins), twins[0].url
    for flag, words in (
        ("endpoints", f"--endpoints {both} lock l true"),
        ("endpoints", f"--endpoints {both} export -"),
        ("endpoints", f"--endpoints {both} register /s/web/1 127.0.0.1:1 -- true"),
        ("endpoints", f"--endpoints {both} move --v2-to-v3 /missing"),
        ("from", f"move --when-equal --hidden _missing --from {both} --to {one}"),
        ("to", f"move --when-equal --hidden _missing --from {one} --to {both}"),
    ):
        command = [sys.executable, "-m", "kvd.cli.kvctl", "--api", "3", *words.split()]

        def is_rejected(command=command, flag=flag):
            result = subprocess.run(
                command, capture_output=True, timeout=COMMAND_SECONDS, check=False
            )
            advice = f"only one cluster in --{flag}".encode()
            return result.returncode and advice in result.stderr

        until(is_rejected)


def failure_of(*words):
    result = run_kvctl(*words)
    return result if result.status else None


def test_client_follows_a_replaced_member_that_is_then_forced_to_go_on(make_cluster):
    first, second, replaced = make_cluster(3)
    with Client(first.url) as client:
        client.sync()
        members = call_v3(first, "cluster/member/list")["members"]
        (old,) = (member for member in members if member["name"] == replaced.name)
        call_v3(first, "cluster/member/remove", ID=old["ID"])
        replaced.kill()
        shutil.rmtree(replaced.options["data-dir"])
        until(lambda: first.healthy() and second.healthy())
        call_v3(first, "cluster/member/add", peerURLs=old["peerURLs"])
        replaced.options["initial-cluster-state"] = "existing"
        replaced.start()
        replaced.wait_ready()
        until(lambda: "isLearner" not in str(call_v3(replaced, "cluster/member/list")))
        kill_all([first, second, replaced])
        replaced.options["force-new-cluster"] = True
        replaced.start()
        replaced.wait_ready()
        client.put("k", "1")
        assert client.endpoints[0] == replaced.url
