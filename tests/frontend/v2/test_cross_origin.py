"""Cross-origin requests from an operator's browser cannot write (issue 15)."""

from __future__ import annotations

from base64 import b64encode

import pytest

from kvd.config import Config
from kvd.frontend.v3.gateway.handler import PREFIXES
from kvd.net.http.exchange import ClientIdentity
from kvd.store.protobuf import messages as pb
from tests.frontend.grpc.calls import PUT, RANGE, GrpcPort, grpc_status
from tests.frontend.v2.accounts import basic_auth_header, enable_auth

EVIL = "Origin: http://evil.example\r\n"
OWN = "Origin: http://kvd\r\n"
WRITES = [
    ("PUT", "/v2/keys/a"),
    ("POST", "/v2/keys/a"),
    ("DELETE", "/v2/keys/a"),
    ("POST", "/v2/members"),
    ("DELETE", "/v2/members/1f"),
    ("PUT", "/v2/auth/users/ann"),
    ("DELETE", "/v2/auth/enable"),
    ("PUT", "/config/local/log"),
    ("POST", "/backup/take-over"),
    ("GET", "/new"),
]


@pytest.mark.parametrize(("method", "target"), WRITES)
def test_cross_origin_write_is_forbidden(port, method, target):
    response = port.request(method, target, "value=1", EVIL)
    assert response.status == 403
    assert b"cors" in response.body
    assert response["Access-Control-Allow-Origin"] == "*"  # the page can read the error
    assert port.v2.index == 0


@pytest.mark.parametrize("headers", ["", OWN])
def test_same_origin_and_non_browser_writes_succeed(port, headers):
    assert port.request("PUT", "/v2/keys/a", "value=1", headers).status == 201


def test_cross_origin_read_succeeds_if_cors_allows_it(port):
    port.request("PUT", "/v2/keys/a", "value=1")
    assert port.request("GET", "/v2/keys/a", headers=EVIL).status == 200
    assert port.request("HEAD", "/v2/keys/a", headers=EVIL).status == 200
    assert port.request("OPTIONS", "/v2/keys/a", headers=EVIL).status == 200


@pytest.mark.parametrize("headers", ["", EVIL])
def test_cors_header_is_sent_only_if_configured(headers):
    """
    This also applies without an ``Origin`` header, because a browser may cache the
    response and give it to a page later.
    """
    reads = [
        ("GET", "/v2/keys"),
        ("POST", "/v3/kv/range"),
        ("OPTIONS", "/v3/kv/range"),
        ("GET", "/metrics"),
    ]
    for cors, notified in ((Config().cors, None), (("*",), "*")):
        port = GrpcPort(cors=cors)
        for method, target in reads:
            response = port.request(method, target, headers=headers)
            assert (response.status, response["Access-Control-Allow-Origin"]) == (
                200,
                notified,
            )


def test_origin_listed_in_cors_may_write(make_port):
    port = make_port(cors=("http://evil.example",))
    assert port.request("PUT", "/v2/keys/a", "value=1", EVIL).status == 201


def test_origin_is_compared_with_the_host_of_an_absolute_request_url(port):
    form = "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\n"
    for host, status in (("kvd", 201), ("other", 403)):
        head = f"PUT http://{host}/v2/keys/a HTTP/1.1\r\nHost: kvd\r\n{OWN}{form}\r\n"
        output, _ = port.fetch(f"{head}value=1")
        assert port.read(output)[0].status == status


@pytest.mark.parametrize(
    ("header", "status"),
    [
        ("Sec-Fetch-Site: cross-site", 403),
        ("Sec-Fetch-Site: same-site", 403),
        ("User-Agent: Mozilla/5.0", 403),
        ("User-Agent: Mozilla/5.0\r\nSec-Fetch-Site: none", 200),
        ("User-Agent: curl/8", 200),
    ],
)
def test_link_or_image_on_another_site_cannot_create_a_token(port, header, status):
    assert port.request("GET", "/new", headers=f"{header}\r\n").status == status
    port.request("HEAD", "/new", headers=f"{header}\r\n")
    assert bool(port.v2.index) == (status == 200)


class TestWithAuthentication:
    def test_correct_password_authorizes_a_cross_origin_write(self, port):
        enable_auth(port)
        root = f"{EVIL}{basic_auth_header('root')}\r\n"
        assert port.request("PUT", "/v2/keys/a", "value=1", root).status == 201
        assert port.request("DELETE", "/v2/members/99", headers=root).status == 404
        wrong = f"{EVIL}{basic_auth_header('root', 'no')}\r\n"
        assert port.request("PUT", "/v2/keys/a", "value=1", wrong).status == 401

    def test_certificate_does_not_authorize_a_cross_origin_write(self, port):
        enable_auth(port)
        port.site.add_certificate_names = lambda client, _: ClientIdentity(
            client.address, ("root",)
        )
        assert port.request("PUT", "/v2/keys/a", "value=1").status == 201
        assert port.request("PUT", "/v2/keys/a", "value=1", EVIL).status == 403

    def test_unverified_password_does_not_authorize_a_cross_origin_write(self, port):
        headers = f"{EVIL}{basic_auth_header('any')}\r\n"
        assert port.request("PUT", "/v2/keys/a", "value=1", headers).status == 403
        enable_auth(port)
        assert port.request("PUT", "/config/local/log", "", headers).status == 401


class TestV3:
    @pytest.mark.parametrize("prefix", PREFIXES)
    def test_gateway_allows_only_reads_from_other_origins(self, prefix):
        port = GrpcPort()
        body = f'{{"key":"{b64encode(b"a").decode()}"}}'
        for method, status in (("range", 200), ("put", 403), ("none", 404)):
            response = port.request("POST", f"{prefix}kv/{method}", body, EVIL)
            assert response.status == status
        assert port.request("POST", f"{prefix}kv/put", body, OWN).status == 200
        assert len(port.requests) == 2

    def test_token_authorizes_a_cross_origin_write_only_with_v3_auth(self):
        port = GrpcPort()
        headers = f"{EVIL}Authorization: token\r\n"
        assert port.request("POST", "/v3/kv/put", "{}", headers).status == 403
        port.v3.accounts.enabled = True
        assert port.request("POST", "/v3/kv/put", "{}", headers).status == 200
        assert port.request("POST", "/v3/kv/put", "{}", EVIL).status == 403

    def test_cross_origin_write_to_a_disabled_gateway_is_404(self):
        port = GrpcPort(enable_grpc_gateway=False)
        assert port.request("POST", "/v3/kv/put", "{}", EVIL).status == 404

    def test_cross_origin_grpc_write_is_denied(self):
        port = GrpcPort()
        client = port.client()
        foreign = ("origin", "https://evil.example")
        response = client.call(PUT, pb.PutRequest(key=b"a"), foreign)
        assert grpc_status(response)[0] == 7
        assert (
            grpc_status(client.call(RANGE, pb.RangeRequest(key=b"a"), foreign))[0] == 0
        )
        own = ("origin", "https://kvd")
        assert grpc_status(client.call(PUT, pb.PutRequest(key=b"a"), own))[0] == 0
        assert len(port.requests) == 2
