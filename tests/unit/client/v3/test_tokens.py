"""The client fetches an auth token once, and again when a server rejects it."""

import pytest

from kvd.client import RequestRejected
from kvd.client.v3 import AuthenticationFailed, PermissionDenied
from tests.support.sizes import sized
from tests.unit.client.cluster import A, is_pending, result
from tests.unit.client.v3.gateway import NO_USERS, OLD_TOKEN

USER = "ann", "secret"


def tokens(gateway):
    return [request.headers.get("Authorization") for request in gateway.requests]


def test_token_is_fetched_before_the_first_request(gateway):
    client = gateway.client(auth=USER)
    pending = [client.get("/a"), client.get("/b")]
    assert gateway.methods == ["auth/authenticate"]
    assert gateway.message == {"name": "ann", "password": "secret"}
    gateway.respond(token="t.1")
    assert gateway.methods[1:] == ["kv/range"] * 2
    assert tokens(gateway) == [None, "t.1", "t.1"]
    assert all(map(is_pending, pending))


@pytest.mark.parametrize(
    "rejection",
    [
        OLD_TOKEN,
        (400, 3, "etcdserver: user name is empty"),
        (400, 3, "etcdserver: revision of auth store is old"),
    ],
)
def test_rejected_token_is_renewed_once_for_all_waiting_requests(gateway, rejection):
    client = gateway.client(auth=USER)
    pending = [client.get("/a"), client.put("/b", "v")]
    gateway.respond(token="t.1")
    status, code, text = rejection
    for request in gateway.requests[1:]:
        request.reply_with(status, {"error": text, "message": text, "code": code})
    assert gateway.methods[3:] == ["auth/authenticate"]
    gateway.respond(token="t.2")
    assert gateway.methods[4:] == ["kv/range", "kv/txn"]
    assert tokens(gateway)[4:] == ["t.2", "t.2"]
    assert all(map(is_pending, pending))
    gateway.refuse(*rejection)
    with pytest.raises(RequestRejected) as caught:
        result(pending[1])
    assert caught.value.message == text
    assert len(gateway.requests) == 6


def test_permission_denied_does_not_renew_the_token(gateway):
    pending = gateway.client(auth=USER).get("/a")
    gateway.respond(token="t.1")
    gateway.refuse(403, 7, "etcdserver: permission denied")
    with pytest.raises(PermissionDenied):
        result(pending)


def test_a_client_without_a_user_gets_no_token(gateway):
    pending = gateway.client().get("/a")
    gateway.refuse(400, 3, "etcdserver: user name is empty")
    with pytest.raises(RequestRejected, match="user name is empty"):
        result(pending)
    assert tokens(gateway) == [None]


def test_client_with_credentials_works_while_auth_is_disabled(gateway):
    client = gateway.client(auth=USER)
    pending = client.get("/a")
    gateway.refuse(*NO_USERS)
    assert tokens(gateway) == [None, None]
    gateway.refuse(400, 3, "etcdserver: user name is empty")  # auth is now enabled
    gateway.respond(token="t.1")
    assert tokens(gateway)[-1] == "t.1"
    gateway.respond()
    assert result(pending) is None


def test_client_without_a_token_declares_its_password_and_logs_in_if_denied(gateway):
    """Otherwise it would act as its certificate's user once auth is enabled."""
    pending = gateway.client(auth=USER).get("/a")
    gateway.refuse(*NO_USERS)
    assert gateway.last.headers["Grpc-Metadata-Has-Password"] == "true"
    gateway.refuse(403, 7, "etcdserver: permission denied")
    gateway.respond(token="t.1")
    assert "Grpc-Metadata-Has-Password" not in gateway.last.headers
    gateway.respond()
    assert result(pending) is None


def test_a_wrong_password_is_an_error_and_the_next_request_tries_again(gateway):
    client = gateway.client(auth=USER)
    for _ in range(2):
        pending = client.get("/a")
        assert gateway.methods[-1] == "auth/authenticate"
        text = "authentication failed, invalid user ID or password"
        gateway.refuse(400, 3, f"etcdserver: {text}")
        with pytest.raises(AuthenticationFailed):
            result(pending)


def test_canceling_one_request_does_not_stop_others_from_getting_an_auth_token(gateway):
    client = gateway.client(auth=USER)
    first, second = client.get("/a"), client.get("/b")
    first.addErrback(lambda _: None)
    first.cancel()
    assert gateway.methods == ["auth/authenticate"]
    gateway.respond(token="t.1")
    gateway.respond()
    assert result(second) is None
    assert gateway.endpoints == [A, A]


def test_thousands_of_calls_share_one_login_and_all_complete(gateway):
    count = sized(2000, small=1100)
    client = gateway.client(auth=USER)
    reads = [client.get("/a") for _ in range(count)]
    for request in gateway.requests:
        request.reply_with(200, {"header": {"revision": "9"}, "token": "t.1"})
    assert {result(read) for read in reads} == {None}
    assert len(gateway.requests) == count + 1
