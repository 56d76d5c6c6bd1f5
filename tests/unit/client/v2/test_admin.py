"""Tests the client's requests and results for members, users, roles and statistics."""

import json

import pytest

from kvd.client import Member, NoResponse, RequestRejected
from kvd.client.v2 import Role, User, Version
from tests.unit.client.cluster import A, B, C, result

MEMBER = {
    "id": "8e9e05c52164694d",
    "name": "m1",
    "peerURLs": ["http://p:2380"],
    "clientURLs": ["http://c:2379"],
}
TYPED = Member("8e9e05c52164694d", "m1", ("http://p:2380",), ("http://c:2379",))
PERMISSIONS = {"kv": {"read": ["/a/*"], "write": None}}
ROLE = {"role": "r", "permissions": PERMISSIONS}
ANN = {"user": "ann", "roles": ["r", "s"]}

CASES = [
    (
        lambda c: c.members.list(),
        ("GET", "/v2/members", None),
        ({"members": [MEMBER]}, (TYPED,)),
    ),
    (
        lambda c: c.members.leader(),
        ("GET", "/v2/members/leader", None),
        (MEMBER, TYPED),
    ),
    (
        lambda c: c.members.add(["http://p:2380"]),
        ("POST", "/v2/members", {"peerURLs": ["http://p:2380"]}),
        (MEMBER, TYPED),
    ),
    (
        lambda c: c.members.update("8e", ["http://p"]),
        ("PUT", "/v2/members/8e", {"peerURLs": ["http://p"]}),
        (None, None),
    ),
    (
        lambda c: c.members.remove("8e/x"),
        ("DELETE", "/v2/members/8e%2Fx", None),
        (None, None),
    ),
    (
        lambda c: c.auth.enabled(),
        ("GET", "/v2/auth/enable", None),
        ({"enabled": True}, True),
    ),
    (lambda c: c.auth.enable(), ("PUT", "/v2/auth/enable", None), (None, None)),
    (lambda c: c.auth.disable(), ("DELETE", "/v2/auth/enable", None), (None, None)),
    (
        lambda c: c.auth.users(),
        ("GET", "/v2/auth/users", None),
        (
            {"users": [{"user": "ann", "roles": [ROLE]}, {"user": "bo"}]},
            (User("ann", ("r",)), User("bo")),
        ),
    ),
    (lambda c: c.auth.users(), ("GET", "/v2/auth/users", None), ({"users": None}, ())),
    (
        lambda c: c.auth.user("a b"),
        ("GET", "/v2/auth/users/a%20b", None),
        (ANN, User("ann", ("r", "s"))),
    ),
    (
        lambda c: c.auth.create_user("ann", "pw", ["r", "s"]),
        (
            "PUT",
            "/v2/auth/users/ann",
            {"user": "ann", "password": "pw", "roles": ["r", "s"]},
        ),
        (ANN, User("ann", ("r", "s"))),
    ),
    (
        lambda c: c.auth.grant_roles("ann", ["r"]),
        ("PUT", "/v2/auth/users/ann", {"user": "ann", "grant": ["r"]}),
        (ANN, User("ann", ("r", "s"))),
    ),
    (
        lambda c: c.auth.revoke_roles("ann", ["r"]),
        ("PUT", "/v2/auth/users/ann", {"user": "ann", "revoke": ["r"]}),
        (ANN, User("ann", ("r", "s"))),
    ),
    (
        lambda c: c.auth.remove_user("ann"),
        ("DELETE", "/v2/auth/users/ann", None),
        (None, None),
    ),
    (
        lambda c: c.auth.roles(),
        ("GET", "/v2/auth/roles", None),
        ({"roles": [ROLE]}, (Role("r", ("/a/*",)),)),
    ),
    (
        lambda c: c.auth.role("r"),
        ("GET", "/v2/auth/roles/r", None),
        (ROLE, Role("r", ("/a/*",))),
    ),
    (
        lambda c: c.auth.create_role("r", read=["/a/*"]),
        (
            "PUT",
            "/v2/auth/roles/r",
            {"role": "r", "permissions": {"kv": {"read": ["/a/*"], "write": []}}},
        ),
        (ROLE, Role("r", ("/a/*",))),
    ),
    (
        lambda c: c.auth.grant_permissions("r", write=["/b"]),
        (
            "PUT",
            "/v2/auth/roles/r",
            {"role": "r", "grant": {"kv": {"read": [], "write": ["/b"]}}},
        ),
        (ROLE, Role("r", ("/a/*",))),
    ),
    (
        lambda c: c.auth.revoke_permissions("r", read=["/a"]),
        (
            "PUT",
            "/v2/auth/roles/r",
            {"role": "r", "revoke": {"kv": {"read": ["/a"], "write": []}}},
        ),
        (ROLE, Role("r", ("/a/*",))),
    ),
    (
        lambda c: c.auth.remove_role("r"),
        ("DELETE", "/v2/auth/roles/r", None),
        (None, None),
    ),
    (
        lambda c: c.version(),
        ("GET", "/version", None),
        ({"etcdserver": "3.4.23", "etcdcluster": "3.4.0"}, Version("3.4.23", "3.4.0")),
    ),
    (lambda c: c.stats(), ("GET", "/v2/stats/self", None), ({"name": "m"},) * 2),
    (lambda c: c.health(), ("GET", "/health", None), ({"health": "true"}, True)),
]


@pytest.mark.parametrize(("call", "expected_request", "reply"), CASES)
def test_each_admin_method_sends_one_request_and_parses_its_response(
    cluster, call, expected_request, reply
):
    outcome = call(cluster.client())
    method, target, document = expected_request
    assert (cluster.last.method, cluster.last.target) == (method, target)
    assert cluster.last.body == (json.dumps(document).encode() if document else b"")
    if document:
        assert cluster.last.headers["Content-Type"] == "application/json"
    response, value = reply
    cluster.last.reply_with(200, b"" if response is None else response)
    assert result(outcome) == value


NO_ANN = {"message": "auth: User ann does not exist."}
NO_ROLE = {"message": "auth: Role r does not exist."}


@pytest.mark.parametrize(("status", "found"), [(200, ANN), (404, NO_ROLE)])
def test_for_an_existing_user_create_fails_and_change_password_succeeds(
    cluster, status, found
):
    auth = cluster.client().auth
    created = auth.create_user("ann", "pw")
    cluster.last.reply_with(status, found)
    with pytest.raises(RequestRejected, match="409: auth: User ann already exists"):
        result(created)
    changed = auth.change_password("ann", "pw")
    cluster.last.reply_with(status, found)
    cluster.last.reply_with(200, {"user": "ann", "roles": None})
    assert result(changed) == User("ann")
    assert [request.method for request in cluster.requests] == ["GET", "GET", "PUT"]
    assert {request.target for request in cluster.requests} == {"/v2/auth/users/ann"}
    assert json.loads(cluster.last.body) == {"user": "ann", "password": "pw"}


def test_for_a_missing_user_change_password_fails_and_create_succeeds(cluster):
    auth = cluster.client().auth
    changed = auth.change_password("ann", "pw")
    cluster.last.reply_with(404, NO_ANN)
    with pytest.raises(RequestRejected, match="404: auth: User ann does not exist"):
        result(changed)
    created = auth.create_user("ann", "pw")
    cluster.last.reply_with(404, NO_ANN)
    cluster.last.reply_with(201, {"user": "ann", "roles": None})
    assert result(created) == User("ann")
    assert [request.method for request in cluster.requests] == ["GET", "GET", "PUT"]
    assert json.loads(cluster.last.body) == {"user": "ann", "password": "pw"}


def test_create_user_and_change_password_write_nothing_if_reading_the_user_is_denied(
    cluster,
):
    auth = cluster.client().auth
    for call in (auth.create_user, auth.change_password):
        outcome = call("ann", "pw")
        cluster.last.reply_with(401, {"message": "Insufficient credentials"})
        with pytest.raises(RequestRejected, match="401: Insufficient credentials"):
            result(outcome)
    assert [request.method for request in cluster.requests] == ["GET", "GET"]


def test_rejection_includes_the_servers_message(cluster):
    added = cluster.client().members.add(["http://p"])
    cluster.last.reply_with(409, b'{"message":"membership: peerURL exists"}')
    with pytest.raises(RequestRejected, match="409: membership: peerURL exists"):
        result(added)
    pending = cluster.client().stats("leader")
    cluster.last.reply_with(403, b'{"message":"not current leader"}')
    with pytest.raises(RequestRejected, match="403: not current leader"):
        result(pending)


def test_health_check_of_a_given_member_does_not_fail_over(cluster):
    client = cluster.client()
    pending = client.health(C)
    assert cluster.last.endpoint == C
    cluster.last.reply_with(503, b'{"health":"false"}\n')
    assert result(pending) is False
    pending = client.health(B)
    cluster.last.refuse()
    with pytest.raises(NoResponse):
        result(pending)
    assert cluster.endpoints == [C, B]


def test_leader_lookup_tries_all_endpoints_during_an_election(cluster):
    pending = cluster.client().members.leader()
    for _ in range(3):
        cluster.last.reply_with(503, b'{"message":"During election"}')
    with pytest.raises(NoResponse, match="During election"):
        result(pending)
    assert cluster.endpoints == [A, B, C]


def test_invalid_user_names_and_stats_kinds_send_no_request(cluster):
    client = cluster.client()
    for name in ("", ".", ".."):
        with pytest.raises(ValueError, match="name"):
            client.auth.user(name)
        with pytest.raises(ValueError, match="name"):
            client.auth.create_user(name, "pw")
    with pytest.raises(ValueError, match="statistics"):
        client.stats("../keys")
    assert not cluster.requests
