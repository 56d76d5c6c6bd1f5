"""Tests for clients and peers that connect over a Unix socket."""

import contextlib
import json
import socket
import stat
from http.client import HTTPConnection

import grpc
import pytest

from kvd.store.protobuf import messages as pb
from kvd.testing import ServerFailed
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import (
    Implementation,
    cluster,
    kill_all,
    single_member,
    start_all,
)


class UnixConnection(HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path):
        super().__init__("localhost", timeout=WAIT_TIMEOUT_SECONDS)
        self._path = str(path)

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def send_request(path, method, target, form=None):
    connection = UnixConnection(path)
    headers = {"Content-Type": "application/x-www-form-urlencoded"} if form else {}
    try:
        connection.request(method, target, form, headers)
        return json.loads(connection.getresponse().read())
    finally:
        connection.close()


@pytest.fixture
def server(tmp_path):
    # Use etcd's relative form, since an absolute socket path could be too long.
    made = single_member(Implementation.KVD, tmp_path)
    made.options["listen-client-urls"] += ",unix://localhost:2379"
    made.options["advertise-client-urls"] += ",unix://localhost:2379"
    yield made
    kill_all([made])


def test_unix_socket_serves_requests_and_is_removed_on_stop(server, monkeypatch):
    monkeypatch.chdir(server.location.directory)
    path = server.location.directory / "localhost:2379"
    start_all([server])
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    event = send_request(path.name, "PUT", "/v2/keys/a", f"value={'x' * 1_000_000}")
    assert event["action"] == "set"
    assert send_request(path.name, "GET", "/v2/keys/a") == event | {"action": "get"}
    (member,) = send_request(path.name, "GET", "/v2/members")["members"]
    assert member["clientURLs"][1] == "unix://localhost:2379"
    # A stale socket file left by SIGKILL does not prevent a restart.
    server.kill()
    assert path.exists()
    start_all([server])
    assert send_request(path.name, "GET", "/v2/keys/a")["node"]["value"][0] == "x"
    # A socket that is in use does prevent a second member from starting.
    other = single_member(Implementation.KVD, server.location.directory)
    other.options["listen-client-urls"] += ",unix://localhost:2379"
    other.options["data-dir"] += "2"
    other.start()
    with pytest.raises(ServerFailed, match="unix://localhost:2379: Address already"):
        other.wait_ready()
    assert server.stop() == 0
    assert not path.exists()
    # Shutdown also succeeds if the socket file was already deleted.
    start_all([server])
    path.unlink()
    assert server.stop() == 0
    assert not path.exists()
    assert "Traceback" not in server.log_tail()


@pytest.mark.parametrize("name", ["notify", "@kvd-notify"])
def test_systemd_is_notified_when_ready_to_serve(reader, name):
    # Use a relative socket path, since an absolute one would be too long.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        mine = f"{name}-{reader.ports['2379']}"
        with contextlib.chdir(reader.directory):
            supervisor.bind(f"\0{mine[1:]}" if mine.startswith("@") else mine)
        supervisor.settimeout(WAIT_TIMEOUT_SECONDS)
        running = reader.start("kvd --config conf/single.yml", NOTIFY_SOCKET=mine)
        assert supervisor.recv(100) == b"STATUS=waiting for a quorum of members"
        assert supervisor.recv(100) == b"READY=1\nSTATUS=serving client requests"
        running.wait_for_output("ready to serve")
    assert reader.end_one(running) == 0


def test_grpc_works_over_unix_socket(server, monkeypatch):
    monkeypatch.chdir(server.location.directory)
    start_all([server])
    with grpc.insecure_channel("unix:localhost:2379") as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        response = put(
            pb.PutRequest(key=b"a").SerializeToString(), timeout=WAIT_TIMEOUT_SECONDS
        )
    assert pb.PutResponse.FromString(response).header.revision == 2


def test_members_replicate_over_unix_sockets_with_json_logging_enabled(tmp_path):
    members = cluster(Implementation.KVD, tmp_path, 2, **{"log-format": "json"})
    for own, other in ((0, 1), (1, 0)):
        members[own].options |= {
            "listen-peer-urls": f"unix://peer:{own}",
            "initial-advertise-peer-urls": f"unix://peer:{own}",
            "initial-cluster": "m1=unix://peer:0,m2=unix://peer:1",
        }
        # Each member looks for the sockets in its own working directory.
        directory = members[own].location.directory
        directory.mkdir(exist_ok=True)
        name = f"peer:{other}"
        (directory / name).symlink_to(members[other].location.directory / name)
    start_all(members)
    try:
        put_large = members[0].fetch("/v2/keys/a", "PUT", f"value={'x' * 1_000_000}")
        assert put_large[0] == 201
        assert members[1].fetch("/v2/keys/a?quorum=true")[0] == 200
        lines = members[0].final_log().splitlines()
    finally:
        kill_all(members)
    assert "stopped" in [json.loads(line)["msg"] for line in lines]
