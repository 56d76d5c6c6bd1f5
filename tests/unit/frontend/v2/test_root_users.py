"""While only v3 authentication is enabled, the v3 users govern the v2 API."""

import json

import pytest

from kvd.net.http.exchange import ClientIdentity
from kvd.store.membership.feature_level import V2_ACCESS_RULE
from kvd.store.mvcc.accounts import User
from kvd.store.protobuf.messages import Permission
from kvd.store.v2.accounts import PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from kvd.store.v2.commands import V2Identity
from tests.support.client_port import Port
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
    request_as,
)

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
CLOSED = [
    ("GET", "/v2/keys"),
    ("HEAD", "/v2/keys/a"),
    ("GET", "/v2/keys/a?quorum=false"),
    ("GET", "/v2/keys/a?quorum=true"),
    ("GET", "/v2/keys/a?wait=true"),
    ("GET", "/v2/auth/users"),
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


@pytest.mark.parametrize(("method", "target"), CLOSED)
@pytest.mark.parametrize("user", ["", "ann", "eve", "root:wrong"])
def test_v2_requests_need_a_v3_permission_when_only_v3_auth_is_enabled(
    v3_auth_port, method, target, user
):
    rejected = request_as(v3_auth_port, method, target, user)
    assert rejected.status == 401
    assert not (
        v3_auth_port.v2.index
        or v3_auth_port.auth.index
        or v3_auth_port.node.last_index > 7
    )


def test_member_list_and_auth_status_stay_public(v3_auth_port):
    for target in ("/v2/members", "/v2/auth/enable"):
        assert request_as(v3_auth_port, "GET", target).status == 200


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("PUT", "/a/k?value=new", 200),
        ("DELETE", "/a/k", 200),
        ("PUT", "/a/k?refresh=true&ttl=9", 200),
        ("PUT", "/a/k?value=new&prevIndex=99", 412),
        ("PUT", "/a/k?value=new&prevValue=guess", 401),
        ("GET", "/a/k", 401),
    ],
)
def test_user_who_may_only_write_learns_no_value(v3_auth_port, method, target, status):
    accounts = v3_auth_port.v3.accounts
    accounts.put_role("web")
    accounts.put_permission("web", (b"/a/", b"/a0"), Permission.WRITE)
    request_as(v3_auth_port, "PUT", "/v2/keys/a/k?value=secret", "root")
    response = request_as(v3_auth_port, method, f"/v2/keys{target}", "ann")
    assert response.status == status
    assert b"secret" not in response.body


def test_only_root_writes_while_older_members_cannot_name_a_v3_user(v3_auth_port):
    v3_auth_port.v2.set_feature_level(V2_ACCESS_RULE - 1)
    log_identity = v3_auth_port.site.authorization.log_identity
    root, ann = (V2Identity(name, 1, is_v3=True) for name in ("root", "ann"))
    assert (log_identity(root), log_identity(ann)) == (None, ann)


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


def test_open_connection_logs_in_again_when_the_other_apis_users_apply(v3_auth_port):
    port, client = v3_auth_port, v3_auth_port.connect()
    get = f"GET /v2/keys HTTP/1.1\r\nHost: k\r\n{basic_auth_header('root')}\r\n\r\n"

    def read_status():
        client.send(get)
        port.settle()
        return port.read(client.output)[0].status

    # Each API counts its own changes, so the two counts can be equal by chance.
    port.v3.accounts.revision = 5
    # The connection remembers a login once the password cache has confirmed it.
    assert [read_status(), read_status()] == [200, 200]
    enable_auth(port)
    assert port.auth.index == port.v3.accounts.revision
    assert [read_status(), read_status()] == [200, 200]
    apply_auth_change(port, SetAuthEnabled(False))
    assert read_status() == 200


def test_v2_user_does_not_make_the_v3_user_of_the_same_name_root(v3_auth_port):
    apply_auth_change(v3_auth_port, PutUser("ann", HASH, roles=("root",)))
    assert request_as(v3_auth_port, "PUT", "/v2/keys/a?value=1", "ann").status == 401


def test_v3_root_can_authenticate_by_certificate(v3_auth_port):
    for name, status in (("ann", 401), ("root", 201)):
        v3_auth_port.site.add_certificate_names = lambda client, _, name=name: (
            ClientIdentity(client.address, (name,))
        )
        assert request_as(v3_auth_port, "PUT", "/v2/keys/a?value=1").status == status


def test_in_flight_write_by_v3_root_must_be_resent_once_v2_auth_is_enabled(
    v3_auth_port,
):
    client = v3_auth_port.connect().send(
        "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: k\r\n"
        f"{basic_auth_header('root')}\r\n\r\n"
    )
    v3_auth_port.threads.iterate()
    assert v3_auth_port.member.proposals
    enable_auth(v3_auth_port)
    v3_auth_port.settle()
    (response,) = v3_auth_port.read(client.output)
    assert json.loads(response.body)["errorCode"] == 300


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
