"""Sends the corpus of writes to real servers: a member, its proxy, a site and etcd."""

import json
from contextlib import closing

import pytest

from tests.conformance.stock_site_server import SiteServer
from tests.conformance.wire import Connection
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    kill_all,
    proxy_for,
    single_member,
    start_all,
)
from tests.support.write_corpus import ACCEPTED, OPTION, REJECTED, SETUP, http_request

pytestmark = pytest.mark.oracle

# etcd 3.4 rejects 0.0 as a number. Of two operations in one object, either server runs
# only one, but not always the same.
NOT_COMPARABLE = ('"lease":0.0', '},"request_range":{')


def send(server, line, *, is_chunked=False):
    with closing(Connection(server.port, timeout_seconds=60)) as connection:
        connection.send(http_request(line, is_chunked=is_chunked))
        response = connection.read_response()
    return response.code, response.body


def keeping_the_quorum(rows):
    return [row for row in rows if "/v2/members" not in row.line]


@pytest.fixture(params=["proxy", "site"])
def entrance(request, tmp_path):
    """A server through which requests reach a member, other than its own port."""
    if request.param == "site":
        servers = [SiteServer(tmp_path)]
    else:
        member = single_member(Implementation.KVD, tmp_path / "m", **{"bcrypt-cost": 4})
        member.options["advertise-client-urls"] = member.url
        peer_url = member.options["listen-peer-urls"]
        servers = [member, proxy_for(Implementation.KVD, tmp_path / "p", [peer_url])]
    try:
        start_all(servers[:1])
        for proxy in servers[1:]:
            proxy.start()
            until(proxy.endpoints, proxy.log_tail)
        yield servers[-1]
    finally:
        kill_all(servers)


def test_rule_is_the_same_through_a_proxy_and_in_a_mounted_site(entrance):
    assert all(send(entrance, line)[0] < 300 for line in SETUP)
    for row in REJECTED:
        row.check_rejection(*send(entrance, row.line))
        row.check_rejection(*send(entrance, row.line, is_chunked=True))
    # These share one member, so their conditions may fail.
    for row in keeping_the_quorum(ACCEPTED):
        assert OPTION.encode() not in send(entrance, row.line)[1], row.line


def outcome(server, line):
    """Return a write's status, and what it leaves of the key k in both APIs."""
    send(server, "DELETE /v2/keys/k?recursive=true")
    send(server, SETUP[0])
    send(server, SETUP[2])
    status, _ = send(server, line)
    node = json.loads(send(server, "GET /v2/keys/k")[1]).get("node", {})
    listing = json.loads(send(server, 'POST /v3/kv/range {"key":"aw=="}')[1])
    stored = [(item.get("value"), item.get("lease")) for item in listing.get("kvs", ())]
    return status, node.get("value"), node.get("dir"), "ttl" in node, stored


def test_member_that_ignores_unknown_fields_writes_what_etcd_does(oracle, tmp_path):
    common = {"enable-grpc-gateway": True, "bcrypt-cost": 4}
    etcd = single_member(Implementation.ETCD, tmp_path / "etcd", **common)
    kvd = single_member(
        Implementation.KVD, tmp_path / "kvd", **common, **{OPTION: True}
    )
    try:
        for server in (etcd, kvd):
            start_all([server])
            assert all(send(server, line)[0] < 300 for line in SETUP)
        for row in keeping_the_quorum(REJECTED):
            if not any(part in row.line for part in NOT_COMPARABLE):
                assert outcome(kvd, row.line) == outcome(etcd, row.line), row.line
    finally:
        kill_all([etcd, kvd])
