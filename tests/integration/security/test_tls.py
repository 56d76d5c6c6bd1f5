"""
Tests for real members with TLS: identity, rotation under load and rejected clients.
"""

import base64
import contextlib
import socket
import ssl
import time

import pytest

from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    Server,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    start_all,
)
from tests.support.tls_members import (
    CertificateDirectory,
    Client,
    LoadThread,
    secure_port,
    tls_cluster,
)
from tests.support.urls import open_url


@pytest.fixture
def files(tmp_path):
    return CertificateDirectory(tmp_path / "certificates")


@pytest.fixture
def members(files, tmp_path):
    made = []

    def make(size, make=Implementation.KVD):
        servers = tls_cluster(tmp_path / make.value, files, size, make)
        made.extend(servers)
        start_all(servers)
        return servers

    yield make
    kill_all(made)


def is_rejected(server, context):
    """Return whether a client with this TLS context is rejected."""
    try:
        Client(server, context, keep=False).fetch("/v2/keys/")
    except OSError:
        return True
    return False


def test_certificate_rotation_and_revocation_do_not_disrupt_other_clients(
    files, members
):
    servers = members(3)
    anna = files.context("anna")
    busy = [
        LoadThread(Client(server, anna, keep=keep), f"{server.name}{keep}")
        for server in servers
        for keep in (True, False)
    ]
    for item in busy:
        item.start()
    time.sleep(1)
    bert = files.context("bert")
    assert not any(is_rejected(server, bert) for server in servers)
    before = certificate_of(servers[0], files)
    files.make("--renew", "--revoke", "bert")
    until(
        lambda: all(certificate_of(server, files) != before for server in servers),
        "new certificates are shown",
    )
    until(
        lambda: all(is_rejected(server, bert) for server in servers), "bert is refused"
    )
    # New peer connections also use the new files.
    follower = next(server for server in servers if not is_leader(server))
    follower.kill()
    done = [item.done for item in busy]
    others = [item for item in busy if not item._key.startswith(follower.name)]
    until(
        lambda: all(
            item.done > count + 5
            for item, count in zip(busy, done, strict=True)
            if item in others
        ),
        "the rest goes on",
    )
    for item in busy:
        item.end()
    assert [item.errors for item in others] == [[]] * len(others)
    follower.start()
    follower.wait_ready()
    revoked = "certificate of bert: it has been revoked"
    until(lambda: any(revoked in server.log() for server in servers), revoked)


WATCH = b"GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: kvd\r\n\r\n"
HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
WEBSOCKET = (
    b"GET /v3/watch HTTP/1.1\r\nHost: kvd\r\nConnection: Upgrade\r\n"
    b"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def open_streams(server, context, stack):
    """Open an HTTP/1 watch, an HTTP/2 connection and a WebSocket."""
    streams = []
    for request, start in (
        (WATCH, b"HTTP/1.1 200"),
        (HTTP2, b"\0\0"),
        (WEBSOCKET, b"HTTP/1.1 101"),
    ):
        plain = socket.create_connection(
            (HOST, secure_port(server)), WAIT_TIMEOUT_SECONDS
        )
        stream = stack.enter_context(context.wrap_socket(plain, server_hostname=HOST))
        stream.sendall(request)
        assert stream.recv(4096).startswith(start)
        stream.setblocking(False)
        streams.append(stream)
    return streams


def is_closed(stream):
    try:
        while stream.recv(4096):
            pass
    except ssl.SSLWantReadError:
        return False
    except OSError:
        pass
    return True


def test_open_connections_end_after_a_revocation_or_a_new_ca(files, members, tmp_path):
    servers = members(2)
    with contextlib.ExitStack() as stack:
        anna, bert = (
            open_streams(servers[0], files.context(name), stack)
            for name in ("anna", "bert")
        )
        files.make("--renew", "--revoke", "bert")
        until(lambda: all(map(is_closed, bert)), "bert's connections are closed")
        assert not any(map(is_closed, anna))
        assert not any("closed an open peer" in server.log() for server in servers)

        new = CertificateDirectory(tmp_path / "new")
        for file in new.path.iterdir():
            file.replace(files.path / file.name)
        until(lambda: all(map(is_closed, anna)), "anna's connections are closed")
    until(
        lambda: any("closed an open peer" in server.log() for server in servers),
        "the peer connections are closed",
    )
    until(
        lambda: servers[0].fetch("/v2/keys/a", "PUT", "value=1")[0] in {200, 201},
        "the members have reconnected with their new certificates",
    )


@pytest.mark.parametrize(
    "make", [Implementation.KVD, Implementation.ETCD], ids=lambda make: make.value
)
def test_http_and_https_can_share_one_address(files, tmp_path, make):
    if make is Implementation.ETCD:
        require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    (server,) = cluster(make, tmp_path, 1)
    secure = server.url.replace("http:", "https:")
    server.options |= files.options()
    server.options["listen-client-urls"] = f"{secure},{server.url}"
    try:
        start_all([server])  # the readiness check uses plain HTTP
        assert not is_rejected(server, files.context("anna"))
        assert is_rejected(server, files.context())
    finally:
        server.kill()


def test_member_starts_with_k3s_etcd_configuration(files, tmp_path):
    """
    The other configurations:
    tests/unit/server/options/test_third_party_configurations.py.
    """
    (server,) = tls_cluster(tmp_path, files, 1)
    (port,) = free_ports(1)
    server.options |= {
        "listen-client-http-urls": f"https://{HOST}:{port}",
        "heartbeat-interval": 500,
        "election-timeout": 5000,
        "logger": "zap",
        "log-outputs": ["stderr"],
        "socket-options": {},
        "experimental-initial-corrupt-check": True,
        "experimental-watch-progress-notify-interval": 5_000_000_000,
    }
    try:
        start_all([server])
        url = f"https://{HOST}:{port}/health"
        context = files.context("anna")
        with open_url(url, context=context) as response:
            assert response.status == 200
        assert not is_rejected(server, context)
        assert '"level":"warn"' not in server.wait_for_log("ready to serve")
    finally:
        server.kill()


def is_leader(server):
    return server.leader_name() == server.name


def certificate_of(server, files):
    with (
        socket.create_connection(
            (HOST, secure_port(server)), timeout=WAIT_TIMEOUT_SECONDS
        ) as plain,
        files.context("anna").wrap_socket(plain, server_hostname=HOST) as secure,
    ):
        return secure.getpeercert(binary_form=True)


@pytest.mark.parametrize("make", Implementation, ids=lambda make: make.value)
def test_certificate_common_name_identifies_the_user(files, members, make):
    require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    (server,) = members(1, make)
    root = Client(server, files.context("root"), keep=False)
    anna = Client(server, files.context("anna"), keep=False)
    nobody = Client(server, files.context("bert"), keep=False)
    json_type = {"Content-Type": "application/json"}

    def put(client, path, body, **headers):
        return client.fetch(path, "PUT", body, **{**json_type, **headers})[0]

    assert put(root, "/v2/auth/users/root", '{"user":"root","password":"r"}') == 201
    assert put(root, "/v2/auth/users/anna", '{"user":"anna","password":"a"}') == 201
    role = '{"role":"r","permissions":{"kv":{"read":["/a"],"write":["/a"]}}}'
    assert put(root, "/v2/auth/roles/r", role) == 201
    grant = '{"user":"anna","grant":["r"]}'
    assert put(root, "/v2/auth/users/anna", grant) == 200
    server.fetch("/v2/auth/enable", "PUT", "x")
    assert (
        put(
            root,
            "/v2/auth/roles/guest",
            '{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}',
        )
        == 200
    )

    def write(client, key, **headers):
        form = {"Content-Type": "application/x-www-form-urlencoded", **headers}
        return client.fetch(f"/v2/keys{key}", "PUT", "value=1", **form)[0]

    assert write(anna, "/a") == 201
    assert write(anna, "/b") == 401
    assert write(nobody, "/a") == 401
    assert write(root, "/b") == 201
    # An Authorization header overrides the certificate, even if it is wrong.
    right = "Basic " + base64.b64encode(b"root:r").decode()
    wrong = "Basic " + base64.b64encode(b"root:x").decode()
    assert write(anna, "/b", Authorization=right) == 200
    assert write(root, "/b", Authorization=wrong) == 401
    assert put(anna, "/v2/auth/roles/x", '{"role":"x"}') == 401
    assert anna.fetch("/v2/stats/self")[0] == 200


def test_shutdown_does_not_wait_for_hanging_tls_clients(files, members):
    (server,) = members(1)
    port = secure_port(server)
    with open_url(f"{server.url}/metrics") as page:
        metrics = page.read().decode()
    for option in ("cert-file", "trusted-ca-file", "peer-cert-file"):
        assert f'kvd_certificate_days_left{{file="{option}"}} ' in metrics, option
    with (
        socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_SECONDS) as silent,
        socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_SECONDS) as plain,
        files.context("anna").wrap_socket(plain, server_hostname=HOST) as passive,
    ):
        passive.sendall(b"GET /version HTTP/1.1\r\nHost: kvd\r\n\r\n")
        assert passive.recv(4096).startswith(b"HTTP/1.1 200 OK\r\n")
        assert server.stop() == 0
        assert passive.recv(1) == b""  # a clean TLS shutdown, not a reset
        with contextlib.suppress(ConnectionResetError):
            assert silent.recv(1) == b""
    assert "rejected" not in server.log_tail()
    assert "Traceback" not in server.log_tail()


def test_peer_port_rejects_plaintext_and_untrusted_certificates(
    files, members, tmp_path
):
    servers = members(1)
    (server,) = servers
    port = server.location.peer_port
    with socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_SECONDS) as plain:
        plain.sendall(b"\0\x04_ask\0\x011\0\x08_command\0\x05Hello\0\0")
        assert plain.recv(100)[:1] in {b"", b"\x15"}  # closed, or a TLS alert first
    foreign = CertificateDirectory(tmp_path / "foreign")
    context = ssl.create_default_context(cafile=files.file("ca.pem"))
    context.load_cert_chain(foreign.file("peer.pem"), foreign.file("peer.key"))
    with (
        pytest.raises(OSError),
        socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=HOST) as secure,
    ):
        secure.sendall(b"hello")
        if not secure.recv(1):
            raise ConnectionError("closed")
    server.wait_for_log("it is signed by an untrusted CA")
    assert server.healthy()


def test_cluster_works_with_peer_auto_tls(tmp_path):
    servers = cluster(Implementation.KVD, tmp_path, 3)
    for server in servers:
        for name in (
            "listen-peer-urls",
            "initial-advertise-peer-urls",
            "initial-cluster",
        ):
            server.options[name] = str(server.options[name]).replace("http:", "https:")
        server.options["peer-auto-tls"] = True
    try:
        start_all(servers)
        assert servers[0].fetch("/v2/keys/a", "PUT", "value=1")[0] == 201
        assert servers[2].fetch("/v2/keys/a?quorum=true")[0] == 200
    finally:
        kill_all(servers)


def test_invalid_tls_files_are_each_reported_at_startup(files, tmp_path):
    (server,) = tls_cluster(tmp_path, files, 1)
    for name in ("server.key", "peer.pem"):
        (files.path / name).write_text("rubbish")
    server.start()
    assert exit_status(server) == 1
    words = server.log_tail()
    assert "cannot start: key-file: " in words
    assert "cannot start: peer-cert-file: " in words
    assert "Traceback" not in words


def exit_status(server: Server) -> int:
    return server._process.wait(WAIT_TIMEOUT_SECONDS)
