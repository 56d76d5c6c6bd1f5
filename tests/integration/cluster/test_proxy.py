"""Tests for a proxy in front of real members: forwarding, membership and startup."""

import json
import os
import signal
import socket
from collections.abc import Callable, Iterator

import pytest

from tests.conformance.wire import Connection, ConnectionClosed
from tests.integration.conftest import require, run, watchers
from tests.support.certificates import make_certificates
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    STALL_TOLERANT,
    Implementation,
    Server,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    proxy_for,
    single_member,
    start_all,
)

pytestmark = pytest.mark.slow

REFRESHED = {"proxy-refresh-interval": 200}


@pytest.fixture
def started() -> Iterator[list[Server]]:
    """A list of servers that are killed after the test."""
    made: list[Server] = []
    yield made
    kill_all(made)


def peers(servers) -> list[str]:
    return [str(server.options["listen-peer-urls"]) for server in servers]


def run_proxy(started, server: Server, endpoints: int) -> Server:
    """Start a proxy, and wait until it has the given number of endpoints."""
    started.append(server)
    server.start()
    until(lambda: has_endpoints(server, endpoints), server.log_tail)
    return server


def has_endpoints(server: Server, endpoints: int) -> bool:
    """Return whether the proxy responds and has the given number of endpoints."""
    found = server.endpoints()
    return found is not None and len(found) == endpoints


def get(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


def put(server: Server, key: str, value: object) -> int:
    return server.fetch(f"/v2/keys{key}", "PUT", f"value={value}")[0]


@pytest.fixture
def connect() -> Iterator[Callable[[Server], Connection]]:
    """Open connections that are closed with the test."""
    opened: list[Connection] = []

    def make(server: Server) -> Connection:
        opened.append(Connection(server.port, timeout_seconds=WAIT_TIMEOUT_SECONDS))
        return opened[-1]

    yield make
    for connection in opened:
        connection.close()


@pytest.fixture
def open_watch(connect) -> Callable[[Server, str], Connection]:
    def make(server: Server, target: str) -> Connection:
        watch = connect(server)
        watch.send(get(target))
        head = watch.read_head()
        assert head.code == 200
        assert head.header("Transfer-Encoding") == "chunked"
        return watch

    return make


def value_of(chunk: bytes) -> str:
    value: str = json.loads(chunk)["node"]["value"]
    return value


def test_proxy_does_not_forward_to_itself(started, connect, tmp_path):
    member = single_member(Implementation.KVD, tmp_path / "member")
    proxy = proxy_for(Implementation.KVD, tmp_path / "proxy", peers([member]))
    proxy.options["connections-max"] = 50
    member.options["advertise-client-urls"] = proxy.url
    started.append(member)
    start_all([member])
    run_proxy(started, proxy, 1)
    with pytest.raises(ConnectionClosed):
        connect(proxy).read_head()
    proxy.wait_for_log("leads to this proxy")
    assert "Traceback" not in proxy.final_log()


def test_proxy_forwards_watches_and_streams_without_buffering(
    started, open_watch, tmp_path
):
    member = single_member(Implementation.KVD, tmp_path / "member")
    member.options["advertise-client-urls"] = member.url
    started.append(member)
    start_all([member])
    # The advertised peer URL is unreachable, so the list is fetched only once.
    proxy = proxy_for(Implementation.KVD, tmp_path / "proxy", peers([member]))
    run_proxy(started, proxy, 1)
    watch = open_watch(proxy, "/v2/keys/a?wait=true")
    stream = open_watch(proxy, "/v2/keys/a?wait=true&stream=true")
    gone = open_watch(proxy, "/v2/keys/a?wait=true&stream=true")
    assert watchers(member) == 3
    gone.close()
    until(lambda: watchers(member) == 2, proxy.log_tail)
    for number in range(3):
        assert put(proxy, "/a", number) in {200, 201}
        assert value_of(stream.read_chunk()) == str(number)
    assert value_of(watch.read_chunk()) == "0"
    assert watch.read_chunk() == b""  # end of response; the connection stays open
    watch.send(get("/v2/keys/a"))
    assert watch.read_response().code == 200
    # Stopping the proxy terminates the stream cleanly.
    assert proxy.stop() == 0
    assert stream.read_chunk() == b""
    with pytest.raises(ConnectionClosed):
        stream.read_chunk()
    until(lambda: watchers(member) == 0, member.log_tail)
    assert "Traceback" not in proxy.final_log()


def test_proxy_fails_over_to_surviving_members(started, open_watch, tmp_path):
    servers = cluster(Implementation.KVD, tmp_path, 3, **STALL_TOLERANT)
    started.extend(servers)
    start_all(servers)
    proxy = proxy_for(
        Implementation.KVD,
        tmp_path / "proxy",
        peers(servers),
        **REFRESHED,
        **{"proxy-failure-wait": 60_000},
    )
    run_proxy(started, proxy, 3)
    assert put(proxy, "/a", 1) == 201
    for item in servers:
        assert item.fetch("/v2/keys/a?quorum=true")[0] == 200
    # Kill the member that serves the watch, which breaks the client's connection.
    stream = open_watch(proxy, "/v2/keys/a?wait=true&stream=true")
    assert put(proxy, "/a", 2) == 200
    assert value_of(stream.read_chunk()) == "2"
    serving = next(item for item in servers if watchers(item))
    serving.kill()
    with pytest.raises(ConnectionClosed):
        stream.read_chunk()
    for _ in range(6):
        assert proxy.fetch("/v2/keys/a?quorum=false")[0] == 200
    # Writes fail only during an election.
    until(lambda: put(proxy, "/b", 2) in {200, 201}, proxy.log_tail)
    written = json.loads(proxy.fetch("/v2/keys/b?quorum=true")[2])
    index = written["node"]["modifiedIndex"]
    again = open_watch(proxy, f"/v2/keys/b?wait=true&waitIndex={index}")
    assert value_of(again.read_chunk()) == "2"
    log = proxy.final_log()
    assert log.count(f"marking endpoint {serving.url} unavailable") == 1
    assert "Traceback" not in log


def test_proxy_tracks_new_members_and_restarts_from_its_data_dir(
    started, connect, tmp_path
):
    (first,) = servers = cluster(Implementation.KVD, tmp_path, 1, **STALL_TOLERANT)
    started.append(first)
    start_all(servers)
    proxy = proxy_for(
        Implementation.KVD, tmp_path / "proxy", peers(servers), **REFRESHED
    )
    run_proxy(started, proxy, 1)
    kept = tmp_path / "proxy" / "data" / "proxy" / "cluster"
    until(kept.exists, proxy.log_tail)
    assert json.loads(kept.read_bytes()) == {"PeerURLs": peers(servers)}
    assert kept.stat().st_mode & 0o777 == 0o600
    client_port, peer_port = free_ports(2)
    peer_url = f"http://127.0.0.1:{peer_port}"
    status, body = post_member(
        connect(proxy), peer_url
    )  # a member is added through the proxy
    assert status == 201, body
    second = cluster(Implementation.KVD, tmp_path / "second", 1, **STALL_TOLERANT)[0]
    second.options |= {
        "name": "m2",
        "listen-client-urls": f"http://127.0.0.1:{client_port}",
        "advertise-client-urls": f"http://127.0.0.1:{client_port}",
        "listen-peer-urls": peer_url,
        "initial-advertise-peer-urls": peer_url,
        "initial-cluster": f"m1={peers([first])[0]},m2={peer_url}",
        "initial-cluster-state": "existing",
    }
    started.append(second)
    second.start()
    until(lambda: has_endpoints(proxy, 2), proxy.log_tail)
    until(lambda: peer_url in kept.read_text(), proxy.log_tail)
    # With only its data directory, it restarts as a proxy for the same cluster.
    assert proxy.stop() == 0
    (proxy.location.directory / "log").write_text("")
    del proxy.options["proxy"]
    proxy.options["initial-cluster"] = "elsewhere=http://127.0.0.1:1"
    proxy.start()
    until(lambda: has_endpoints(proxy, 2), proxy.log_tail)
    proxy.wait_for_log("contains a proxy's data; starting as a proxy")
    assert put(proxy, "/a", 1) == 201
    assert "Traceback" not in proxy.final_log()


def post_member(connection: Connection, peer_url: str) -> tuple[int, bytes]:
    body = json.dumps({"peerURLs": [peer_url]}).encode()
    head = (
        f"POST /v2/members HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n"
        "Content-Type: application/json\r\n\r\n"
    )
    connection.send(head.encode() + body)
    response = connection.read_response()
    return response.code, response.body


def test_proxy_times_out_on_frozen_member(started, tmp_path):
    member = single_member(Implementation.KVD, tmp_path / "member")
    member.options["advertise-client-urls"] = member.url
    started.append(member)
    start_all([member])
    proxy = proxy_for(
        Implementation.KVD,
        tmp_path / "proxy",
        peers([member]),
        **{"proxy-write-timeout": 500, "proxy-failure-wait": 0},
    )
    run_proxy(started, proxy, 1)
    os.kill(member.pid, signal.SIGSTOP)
    try:
        before = proxy.peak_resident_bytes()
        sock = socket.create_connection((HOST, proxy.port), WAIT_TIMEOUT_SECONDS)
        with sock, pytest.raises(ConnectionError):
            sock.sendall(bytes(128 << 20))
        # The proxy stopped reading, instead of buffering what the member left unread.
        assert proxy.peak_resident_bytes() - before < 32 << 20
    finally:
        os.kill(member.pid, signal.SIGCONT)
    until(lambda: put(proxy, "/small", 1) in {200, 201}, proxy.log_tail)


def test_kvd_proxy_works_in_front_of_etcd(started, tmp_path):
    require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    (member,) = cluster(Implementation.ETCD, tmp_path, 1)
    started.append(member)
    start_all([member])
    proxy = proxy_for(
        Implementation.KVD, tmp_path / "proxy", peers([member]), **REFRESHED
    )
    run_proxy(started, proxy, 1)
    assert proxy.endpoints() == [member.url]

    def etcdctl(*words: str) -> str:
        done = run("etcdctl", "--endpoints", proxy.url, *words, ETCDCTL_API="2")
        assert done.returncode == 0, done
        return done.stdout

    assert etcdctl("set", "/color/of/roses", "red") == "red\n"
    assert etcdctl("get", "/color/of/roses") == "red\n"
    assert etcdctl("ls", "--recursive") == "/color\n/color/of\n/color/of/roses\n"
    assert "cluster is healthy" in etcdctl("cluster-health")


def test_proxy_carries_grpc_and_large_half_closed_exchanges(started, tmp_path):
    require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    (member,) = cluster(Implementation.KVD, tmp_path, 1)
    started.append(member)
    start_all([member])
    proxy = proxy_for(Implementation.KVD, tmp_path / "proxy", peers([member]))
    run_proxy(started, proxy, 1)
    etcdctl = ("etcdctl", "--endpoints", proxy.url)
    assert run(*etcdctl, "put", "a", "1", ETCDCTL_API="3").stdout == "OK\n"
    assert run(*etcdctl, "get", "a", ETCDCTL_API="3").stdout == "a\n1\n"
    value = "x" * 900_000
    assert put(proxy, "/big", value) == 201
    with socket.create_connection((HOST, proxy.port), WAIT_TIMEOUT_SECONDS) as sock:
        sock.sendall(get("/v2/keys/big"))
        sock.shutdown(socket.SHUT_WR)
        with sock.makefile("rb") as file:
            assert file.read().count(b"x") >= len(value)


def test_proxy_passes_mutual_tls_through(started, tmp_path, curl_installed):
    certs = tmp_path / "certs"
    make_certificates([str(certs)])
    authority = str(certs / "ca.pem")
    peers_own = {
        "peer-cert-file": str(certs / "peer.pem"),
        "peer-key-file": str(certs / "peer.key"),
        "peer-trusted-ca-file": authority,
    }
    (member,) = cluster(Implementation.KVD, tmp_path, 1, **peers_own)
    for name, output in member.options.items():
        member.options[name] = str(output).replace("http:", "https:")
    member.options |= {
        "cert-file": str(certs / "server.pem"),
        "key-file": str(certs / "server.key"),
        "trusted-ca-file": authority,
    }
    started.append(member)
    member.start()
    member.wait_for_log("ready to serve")
    proxy = proxy_for(
        Implementation.KVD, tmp_path / "proxy", peers([member]), **peers_own
    )
    run_proxy(started, proxy, 1)
    secure = f"https://127.0.0.1:{proxy.port}"

    def curl(*words: str) -> str:
        done = run("curl", "-sS", *words)
        assert done.returncode == 0, done
        return done.stdout

    shown = ("--cacert", authority, "--cert", f"{certs}/peer.pem", "--key")
    url = f"{secure}/v2/keys/a"
    put_there = curl(*shown, f"{certs}/peer.key", url, "-XPUT", "-dvalue=1")
    assert json.loads(put_there)["node"]["value"] == "1"
    assert run("curl", "-sS", "-k", url).returncode != 0  # no client certificate
    assert "Traceback" not in proxy.final_log()


def test_second_process_on_proxy_data_dir_exits_with_error(started, tmp_path):
    # kvd does not start on a data directory that a proxy is using.
    proxy = proxy_for(Implementation.KVD, tmp_path / "proxy", ["http://127.0.0.1:1"])
    run_proxy(started, proxy, 0)
    second = proxy_for(
        Implementation.KVD, tmp_path / "second", ["http://127.0.0.1:1"], proxy="off"
    )
    second.options["data-dir"] = proxy.options["data-dir"]
    started.append(second)
    second.start()
    assert second._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    output = [line for line in second.log().splitlines() if "critical" in line]
    assert len(output) == 1
    assert "another kvd" in output[0]
    assert "Traceback" not in second.final_log()


def test_proxy_option_is_ignored_on_member_data_and_mixed_data_dir_is_rejected(
    started, tmp_path
):
    member = single_member(Implementation.KVD, tmp_path)
    started.append(member)
    start_all([member])
    assert put(member, "/a", 1) == 201
    assert member.stop() == 0
    member.options["proxy"] = "on"
    start_all([member])
    member.wait_for_log("proxy: on is ignored")
    assert member.fetch("/v2/keys/a")[0] == 200
    assert member.stop() == 0
    (tmp_path / "data" / "proxy").mkdir()
    member.start()
    assert member._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    both = "invalid datadir. Both member and proxy directories exist."
    assert both in member.log()
    assert "Traceback" not in member.final_log()
