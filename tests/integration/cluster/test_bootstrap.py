"""Tests for bootstrapping a cluster with a discovery service or DNS SRV records."""

import http.client
import itertools
import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from kvd.store.membership.members import derive_member_id
from tests.integration.conftest import require
from tests.support.nameserver import name_server
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import (
    HOST,
    STALL_TOLERANT,
    Implementation,
    Server,
    ServerLocation,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    single_member,
)

PEERS = "initial-advertise-peer-urls"
_tokens = itertools.count(1)


@pytest.fixture(scope="module")
def service(tmp_path_factory) -> Iterator[Server]:
    """A kvd that serves as discovery service."""
    made = single_member(Implementation.KVD, tmp_path_factory.mktemp("service"))
    made.options["advertise-client-urls"] = made.url
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        made.kill()


@pytest.fixture
def start_members(tmp_path) -> Iterator[Callable[..., list[Server]]]:
    """A factory that starts members, which are killed after the test."""
    made: list[Server] = []

    def start(
        count: int, make: Implementation = Implementation.KVD, **options: object
    ) -> list[Server]:
        members = initial_members(make, tmp_path / f"{len(made)}", count, **options)
        made.extend(members)
        for item in members:
            item.start()
        return members

    yield start
    kill_all(made)


def initial_members(
    make: Implementation, directory: Path, count: int, **options: object
) -> list[Server]:
    """Create unstarted members without an ``initial-cluster`` option."""
    members = cluster(make, directory, count, **{**STALL_TOLERANT, **options})
    for item in members:
        del item.options["initial-cluster"]
    return members


def token(service: Server, size: object = 3) -> str:
    """Create a discovery token and return its URL."""
    path = f"/v2/keys/_etcd/registry/token{next(_tokens)}"
    if size is not None:
        status, _, _ = service.fetch(f"{path}/_config/size", "PUT", f"value={size}")
        assert status == 201
    return f"{service.url}{path}"


def check_one_cluster(members: list[Server]) -> None:
    """Check that the members form one cluster and replicate a write."""
    for item in members:
        item.wait_ready(index=2 * len(members) + 1)
    assert len({item.cluster_id() for item in members}) == 1
    _, _, body = members[0].fetch("/v2/members")
    assert {item["name"] for item in json.loads(body)["members"]} == {
        item.name for item in members
    }
    assert members[0].fetch("/v2/keys/found", "PUT", "value=yes")[0] in {200, 201}
    for item in members:
        assert b'"value":"yes"' in item.fetch("/v2/keys/found?quorum=true")[2]


def failed_start_log(server: Server) -> str:
    """Wait for a member to exit with status 1, and return its log."""
    assert server._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    return server.log()


@pytest.fixture(scope="module")
def discovered_cluster(service, tmp_path_factory) -> Iterator[list[Server]]:
    """Three members bootstrapped by discovery. One joined late, and one restarted."""
    members = initial_members(Implementation.KVD, tmp_path_factory.mktemp("found"), 3)
    status, _, body = service.fetch("/new?size=3")
    assert status == 200
    url = body.decode()
    assert url.startswith(f"{service.url}/v2/keys/_etcd/registry/")
    for item in members:
        item.options["discovery"] = url
    try:
        for item in members[:2]:
            item.start()
        text = "2 of 3 members have registered; waiting for 1 more"
        members[0].wait_for_log(text)
        members[1].kill()  # discovery resumes after the restart
        members[1].start()
        members[2].start()
        check_one_cluster(members)
        yield members
    finally:
        kill_all(members)


def check_entries(service: Server, members: list[Server]) -> None:
    """Check that each member registered its name and peer URL under the expected ID."""
    url = str(members[0].options["discovery"])
    _, _, body = service.fetch(url.removeprefix(service.url))
    nodes = json.loads(body)["node"]["nodes"]
    peers = {item.name: str(item.options[PEERS]) for item in members}
    assert {node["key"].rpartition("/")[2]: node["value"] for node in nodes} == {
        f"{derive_member_id([peer], url):x}": f"{name}={peer}"
        for name, peer in peers.items()
    }


def test_cluster_bootstraps_with_kvd_as_discovery_service(discovered_cluster, service):
    check_entries(service, discovered_cluster)


def test_discovery_rejects_member_when_cluster_is_full(
    discovered_cluster, start_members
):
    url = discovered_cluster[0].options["discovery"]
    (late,) = start_members(
        1, discovery=url, name="late", **{"discovery-fallback": "exit"}
    )
    log = failed_start_log(late)
    assert "failed to join discovery cluster (discovery: cluster is full)" in log
    assert f"discovery token {url} was used, but failed to bootstrap the cluster" in log


def test_extra_member_falls_back_to_proxy_mode(discovered_cluster, start_members):
    url = discovered_cluster[0].options["discovery"]
    (late,) = start_members(1, discovery=url, name="late")
    (asked_to,) = start_members(1, discovery=url, name="asked", proxy="on")
    late.wait_ready()
    late.wait_for_log("discovery: cluster is full; falling back to proxy")
    for proxy in (late, asked_to):
        proxy.wait_ready()
        assert b'"value":"yes"' in proxy.fetch("/v2/keys/found")[2]
        proxy.wait_for_log("running as a proxy for the cluster at peer URLs")
    assert late.stop() == 0
    late.start()  # its data directory now marks it as a proxy
    late.wait_ready()
    assert late.final_log().count("falling back to proxy") == 1


def test_discovery_rejects_an_initial_member_that_lost_its_data_as_a_duplicate(
    discovered_cluster, tmp_path
):
    first = discovered_cluster[0]
    (ports,) = [free_ports(2)]
    options = {
        **first.options,
        "data-dir": str(tmp_path / "data"),
        "listen-client-urls": f"http://{HOST}:{ports[0]}",
        "listen-peer-urls": f"http://{HOST}:{ports[1]}",
    }
    again = Server(Implementation.KVD, ServerLocation(tmp_path, *ports), options)
    again.start()
    log = failed_start_log(again)
    assert "discovery: found duplicate id" in log
    assert 'member "m1" has previously registered with discovery service token' in log
    assert f"in the given data dir ({tmp_path / 'data'})" in log


def test_a_member_with_data_needs_no_discovery_service(discovered_cluster, service):
    service.stop()
    try:
        first = discovered_cluster[0]
        first.stop()
        first.start()
        first.wait_ready()
        first.wait_for_log(f"ignoring {first.options['discovery']}")
        assert b'"value":"yes"' in first.fetch("/v2/keys/found?quorum=true")[2]
    finally:
        service.start()
        service.wait_ready()


@pytest.fixture(scope="module")
def etcd(tmp_path_factory) -> Iterator[Server]:
    """An etcd that serves as discovery service."""
    require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    made = single_member(Implementation.ETCD, tmp_path_factory.mktemp("etcd"))
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        made.kill()


@pytest.mark.oracle
def test_cluster_bootstraps_with_etcd_as_discovery_service(etcd, start_members):
    check_one_cluster(start_members(3, discovery=token(etcd)))


@pytest.mark.oracle
def test_etcd_cluster_bootstraps_with_kvd_as_discovery_service(
    etcd, service, start_members
):
    members = start_members(3, Implementation.ETCD, discovery=token(service))
    check_one_cluster(members)
    check_entries(service, members)


def srv(server: str) -> dict[str, object]:
    """Return the options for SRV discovery with the given DNS server."""
    return {
        "discovery-srv": "cluster.example",
        "discovery-srv-name": "blue",
        "name-servers": server,
    }


def test_cluster_bootstraps_from_dns_srv_records(start_members, tmp_path):
    members = initial_members(Implementation.KVD, tmp_path / "srv", 3)
    ports = [item.location.peer_port for item in members]
    services = [f"_etcd-server-blue._tcp=localhost:{port}" for port in ports]
    try:
        with name_server("cluster.example", *services) as server:
            for item in members:
                item.options |= srv(server)
                item.start()
            check_one_cluster(members)
            (stranger,) = start_members(1, name="x", **srv(server))
            text = 'discovery-srv: cannot find local etcd member "x" in SRV records'
            assert text in failed_start_log(stranger)
    finally:
        kill_all(members)


@pytest.mark.parametrize(
    ("size", "text"),
    [(None, "discovery: size key not found"), ("three", "discovery: size key is bad")],
)
def test_discovery_fails_if_the_cluster_size_for_the_token_is_missing_or_invalid(
    service, start_members, size, text
):
    (member,) = start_members(1, discovery=token(service, size))
    assert f"failed to join discovery cluster ({text}" in failed_start_log(member)


def test_discovery_fails_for_duplicate_member_names(service, start_members):
    url = token(service, 2)
    for item in [*start_members(1, discovery=url), *start_members(1, discovery=url)]:
        log = failed_start_log(item)
        assert "discovery: found duplicate name" in log
        assert f"has registered with discovery service token({url})" in log


class ForwardingProxy(BaseHTTPRequestHandler):
    """An HTTP proxy."""

    seen: list[str] = []

    def forward(self):
        self.seen.append(self.path)
        size = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size)
        host = self.path.split("/")[2]
        connection = http.client.HTTPConnection(host, timeout=WAIT_TIMEOUT_SECONDS)
        try:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            content = response.read()
        except OSError:
            self.send_error(502)
            return
        finally:
            connection.close()
        self.send_response(response.status)
        self.send_header("X-Etcd-Index", response.headers["X-Etcd-Index"])
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = forward

    def log_message(self, *arguments):
        pass


def test_discovery_retries_through_http_proxy_until_service_is_up(
    start_members, tmp_path
):
    late = single_member(Implementation.KVD, tmp_path / "late")
    proxy = ThreadingHTTPServer((HOST, 0), ForwardingProxy)
    threading.Thread(target=proxy.serve_forever).start()
    try:
        late.start()
        late.wait_ready()
        url = token(late, 1)
        late.stop()
        (member,) = start_members(
            1,
            discovery=url,
            **{"discovery-proxy": f"{HOST}:{proxy.server_port}"},
        )
        member.wait_for_log("retrying in 2 s")
        late.start()
        member.wait_ready()
        assert any(path.startswith(f"{url}/") for path in ForwardingProxy.seen)
    finally:
        proxy.shutdown()
        proxy.server_close()
        late.kill()


def test_member_can_be_stopped_while_discovery_service_is_unresponsive(start_members):
    with socket.create_server((HOST, 0)) as silent:
        url = f"http://{HOST}:{silent.getsockname()[1]}/token"
        (member,) = start_members(1, discovery=url)
        silent.settimeout(WAIT_TIMEOUT_SECONDS)
        connection, _ = silent.accept()
        with connection:
            assert connection.recv(20).startswith(b"GET /token/_config")
            assert member.stop() == 0
    assert "stopped" in member.log()


@contextmanager
def silent_address():
    """Yield an address where connection attempts hang, because the backlog is full."""
    with ExitStack() as stack:
        silent = stack.enter_context(socket.create_server((HOST, 0), backlog=0))
        while True:
            waiting = stack.enter_context(socket.socket())
            waiting.settimeout(0.2)
            try:
                waiting.connect(silent.getsockname())
            except TimeoutError:
                break
        yield f"{HOST}:{silent.getsockname()[1]}"


def test_member_can_be_stopped_while_connecting_to_discovery_service(start_members):
    with silent_address() as address:
        (member,) = start_members(1, discovery=f"http://{address}/token")
        member.wait_for_log("discovering the other initial members")
        assert member.stop() == 0
    assert "stopped" in member.log()
    assert "Traceback" not in member.final_log()
