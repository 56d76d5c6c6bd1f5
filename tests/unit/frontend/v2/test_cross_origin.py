"""Cross-origin requests from an operator's browser cannot write or use its login."""

from base64 import b64encode

import pytest

from kvd.config import Config
from kvd.frontend.v3.gateway.handler import PREFIXES
from kvd.net.http.exchange import ClientIdentity
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import PUT, RANGE, GrpcPort, grpc_status
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

EVIL = "Origin: http://evil.example\r\n"
OWN = "Origin: http://kvd\r\n"
LINK = "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n"
AMBIENT_CREDENTIALS = [
    pytest.param("", id="certificate"),
    pytest.param("Cookie: session=1\r\n", id="cookie"),
    pytest.param("Authorization: Basic YTpi\r\n", id="basic"),
    pytest.param("Authorization: Negotiate YTpi\r\n", id="kerberos"),
    pytest.param("Grpc-Metadata-Token: t\r\nAuthorization: Digest a\r\n", id="both"),
]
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


def test_rebound_dns_name_is_rejected_with_a_host_whitelist(make_port):
    """After DNS rebinding, a foreign page has the same origin as the member."""
    port = make_port(host_whitelist=("kvd",))
    for host, status in (("kvd", 200), ("evil.example", 421)):
        head = f"Host: {host}\r\nOrigin: http://{host}\r\n"
        output, _ = port.fetch(f"GET /v2/keys HTTP/1.1\r\n{head}\r\n")
        assert port.read(output)[0].status == status


def test_certificate_is_a_browser_credential_even_if_it_names_no_user(
    port, monkeypatch
):
    """With ``trusted-ca-file`` alone, the certificate is all that protects the data."""
    assert port.request("GET", "/v2/keys", headers=EVIL).status == 200
    monkeypatch.setattr("kvd.frontend.client_port.has_peer_certificate", lambda _: True)
    assert port.request("GET", "/v2/keys", headers=EVIL).status == 403


class TestWithAuthentication:
    def test_password_does_not_authorize_a_cross_origin_write(self, port):
        """A browser adds a password that it remembers to the forms of any page."""
        enable_auth(port)
        root = f"{basic_auth_header('root')}\r\n"
        assert port.request("PUT", "/v2/keys/a", "value=1", root + EVIL).status == 403
        assert port.request("PUT", "/v2/keys/a", "value=1", root + OWN).status == 201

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
        assert port.request("PUT", "/config/local/log", "", headers).status == 403


@pytest.mark.parametrize("credential", AMBIENT_CREDENTIALS)
class TestAmbientCredentials:
    @pytest.fixture
    def port(self, credential):
        port = GrpcPort(cors=("*", "http://named.example"))
        if not credential:
            port.site.add_certificate_names = lambda *_: ClientIdentity(
                login="certificate"
            )
        return port

    @pytest.mark.parametrize(
        ("page", "status"),
        [
            (EVIL, 403),
            ("Origin: null\r\n", 403),
            ("Sec-Fetch-Site: same-site\r\n", 403),
            (LINK, 403),
            (OWN, 200),
            ("Origin: http://named.example\r\nSec-Fetch-Site: cross-site\r\n", 200),
            ("Sec-Fetch-Site: same-origin\r\n", 200),
            ("Sec-Fetch-Site: none\r\n", 200),
            ("", 200),
        ],
    )
    def test_only_own_and_named_origins_may_read(self, port, credential, page, status):
        for read in ("GET /v2/keys", "GET /v2/members", "POST /v3/kv/range"):
            response = port.request(*read.split(), headers=credential + page)
            assert response.status == status, read

    def test_foreign_page_cannot_read_by_grpc(self, port, credential):
        fields = [
            tuple(line.lower().split(": ")) for line in (credential + EVIL).splitlines()
        ]
        response = port.client().call(RANGE, pb.RangeRequest(key=b"a"), *fields)
        assert grpc_status(response)[0] == 7

    def test_foreign_page_may_link_to_metrics_but_not_fetch_them(
        self, port, credential
    ):
        assert port.request("GET", "/metrics", headers=credential + LINK).status == 200
        assert port.request("GET", "/metrics", headers=credential + EVIL).status == 403

    def test_form_on_a_foreign_page_is_not_taken_for_a_link(self, port, credential):
        headers = credential + LINK + EVIL
        assert port.request("POST", "/metrics", headers=headers).status == 403

    @pytest.mark.parametrize("query", ["", "?quorum=true", "?wait=true"])
    def test_response_cannot_be_cached_or_embedded(self, port, credential, query):
        """Over plain HTTP, nothing shows which page has requested an image."""
        headers = f"{credential}User-Agent: Mozilla/5.0\r\n"
        response = port.request("GET", f"/v2/keys{query}", headers=headers)
        assert response["Cache-Control"] == "no-store"
        assert response["Cross-Origin-Resource-Policy"] == "same-origin"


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

    @pytest.mark.parametrize("token", ["t.1", "Bearer t.1"])
    def test_foreign_page_with_a_token_may_read_but_not_write(self, token):
        port = GrpcPort()
        port.v3.accounts.enabled = True
        headers = f"{EVIL}Authorization: {token}\r\n"
        assert port.request("POST", "/v3/kv/range", "{}", headers).status == 200
        assert port.request("POST", "/v3/kv/put", "{}", headers).status == 403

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
