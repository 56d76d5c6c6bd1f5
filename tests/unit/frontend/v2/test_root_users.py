"""While only v3 authentication is enabled, only v3 root users may write through v2."""

import json

import pytest

from kvd.net.http.exchange import ClientIdentity
from kvd.store.mvcc.accounts import User
from kvd.store.v2.accounts import PutUser
from tests.support.client_port import Port
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
    request_as,
)

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
WRITES = [
    ("PUT", "/v2/keys/a?value=1"),
    ("POST", "/v2/keys/a?value=1"),
    ("DELETE", "/v2/keys/a"),
    ("PUT", "/v2/auth/users/eve"),
    ("PUT", "/v2/auth/enable"),
    ("DELETE", "/v2/auth/users/root"),
    ("POST", "/v2/members"),
    ("DELETE", "/v2/members/a1"),
    ("GET", "/new"),
]


def add_users(port: Port) -> None:
    """Add root and ann to the v3 API, and enable its authentication."""
    accounts = port.v3.accounts
    accounts.put_user(User("root", HASH, ("root",), since=1, created=1))
    accounts.put_user(User("ann", HASH, ("web",), since=1, created=1))
    accounts.enabled = True


@pytest.fixture
def v3_auth_port(port):
    add_users(port)
    return port


@pytest.mark.parametrize(("method", "target"), WRITES)
@pytest.mark.parametrize("user", ["", "ann", "eve", "root:wrong"])
def test_v2_writes_require_the_v3_root_user_when_only_v3_auth_is_enabled(
    v3_auth_port, method, target, user
):
    rejected = request_as(v3_auth_port, method, target, user)
    assert rejected.status == 401
    assert b"only v3 root users can write through the v2 API" in rejected.body
    assert not (
        v3_auth_port.v2.index
        or v3_auth_port.auth.index
        or v3_auth_port.node.last_index > 7
    )


def test_v2_reads_need_no_credentials_with_only_v3_auth(v3_auth_port):
    for target in ("/v2/keys", "/v2/keys?quorum=true", "/v2/members", "/v2/auth/users"):
        assert request_as(v3_auth_port, "GET", target).status == 200


def test_v3_root_may_write_v2_keys_and_members(v3_auth_port):
    assert request_as(v3_auth_port, "PUT", "/v2/keys/a?value=1", "root").status == 201
    assert request_as(v3_auth_port, "DELETE", "/v2/members/99", "root").status == 404


def test_v3_root_can_enable_v2_auth_and_then_loses_v2_access(v3_auth_port):
    root = {"user": "root", "password": "other"}
    assert (
        request_as(v3_auth_port, "PUT", "/v2/auth/users/root", "root", root).status
        == 201
    )
    assert request_as(v3_auth_port, "PUT", "/v2/auth/enable", "root").status == 200
    assert request_as(v3_auth_port, "DELETE", "/v2/auth/enable", "root").status == 401
    assert (
        request_as(v3_auth_port, "DELETE", "/v2/auth/enable", "root:other").status
        == 200
    )


def test_v2_user_does_not_make_the_v3_user_of_the_same_name_root(v3_auth_port):
    apply_auth_change(v3_auth_port, PutUser("ann", HASH, roles=("root",)))
    assert request_as(v3_auth_port, "PUT", "/v2/keys/a?value=1", "ann").status == 401


def test_v3_root_can_authenticate_by_certificate(v3_auth_port):
    for name, status in (("ann", 401), ("root", 201)):
        v3_auth_port.site.add_certificate_names = lambda client, _, name=name: (
            ClientIdentity(client.address, (name,))
        )
        assert request_as(v3_auth_port, "PUT", "/v2/keys/a?value=1").status == status


def test_in_flight_write_by_v3_root_is_denied_once_v2_auth_is_enabled(v3_auth_port):
    """The write is applied as a guest's, because v3 root has no v2 permissions."""
    client = v3_auth_port.connect().send(
        "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: k\r\n"
        f"{basic_auth_header('root')}\r\n\r\n"
    )
    v3_auth_port.threads.iterate()
    assert v3_auth_port.member.proposals
    enable_auth(v3_auth_port)
    v3_auth_port.settle()
    (response,) = v3_auth_port.read(client.output)
    assert response.status == 401
    assert json.loads(response.body)["errorCode"] == 110


def test_root_password_comes_from_v2_accounts_once_v2_auth_is_enabled(port):
    enable_auth(port)
    assert port.site.roots.password_hash("root") == HASH
    assert port.site.roots.password_hash("ann") == ""
    assert port.site.roots.password_hash("eve") == ""


@pytest.mark.parametrize("path", ["/v2/keys", "/v2/members", "/v2/auth/users", "/new"])
@pytest.mark.parametrize("method", ["GET", "PUT", "PATCH"])
def test_v2_paths_return_404_when_the_v2_api_is_disabled(make_port, method, path):
    port = make_port(enable_v2=False)
    for origin in ("", "Origin: http://elsewhere\r\n"):
        response = port.request(method, path, headers=origin)
        assert (response.status, response.body) == (404, b"404 page not found\n")
    assert port.request("OPTIONS", path).status == 200
    assert port.request("GET", "/version").status == 200
    assert port.request("GET", "/health").status == 200
