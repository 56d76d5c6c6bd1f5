"""
``/v2/auth`` and v2 permission checks. The conformance tests compare them with etcd.
"""

import json

import pytest
from twisted.internet.defer import fail

from kvd.errors import RequestError, UnavailableReason
from kvd.frontend.v2.auth import ACCOUNTS_BYTES_MAX
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import (
    RemoveRole,
    RemoveUser,
    SetAuthEnabled,
    decode_auth_request,
)
from kvd.store.v2.commands import V2Identity, decode_command
from kvd.store.v2.permissions import Permissions
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
    hashed,
    request_as,
)

USERS = "/v2/auth/users"
ROLES = "/v2/auth/roles"
SWITCH = "/v2/auth/enable"
CLUSTER = "d141b266ca1a82cc"


def message(response) -> tuple[int, str]:
    return response.status, json.loads(response.body)["message"]


# -- the API --


def test_password_is_stored_as_a_hash_and_never_shown(port):
    body = {"user": "ann", "password": "secret"}
    response = request_as(port, "PUT", f"{USERS}/ann", body=body)
    assert (response.status, response.body) == (201, b'{"user":"ann","roles":null}\n')
    assert response["X-Etcd-Cluster-Id"] == CLUSTER
    stored = port.auth.user("ann").password_hash
    assert stored.startswith("$2a$04$")
    assert len(stored) == 60
    for target in (USERS, f"{USERS}/ann"):
        assert b"$2a$" not in request_as(port, "GET", target).body


def test_users_missing_role_is_skipped_by_list_users_but_fails_get_user_with_404(port):
    apply_auth_change(port, PutRole("r", Permissions(("/a",), None)))
    apply_auth_change(port, PutUser("ann", HASH, roles=("r", "gone")))
    role = '{"role":"r","permissions":{"kv":{"read":["/a"],"write":null}}}'
    listing = request_as(port, "GET", USERS)
    assert listing.body.decode() == f'{{"users":[{{"user":"ann","roles":[{role}]}}]}}\n'
    missing = (404, "auth: Role gone does not exist.")
    assert message(request_as(port, "GET", f"{USERS}/ann")) == missing
    assert request_as(port, "GET", f"{ROLES}/r").body.decode() == f"{role}\n"


def test_total_size_of_users_and_roles_is_limited(port):
    """Otherwise any client could exhaust memory while authentication is disabled."""
    apply_auth_change(port, PutRole("r", Permissions(("/a",), None)))
    number = 0
    while True:
        posted = {
            "role": f"r{number}",
            "permissions": {"kv": {"read": ["/" + "a" * 90_000]}},
        }
        response = request_as(port, "PUT", f"{ROLES}/r{number}", body=posted)
        if response.status != 201:
            break
        number += 1
    full = (403, "auth: Users and roles have reached 1 MiB.")
    assert message(response) == full
    assert ACCOUNTS_BYTES_MAX <= port.auth.size < ACCOUNTS_BYTES_MAX + 100_000
    ann = {"user": "ann", "password": "secret"}
    assert message(request_as(port, "PUT", f"{USERS}/ann", body=ann)) == full
    more = {"role": "r", "grant": {"kv": {"read": ["/b"]}}}
    assert message(request_as(port, "PUT", f"{ROLES}/r", body=more)) == full
    # Changes that free space still succeed.
    less = {"role": "r", "revoke": {"kv": {"read": ["/a"]}}}
    assert request_as(port, "PUT", f"{ROLES}/r", body=less).status == 200
    assert request_as(port, "DELETE", f"{ROLES}/r0").status == 200
    assert request_as(port, "PUT", f"{USERS}/ann", body=ann).status == 201
    apply_auth_change(port, PutRole("r0", Permissions(("/" + "a" * 90_000,), None)))
    new = {"user": "ann", "password": "another"}
    assert request_as(port, "PUT", f"{USERS}/ann", body=new).status == 200
    grant = {"user": "ann", "grant": ["r"]}
    assert message(request_as(port, "PUT", f"{USERS}/ann", body=grant)) == full


def test_removing_accounts_and_toggling_auth_return_an_empty_body(port):
    apply_auth_change(port, PutUser("root", HASH))
    for method, target in (
        ("PUT", SWITCH),
        ("DELETE", f"{ROLES}/guest"),
        ("DELETE", SWITCH),
        ("DELETE", f"{USERS}/root"),
    ):
        response = request_as(port, method, target, "root")
        assert (response.status, response.body) == (200, b"")
        assert response["Content-Type"] == "application/json"


def test_role_can_be_created_updated_listed_and_removed(port):
    grant = {"kv": {"read": ["/b"]}}
    posted = {"role": "r", "permissions": {"kv": {"read": ["/a"]}}, "grant": {}}
    kv = '{"kv":{"read":["/a"],"write":null}}'
    empty = '{"kv":{"read":null,"write":null}}'
    shown = f'{{"role":"r","permissions":{kv},"grant":{empty}}}'
    created = request_as(port, "PUT", f"{ROLES}/r", body=posted)
    assert (created.status, created.body.decode()) == (201, f"{shown}\n")
    listing = request_as(port, "GET", ROLES).body.decode()
    assert listing.startswith(f'{{"roles":[{shown},{{"role":"root",')
    changed = request_as(port, "PUT", f"{ROLES}/r", body={"role": "r", "grant": grant})
    kv = '{"kv":{"read":["/a","/b"],"write":[]}}'
    assert changed.status == 200
    assert changed.body.decode() == f'{{"role":"r","permissions":{kv}}}\n'
    missing = request_as(port, "PUT", f"{ROLES}/x", body={"role": "x", "revoke": grant})
    assert message(missing) == (404, "auth: Role x does not exist.")
    assert message(request_as(port, "GET", f"{ROLES}/x"))[0] == 404
    assert request_as(port, "GET", f"{ROLES}?a=%zz").status == 500
    assert request_as(port, "DELETE", f"{ROLES}/r").status == 200
    both = {"role": "e", "permissions": {}, "revoke": {"kv": {}}}
    assert b'"revoke":' in request_as(port, "PUT", f"{ROLES}/e", body=both).body


def test_user_response_lists_all_roles_of_the_user(port):
    apply_auth_change(port, PutRole("r"))
    apply_auth_change(port, PutUser("ann", HASH, roles=("r", "root")))
    assert request_as(port, "GET", f"{USERS}/ann").body.count(b'"permissions"') == 2
    assert message(request_as(port, "GET", f"{USERS}/bob"))[0] == 404
    assert request_as(port, "GET", f"{USERS}/ann?a=%zz").status == 500
    updated = request_as(
        port, "PUT", f"{USERS}/ann", body={"user": "ann", "grant": ["x"]}
    )
    assert updated.body == b'{"user":"ann","roles":["r","root","x"]}\n'
    again = request_as(port, "PUT", f"{USERS}/ann", body={"user": "ann"})
    assert message(again)[0] == 400


def test_write_is_denied_if_credentials_change_while_it_is_in_flight(port):
    enable_auth(port)
    head = (
        f"DELETE {USERS}/ann HTTP/1.1\r\nHost: k\r\n{basic_auth_header('root')}\r\n\r\n"
    )
    client = port.connect().send(head)
    port.threads.iterate()
    apply_auth_change(port, PutUser("root", hashed("new")))
    port.settle()
    (response,) = port.read(client.output)
    assert message(response) == (401, "Insufficient credentials")
    assert response["X-Etcd-Cluster-Id"] is None


def test_wrong_method_returns_405_with_allow_header(port):
    for target, allowed in ((USERS, "GET"), (f"{ROLES}/a", "GET,PUT,DELETE")):
        response = request_as(port, "POST", target)
        assert (response.status, response["Allow"]) == (405, allowed)


def test_auth_api_returns_500_until_the_cluster_has_a_version(port):
    port.cluster.version = ""
    rejection = (500, "Not capable of accessing auth feature during rolling upgrades.")
    for target in (USERS, f"{ROLES}/a", SWITCH):
        assert message(request_as(port, "GET", target)) == rejection


@pytest.mark.parametrize("rest", ["", "x", "usersx", "enable/", "enable/x"])
def test_unknown_auth_path_returns_404_even_before_the_cluster_has_a_version(
    port, rest
):
    port.cluster.version = ""
    assert request_as(port, "GET", f"/v2/auth/{rest}").status == 404


@pytest.mark.parametrize(
    ("target", "body", "text"),
    [
        (f"{USERS}/a", "x", "Invalid JSON in request body."),
        (f"{ROLES}/a", "x", "Invalid JSON in request body."),
        (
            f"{USERS}/a",
            {"user": "b"},
            "User JSON name does not match the name in the URL",
        ),
        (
            f"{ROLES}/a",
            {"role": "b"},
            "Role JSON name does not match the name in the URL",
        ),
        (
            f"{USERS}/a",
            {"user": "a", "roles": ["r"], "grant": ["s"]},
            "User JSON contains both roles and grant/revoke",
        ),
        (
            f"{ROLES}/a",
            {
                "role": "a",
                "permissions": {"kv": {"read": ["/"]}},
                "revoke": {"kv": {"read": ["/"]}},
            },
            "Role JSON contains both permissions and grant/revoke",
        ),
        (f"{USERS}/a/b", {"user": "a"}, "Invalid path"),
    ],
)
def test_invalid_account_request_is_rejected_without_a_proposal(
    port, target, body, text
):
    assert message(request_as(port, "PUT", target, body=body)) == (400, text)
    assert port.node.commit_index == 7


def test_oversized_or_malformed_body_is_rejected(port):
    head = f"PUT {USERS}/a HTTP/1.1\r\nHost: k\r\nContent-Length: 2000000\r\n\r\n"
    output, _ = port.fetch(head)
    assert b"413 Request Entity Too Large" in output.split(b"\r\n")[0]
    head = (
        f"PUT {ROLES}/a HTTP/1.1\r\nHost: k\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"
    )
    output, _ = port.fetch(head)
    assert b"Invalid JSON in request body." in output


def test_failed_proposal_or_malformed_query_returns_500(port):
    port.member.reject_requests(UnavailableReason.TIMED_OUT)
    internal = (500, "Internal Server Error")
    assert message(request_as(port, "DELETE", f"{USERS}/a")) == internal
    assert message(request_as(port, "PUT", SWITCH)) == internal
    port.member.reject_requests(None)
    client = port.connect().send(f"DELETE {SWITCH} HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.fail_write(RequestError(210, "request too large"))
    assert message(*port.read(client.output)) == internal
    assert message(request_as(port, "GET", f"{USERS}?a=%zz")) == internal


def test_undecodable_auth_entry_returns_500(port):
    client = port.connect().send(f"DELETE {ROLES}/a HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.finish_write(port.auth.apply(index=8, time_ns=0, body=b"garbage"))
    port.settle()
    assert b"500 Internal Server Error" in client.output.split(b"\r\n")[0]


def test_password_appears_in_no_log_entry_repr_or_snapshot(port, monkeypatch):
    body = {"user": "root", "password": "s3cret"}
    head = f"PUT {USERS}/root HTTP/1.1\r\nHost: k\r\nContent-Length: 38\r\n\r\n"
    port.connect().send(head + json.dumps(body))
    assert not port.member.proposals  # it is being hashed
    port.threads.iterate()
    (entry,) = port.member.proposals
    assert b"s3cret" not in entry
    assert "s3cret" not in repr(decode_auth_request(entry))
    assert "$2a$" not in repr(decode_auth_request(entry))
    port.settle()
    snapshot = b"".join(port.auth.snapshot().chunks)
    assert b"$2a$" in snapshot
    assert b"s3cret" not in snapshot


# -- Permissions -----------------------------------------------------------------------


def test_anonymous_normal_and_root_users_get_only_the_access_their_roles_grant(port):
    enable_auth(port)
    for user, method, target, status in (
        ("", "GET", "/open", 404),
        ("", "GET", "/a", 401),
        ("", "PUT", "/open", 401),
        ("ann", "GET", "/a", 404),
        ("ann", "GET", "/a?quorum=true", 404),
        ("ann", "GET", "/a/", 401),
        ("ann", "HEAD", "/open", 401),
        ("ann", "PUT", "/a/k", 201),
        ("ann", "PUT", "/a", 401),
        ("ann:wrong", "GET", "/a", 401),
        ("ann", "GET", "/a?recursive=true", 401),
        ("ann", "GET", "/a?quorum=true", 401),  # It has become a directory.
        ("ann", "GET", "/b?quorum=true", 401),
        ("root", "DELETE", "/a?recursive=true", 200),
    ):
        assert request_as(port, method, f"/v2/keys{target}", user).status == status, (
            target
        )


def test_permission_denied_response_matches_etcd(port):
    enable_auth(port)
    response = request_as(port, "PUT", "/v2/keys/a", "ann:wrong")
    assert json.loads(response.body) == {
        "errorCode": 110,
        "message": "The request requires user authentication",
        "cause": "Insufficient credentials",
        "index": 0,
    }
    assert response["X-Etcd-Index"] == "0"
    assert response["X-Raft-Index"] is None
    response = request_as(port, "GET", USERS, "ann")
    assert message(response) == (401, "Insufficient credentials")
    assert response["X-Etcd-Cluster-Id"] is None
    assert response["WWW-Authenticate"] is None


@pytest.mark.parametrize(
    "value",
    [
        "Basic",
        "Basic !!!!",
        "Basic cHc",
        "Basic cHc=",  # no colon
        "Basic OnB3",  # no name
        "Bearer cm9vdDpwdw==",
        "Basic  cm9vdDpwdw==",
    ],
)
def test_malformed_credentials_are_rejected_without_a_bcrypt_check(port, value):
    enable_auth(port)
    field = f"Authorization: {value}\r\n"
    assert port.request("GET", "/v2/keys/open", headers=field).status == 401
    assert not port.threads.ran


def test_proposed_write_carries_the_user_the_auth_index_and_the_request_path(port):
    enable_auth(port)
    field = basic_auth_header("ann")
    put = "PUT /v2/keys/a/d/ HTTP/1.1\r\nHost: k\r\n"
    port.connect().send(f"{put}{field}\r\n\r\n")
    port.threads.iterate()
    (body,) = port.member.proposals
    command = decode_command(body)
    assert command.by == V2Identity("ann", port.auth.index)
    assert command.requested_path == "/a/d/"
    port.settle()
    apply_auth_change(port, SetAuthEnabled(False))
    port.connect().send(f"{put}\r\n")
    (body,) = port.member.proposals
    assert body[0] == 1  # the command has no user


def test_write_permission_is_checked_again_when_applied(port):
    enable_auth(port)
    assert request_as(port, "PUT", "/v2/keys/a/k", "ann").status == 201
    field = basic_auth_header("ann")
    client = port.connect().send(
        f"PUT /v2/keys/a/k HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    )
    apply_auth_change(port, PutUser("ann", revoke=("a",)))
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 401 ")


def test_quorum_read_checks_permission_after_the_read_index(port):
    enable_auth(port)
    field = basic_auth_header("ann")
    get = f"GET /v2/keys/a?quorum=true HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    for what in (PutUser("ann", revoke=("a",)), PutUser("ann", grant=("a",))):
        client = port.connect().send(get)
        apply_auth_change(port, what)
        port.settle()
        expected = b"HTTP/1.1 401 " if what.revoke else b"HTTP/1.1 404 "
        assert client.output.startswith(expected)


def test_denied_requests_are_not_counted_in_metrics(port):
    enable_auth(port)
    received = port.site.counts.received
    for user in ("ann", "ann:no", ""):
        request_as(port, "GET", "/v2/keys/a", user)
        request_as(port, "GET", "/v2/keys/a?quorum=true", user)
        request_as(port, "PUT", "/v2/keys/a/k", user)
    assert (received["GET"], received["QGET"], received["PUT"]) == (1, 1, 1)


def test_watch_checks_read_permission_only_when_it_starts(port):
    enable_auth(port)
    field = basic_auth_header("ann")
    watch = f"GET /v2/keys/%s?wait=true HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    client = port.connect().send(watch % "a")
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 200 ")
    denied = port.connect().send(watch % "b")
    port.settle()
    assert denied.output.startswith(b"HTTP/1.1 401 ")
    apply_auth_change(port, PutUser("ann", revoke=("a",)))
    assert client.end == "open"  # later changes do not end it


def test_only_root_may_change_members_but_all_users_may_list_them(port):
    enable_auth(port)
    assert request_as(port, "GET", "/v2/members").status == 200
    for user in ("", "ann", "root:wrong"):
        assert request_as(port, "DELETE", "/v2/members/1f", user).status == 401
    assert request_as(port, "DELETE", "/v2/members/none", "root").status == 404
    assert request_as(port, "PATCH", "/v2/members", "ann:wrong").status == 405


def test_certificate_identifies_the_user_without_authorization_header(port):
    """The names come from TLS, by :class:`kvd.net.http.exchange.ClientIdentity`."""
    enable_auth(port)

    def status(names: tuple[str, ...], field: str = "") -> int:
        client = port.connect()
        client.protocol._client.names = names
        head = f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{field}\r\n"
        client.send(head)
        port.settle()
        return int(client.output.split()[1])

    assert status(()) == 401
    assert status(("ann",)) == 404
    assert status(("nobody",)) == 401  # a guest
    assert status(("ann",), basic_auth_header("ann", "wrong") + "\r\n") == 401


def test_write_by_certificate_is_denied_if_its_user_is_created_again_in_flight(port):
    enable_auth(port)
    client = port.connect()
    client.protocol._client.names = ("ann",)
    client.send("PUT /v2/keys/a/1?value=1 HTTP/1.1\r\nHost: k\r\n\r\n")
    assert port.member.proposals
    apply_auth_change(port, RemoveUser("ann"))
    apply_auth_change(port, PutUser("ann", HASH, roles=("a",)))
    port.settle()
    (response,) = port.read(client.output)
    assert response.status == 401


def test_no_password_is_checked_while_auth_is_disabled(port):
    apply_auth_change(port, PutUser("ann", HASH))
    assert request_as(port, "GET", "/v2/keys/x", "ann:wrong").status == 404
    assert request_as(port, "GET", USERS, "ann:wrong").status == 200
    assert not port.threads.ran


def test_request_completes_if_auth_is_disabled_during_its_password_check(port):
    enable_auth(port)
    for user in ("ann", "ann:no"):
        name, _, password = user.partition(":")
        field = basic_auth_header(name, password or "pw")
        get = f"GET /v2/keys/zz?quorum=0 HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
        client = port.connect().send(get)
        apply_auth_change(port, SetAuthEnabled(False))
        port.settle()
        assert client.output.split()[1] == b"404"
        apply_auth_change(port, SetAuthEnabled(True))


# -- passwords --


def test_bcrypt_runs_in_a_thread_and_its_result_is_cached(port):
    """
    The reactor keeps running during a check, and equal credentials are checked once.
    """
    enable_auth(port)
    field = basic_auth_header("ann")
    get = f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    client = port.connect().send(get)
    assert client.output == b""  # waiting for the thread pool
    # Meanwhile the reactor serves others, and equal credentials wait for one check.
    others = [port.connect().send(get) for _ in range(5)]
    assert request_as(port, "GET", "/version").status == 200
    assert port.threads.ran == 1
    for item in (client, *others):
        assert item.output.startswith(b"HTTP/1.1 404 ")
    for _ in range(10):
        assert request_as(port, "GET", "/v2/keys/a", "ann").status == 404
    assert port.threads.ran == 1


def test_cached_wrong_passwords_never_evict_correct_ones(monkeypatch, make_port):
    monkeypatch.setattr("kvd.frontend.v2.authentication.CACHE_MAX", 2)
    port = make_port()
    enable_auth(port)
    assert request_as(port, "GET", "/v2/keys/a", "ann").status == 404
    for number in range(5):
        assert request_as(port, "GET", "/v2/keys/a", f"ann:{number}").status == 401
    assert port.threads.ran == 6
    assert request_as(port, "GET", "/v2/keys/a", "ann:4").status == 401
    assert request_as(port, "GET", "/v2/keys/a", "ann").status == 404
    assert port.threads.ran == 6
    assert request_as(port, "GET", "/v2/keys/a", "ann:0").status == 401
    assert port.threads.ran == 7


def test_password_cache_evicts_the_least_recently_used_entry(monkeypatch, make_port):
    monkeypatch.setattr("kvd.frontend.v2.authentication.CACHE_MAX", 2)
    port = make_port()
    enable_auth(port)
    apply_auth_change(port, PutUser("bob", HASH, roles=("a",)))
    for user in ("ann", "root", "ann", "bob", "ann"):
        assert request_as(port, "GET", "/v2/keys/a", user).status == 404
    assert port.threads.ran == 3
    assert request_as(port, "GET", "/v2/keys/a", "root").status == 404
    assert port.threads.ran == 4


def test_cached_credentials_are_dropped_when_their_user_changes(port):
    """A password that was checked is checked again after its user has changed."""
    enable_auth(port)
    again = (
        (PutUser("ann", hashed("new")), "ann:new"),
        (RemoveUser("ann"), ""),
        (PutUser("ann", HASH, roles=("a",)), "ann:pw"),
    )
    known = "ann:pw"
    for what, right in again:
        if known:
            assert request_as(port, "GET", "/v2/keys/a", known).status == 404
        apply_auth_change(port, what)
        if known and known != right:
            assert request_as(port, "GET", "/v2/keys/a", known).status == 401
        known = right
    # A wrong password can also become correct, and a new user is found.
    assert request_as(port, "GET", "/v2/keys/a", "ann:pw").status == 404
    assert request_as(port, "GET", "/v2/keys/a", "eve").status == 401
    apply_auth_change(port, PutUser("eve", HASH, roles=("a",)))
    assert request_as(port, "GET", "/v2/keys/a", "eve").status == 404


@pytest.mark.parametrize(
    "what",
    [
        PutUser("ann", hashed("new")),
        RemoveUser("ann"),
        PutRole("a", Permissions(("/b",), ())),
    ],
    ids=["password", "user", "role"],
)
def test_credentials_of_a_connection_are_verified_again_after_every_auth_change(
    port, what
):
    enable_auth(port)
    get = f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{basic_auth_header('ann')}\r\n\r\n"
    client = port.connect()
    for _ in range(3):
        client.send(get)
        port.settle()
        assert client.output.startswith(b"HTTP/1.1 404 ")
    if isinstance(what, PutRole):
        apply_auth_change(port, RemoveRole("a"))
    apply_auth_change(port, what)
    client.send(get)
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 401 ")


def test_authenticated_connection_may_switch_users(port):
    enable_auth(port)
    apply_auth_change(port, PutUser("eve", HASH))
    client = port.connect()
    for user, status in (("ann", b"404"), ("eve", b"401"), ("ann", b"404")):
        client.send(
            f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{basic_auth_header(user)}\r\n\r\n"
        )
        port.settle()
        assert client.output.startswith(b"HTTP/1.1 " + status)


def connection_logged_in_as_ann(port):
    """Return a function that reads /a with credentials, and returns the status."""
    enable_auth(port)
    client = port.connect()

    def read_as(user, password="pw"):
        field = basic_auth_header(user, password)
        client.send(f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n")
        port.settle()
        return port.read(client.output)[0].status

    # The connection remembers a login once the password cache has confirmed it.
    assert [read_as("ann"), read_as("ann")] == [404, 404]
    return read_as


def test_remembered_login_does_not_cover_other_credentials_on_its_connection(port):
    """A reverse proxy sends the requests of many clients on one connection."""
    read_as = connection_logged_in_as_ann(port)
    assert read_as("ann", "wrong") == 401


def test_remembered_login_is_renewed_for_a_recreated_user(port):
    read_as = connection_logged_in_as_ann(port)
    apply_auth_change(port, RemoveUser("ann"))
    apply_auth_change(port, PutUser("ann", HASH, roles=("a",)))
    assert read_as("ann") == 404


def test_guest_role_grants_no_writes_with_a_root_password_file(make_port):
    for file, status in (("", 201), ("/password", 401)):
        port = make_port(root_password_file=file)
        enable_auth(port)
        apply_auth_change(port, RemoveRole("guest"))
        apply_auth_change(port, PutRole("guest", Permissions(("/*",), ("/*",))))
        assert port.request("PUT", "/v2/keys/a", "value=1").status == status


@pytest.mark.parametrize("query", ["value=1", "recursive=true"])
@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
def test_root_password_file_denies_a_guest_every_kind_of_write(
    make_port, method, query
):
    port = make_port(root_password_file="/password")
    enable_auth(port)
    apply_auth_change(port, PutRole("guest", grant=Permissions(("/*",), ("/*",))))
    assert request_as(port, method, f"/v2/keys/a?{query}").status == 401


def test_overlong_account_path_is_rejected_before_it_is_routed(port):
    for length, status in ((60_000, 201), (70_000, 404)):
        name = "a" * length
        body = {"role": name}
        assert request_as(port, "PUT", f"{ROLES}/{name}", body=body).status == status


def test_password_changed_during_its_bcrypt_check_is_verified_again(port):
    enable_auth(port)
    field = basic_auth_header("ann")
    get = f"GET /v2/keys/a?quorum=0 HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    client = port.connect().send(get)
    apply_auth_change(port, PutUser("ann", hashed("new")))
    port.settle()
    assert port.threads.ran == 2
    assert client.output.startswith(b"HTTP/1.1 401 ")


def test_password_changed_while_its_request_waits_for_cpu_time_is_rejected(port):
    enable_auth(port)
    value = basic_auth_header("ann").partition(": ")[2].encode()
    login = port.site.authentication.authenticate(value, "", lambda _: None)
    port.site.scheduler.queue_task(lambda: None)  # the work of another client
    port.threads.iterate()
    assert (port.threads.ran, login.called) == (1, False)
    apply_auth_change(port, PutUser("ann", hashed("new")))
    port.settle()
    assert login.result is None


def test_unknown_user_takes_as_long_to_reject_as_a_wrong_password(port, monkeypatch):
    """Response times must not reveal which users exist."""
    enable_auth(port)
    checked = []
    real = __import__("bcrypt").checkpw

    def checkpw(password, stored):
        checked.append(stored)
        return real(password, stored)

    monkeypatch.setattr("kvd.frontend.passwords.hashing.bcrypt.checkpw", checkpw)
    request_as(port, "GET", "/v2/keys/a", "ann:wrong")
    request_as(port, "GET", "/v2/keys/a", "nobody:wrong")
    assert len(checked) == 2
    costs = {stored[:7] for stored in checked}
    assert costs == {b"$2a$04$"}
    assert all(len(stored) == 60 for stored in checked)


def test_invalid_stored_hash_matches_no_password(port):
    enable_auth(port)
    apply_auth_change(port, PutUser("ann", "no hash"))
    assert request_as(port, "GET", "/v2/keys/a", "ann").status == 401


def test_only_the_first_72_bytes_of_a_password_count(port):
    long = "x" * 100 + "\0"
    request_as(port, "PUT", f"{USERS}/root", body={"user": "root", "password": long})
    request_as(port, "PUT", SWITCH)
    assert request_as(port, "GET", USERS, f"root:{long}").status == 200
    assert request_as(port, "GET", USERS, f"root:{'x' * 72}").status == 200
    assert request_as(port, "GET", USERS, f"root:{'x' * 71}").status == 401


def test_enabling_v2_auth_logs_how_v3_is_affected(port, log_lines):
    request_as(port, "PUT", f"{USERS}/root", body={"user": "root", "password": "x"})
    request_as(port, "PUT", SWITCH)
    request_as(port, "DELETE", SWITCH, "root:x")
    on, off = (line for line in log_lines if "v2 authentication" in line)
    assert on.startswith(
        "info a client enabled v2 authentication; users with full access: root"
    )
    assert on.endswith(
        "until you enable v3 authentication too: etcdctl --user root auth enable"
    )
    assert off == "info root disabled v2 authentication"


def test_password_check_overload_returns_500_with_the_reason(make_port):
    port = make_port(auth_checks_running_max=1, auth_checks_waiting_max=1)
    enable_auth(port)
    for number in range(2):
        field = basic_auth_header("ann", str(number))
        get = f"GET /v2/keys/a?quorum=0 HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
        port.connect().send(get)
    for target, cause in (
        ("/v2/keys/a?quorum=0", "cause"),
        (USERS, "message"),
    ):
        field = basic_auth_header("root")
        head = f"GET {target} HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
        client = port.connect().send(head)
        (response,) = port.read(client.output)
        assert response.status == 500
        assert json.loads(response.body)[cause] == "etcdserver: too many requests"
    port.settle()
    assert request_as(port, "GET", "/v2/keys/a", "root").status == 404


def test_disconnect_cancels_the_clients_password_check(make_port):
    port = make_port(auth_checks_running_max=1)
    enable_auth(port)
    get = "GET /v2/keys/a?quorum=0 HTTP/1.1\r\nHost: k\r\n%s\r\n\r\n"
    port.connect().send(get % basic_auth_header("root", "wrong"))
    gone = [port.connect().send(get % basic_auth_header("ann")) for _ in range(2)]
    gone[0].lose()
    port.threads.iterate()
    assert len(port.threads.calls) == 1
    gone[1].lose()  # its check runs, and nobody waits for the result
    port.settle()
    gone = port.connect().send(get % basic_auth_header("ann", "other"))
    gone.lose()
    port.settle()
    assert request_as(port, "GET", "/v2/keys/a", "ann").status == 404


def start_login(port, *credentials, address=""):
    field = basic_auth_header(*credentials)
    request = f"GET /v2/keys/a?quorum=0 HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    return port.connect(address).send(request)


@pytest.mark.parametrize("returns_early", [False, True])
def test_check_whose_client_has_left_serves_its_next_attempt(port, returns_early):
    enable_auth(port)
    checks_before = port.threads.ran
    start_login(port, "ann").lose()
    if not returns_early:
        port.settle()
    client = start_login(port, "ann")
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 404 ")
    assert port.threads.ran == checks_before + 1


def test_check_whose_client_has_left_is_not_started(make_port):
    port = make_port(auth_checks_running_max=1)
    enable_auth(port)
    checks_before = port.threads.ran
    start_login(port, "root")
    start_login(port, "ann").lose()
    port.settle()
    assert port.threads.ran == checks_before + 1


def test_check_whose_client_has_left_is_not_repeated_or_used_for_a_new_password(port):
    enable_auth(port)
    checks_before = port.threads.ran
    start_login(port, "ann").lose()
    apply_auth_change(port, PutUser("ann", hashed("new")))
    port.settle()
    assert port.threads.ran == checks_before + 1
    assert request_as(port, "GET", "/v2/keys/a", "ann").status == 401


@pytest.mark.parametrize(
    ("abandoned", "is_served_first"),
    [(("ann",), True), (("ann", "guess"), False), (("nobody", "guess"), False)],
)
def test_client_that_leaves_during_a_wrong_guess_still_loses_priority(
    make_port, abandoned, is_served_first
):
    port = make_port(auth_checks_running_max=1)
    enable_auth(port)
    start_login(port, *abandoned, address="10.0.0.1").lose()
    again = start_login(port, "root", "one", address="10.0.0.1")
    other = start_login(port, "root", "two", address="10.0.0.2")
    port.threads.iterate()
    port.threads.iterate()
    assert (bool(again.output), not other.output) == (is_served_first,) * 2


def test_internal_error_in_a_password_check_is_logged_and_returns_500(
    port, monkeypatch, logged_failures
):
    enable_auth(port)
    monkeypatch.setattr(
        port.site.authentication._checks,
        "run",
        broken,
    )
    field = basic_auth_header("ann")
    head = f"GET /v2/keys/a?quorum=0 HTTP/1.1\r\nHost: k\r\n{field}\r\n\r\n"
    client = port.connect().send(head)
    assert client.output.startswith(b"HTTP/1.1 500 ")
    (failure,) = logged_failures
    assert failure.check(ZeroDivisionError)
    assert "cHc" not in failure.getTraceback()
    logged_failures.clear()


def broken(*_):
    return fail(ZeroDivisionError())


# -- header blocks --


def test_header_cache_never_stores_credentials(port):
    enable_auth(port)
    head = "GET /v2/keys/a HTTP/1.1\r\n%s\r\n\r\n"
    first = f"{basic_auth_header('ann')}\r\nHost: k\r\nX: 1"
    for block in (
        f"Host: k\r\n{basic_auth_header('ann')}\r\nX: 1",
        first,
        f"Host: k\r\nX: 1\r\n{basic_auth_header('ann')}",
        f"Host: k\r\nauthorization: {basic_auth_header('ann')[15:]}",
        f"Host: k\r\n{basic_auth_header('ann')}\r\n{basic_auth_header('root')}",
    ):
        for _ in range(2):
            client = port.connect().send(head % block)
            port.settle()
            assert client.output.startswith(b"HTTP/1.1 404 "), block
    known = port.site.blocks.known
    assert not any(b"uthorization" in block for block in known)
    with_credentials = port.site.blocks.parse(first.encode(), False)
    value = basic_auth_header("ann")[15:].encode()
    assert with_credentials.authorization == value
    # a proxy must forward it
    assert (b"authorization", value) in with_credentials.fields
    assert "Basic" not in repr(with_credentials)


def test_authorization_header_counts_toward_the_header_size_limit(make_port):
    port = make_port()
    fields = "".join(f"X{number}: 1\r\n" for number in range(499))
    head = f"GET /version HTTP/1.1\r\nHost: k\r\n{fields}%s\r\n"
    assert port.fetch(head % "")[0].startswith(b"HTTP/1.1 200 ")
    assert port.fetch(head % f"{basic_auth_header('ann')}\r\n")[0].startswith(
        b"HTTP/1.1 431 "
    )
