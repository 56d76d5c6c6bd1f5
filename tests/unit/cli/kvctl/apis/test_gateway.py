"""Tests for kvctl's v3 gateway client: tokens, errors and retries."""

import json

import pytest

from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.errors import CommandError, EndpointFailed
from kvd.net.endpoint import parse_endpoint
from tests.unit.cli.kvctl.fake_transport import FakeTransport

OLD = (401, {"message": "etcdserver: invalid auth token", "code": 16})
RANGE = ("POST", "/v3/kv/range", "{}")
HEADER = {"revision": "9007199254740993"}
OK = {"header": HEADER}


def make_gateway(*responses, auth=("ann", "sesame")):
    """Return a two-endpoint gateway with scripted responses, and its fake transport."""
    transport = FakeTransport(responses)
    endpoints = [parse_endpoint(f"http://m{number}") for number in (1, 2)]
    cluster = Cluster(
        endpoints, transport, total_seconds=5.0, shuffle=lambda given: given
    )
    return BlockingGatewayClient(cluster, auth), transport


def logins(transport):
    return [
        json.loads(body) for _, target, body in transport.sent if "/auth/" in target
    ]


def test_auth_token_is_reused_until_it_is_rejected():
    first, second = OK | {"token": "one"}, OK | {"token": "two"}
    v3, transport = make_gateway(first, OK, OK, OLD, second, OK)
    for _ in range(2):
        v3.call("kv/range", {}, reads=True)
    assert transport.tokens[-1] == "one"
    assert v3.call("kv/range", {}) == {"header": {"revision": 9007199254740993}}
    assert transport.tokens[-1] == "two"
    assert logins(transport) == [{"name": "ann", "password": "sesame"}] * 2


def test_auth_token_rejected_twice_in_a_row_is_an_error():
    v3, transport = make_gateway(OK | {"token": "one"}, OLD, OK | {"token": "two"}, OLD)
    with pytest.raises(CommandError, match="invalid auth token"):
        v3.call("kv/range", {})
    assert not transport.responses


def test_credentials_are_ignored_when_auth_is_disabled():
    off = (400, {"message": "etcdserver: authentication is not enabled", "code": 9})
    v3, transport = make_gateway(off, OK, OK)
    v3.call("kv/range", {})
    v3.call("kv/range", {})
    assert len(logins(transport)) == 1


@pytest.mark.parametrize("denial", ["user name is empty", "permission denied"])
def test_password_is_kept_for_when_auth_is_enabled_later(denial):
    off = (400, {"message": "etcdserver: authentication is not enabled", "code": 9})
    denied = (400, {"message": f"etcdserver: {denial}", "code": 3})
    v3, transport = make_gateway(off, OK, denied, OK | {"token": "one"}, OK)
    for _ in range(2):
        v3.call("kv/range", {})
    assert (transport.tokens[-1], v3.auth) == ("one", ("ann", "sesame"))


def test_reads_but_not_writes_are_retried_after_a_lost_response():
    lost = EndpointFailed("http://m1", "cut off")
    v3, transport = make_gateway(lost, auth=None)
    with pytest.raises(CommandError, match="cut off"):
        v3.call("kv/put", {})
    v3, transport = make_gateway(lost, OK, auth=None)
    v3.call("kv/range", {}, reads=True)
    assert transport.sent == [RANGE, RANGE]
    assert transport.endpoints == ["http://m1", "http://m2"]


def test_404_for_a_v3_call_suggests_enabling_the_grpc_gateway():
    v3, _ = make_gateway((404, b"404 page not found"), auth=None)
    with pytest.raises(CommandError, match="does not serve the v3 API") as caught:
        v3.call("kv/range", {})
    assert "enable-grpc-gateway" in caught.value.hint


@pytest.mark.parametrize(
    ("message", "hint"),
    [
        ("etcdserver: user name is empty", "pass --user NAME, or a client certificate"),
        ("etcdserver: permission denied", "lacks a role"),
        ("etcdserver: permission denied: v2 authentication is enabled", "a v2 user"),
    ],
)
def test_permission_error_includes_a_hint_about_the_required_credentials(message, hint):
    v3, _ = make_gateway((400, {"message": message}), auth=None)
    with pytest.raises(CommandError) as caught:
        v3.call("kv/range", {})
    assert hint in caught.value.hint


@pytest.mark.parametrize("status", [400, 503])
def test_write_that_a_learner_rejects_is_sent_to_the_next_endpoint(status):
    rejected = {"message": "etcdserver: rpc not supported for learner", "code": 9}
    v3, transport = make_gateway((status, rejected), OK, auth=None)
    v3.call("kv/put", {})
    assert transport.endpoints == ["http://m1", "http://m2"]


def test_error_explains_that_the_etcd_gateway_rejects_client_certificates():
    body = b"CommonName of client sending a request against gateway will be ignored"
    v3, _ = make_gateway((400, body), auth=None)
    with pytest.raises(CommandError, match="pass --user and a certificate without"):
        v3.call("kv/range", {})


@pytest.mark.parametrize(
    "method", ["kv/put", "kv/range", "auth/user/delete", "cluster/member/remove"]
)
def test_response_of_an_unrelated_json_server_is_not_a_success(method):
    v3, _ = make_gateway({"status": "ok"}, auth=None)
    with pytest.raises(CommandError, match="not from the v3 API"):
        v3.call(method, {})


def test_maintenance_response_needs_no_header():
    v3, _ = make_gateway({}, auth=None)
    assert v3.call("maintenance/defragment", {}) == {}
