"""Credentials are checked before large requests are parsed, and decide who pays."""

import pytest

from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Port
from tests.unit.features.audit.v3_helpers import AuditedPort
from tests.unit.frontend.grpc.calls import PUT, RANGE, GrpcClient, grpc_status
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

TXN = "/etcdserverpb.KV/Txn"


@pytest.fixture
def audited(tmp_path):
    """A port with v3 authentication, whose gateway requests are made as root."""
    audited = AuditedPort(tmp_path)
    audited.fetch("auth/user/add", {"name": "root", "password": "root's"})
    audited.fetch("auth/user/grant", {"user": "root", "role": "root"})
    audited.fetch("auth/enable", {})
    audited.become("root")
    audited.lines.take()
    return audited


def token_of(audited):
    return audited.headers.split()[1]


def call(audited, path, request, token="", client=None):
    client = client or GrpcClient(audited.port)
    response = client.call(path, request, *([("token", token)] if token else []))
    client.settle()
    return grpc_status(response)


def names_with_flows(port):
    return {
        principal.name for principal in port.admission.principals if principal.flows
    }


@pytest.mark.parametrize(
    ("has_token", "operations", "rejection"),
    [
        (False, 2, rpc_errors.DUPLICATE_KEY),  # as in etcd
        (False, 100, rpc_errors.USER_EMPTY),
        (True, 100, rpc_errors.DUPLICATE_KEY),
    ],
)
def test_large_transaction_of_an_anonymous_client_is_denied_before_validation(
    audited, has_token, operations, rejection
):
    put = pb.RequestOp(request_put=pb.PutRequest(key=bytes(30)))
    txn = pb.TxnRequest(success=[put] * operations)
    token = token_of(audited) if has_token else ""
    assert call(audited, TXN, txn, token) == (rejection.status, rejection.text)


@pytest.mark.parametrize("path", [PUT, RANGE, TXN])
@pytest.mark.parametrize(
    ("token", "rejection"),
    [("", rpc_errors.USER_EMPTY), ("wrong.1", rpc_errors.INVALID_AUTH_TOKEN)],
)
def test_large_grpc_request_is_denied_and_audited_without_being_parsed(
    audited, path, token, rejection
):
    unparsable = b"\xff" * 5000
    assert call(audited, path, unparsable, token) == (rejection.status, rejection.text)
    (line,) = audited.lines.take()
    assert (line["what"], line["result"]) == (path.partition(".")[2], "refused")


def test_large_gateway_request_is_denied_and_audited_without_being_parsed(audited):
    audited.headers = ""
    response = audited.fetch("kv/put", ["not a request"] * 500)
    assert response["message"] == rpc_errors.USER_EMPTY.text
    (line,) = audited.lines.take()
    assert (line["what"], line["result"]) == ("KV/Put", "refused")


def test_large_request_succeeds_on_a_lagging_member_once_its_token_is_applied(
    audited,
):
    """The token was issued by another member, and this one is behind."""
    tokens, member = audited.api.tokens, audited.port.member
    find = tokens.verify
    tokens.verify = lambda _token: None
    client = GrpcClient(audited.port)
    put = pb.PutRequest(key=b"a", value=bytes(5000))
    response = client.call(PUT, put, ("token", token_of(audited)))
    assert member.reads
    tokens.verify = find
    client.settle()
    assert grpc_status(response) == (0, "")
    (line,) = audited.lines.take()
    assert (line["user"], line["result"]) == ("root", "ok")


def test_memory_of_a_grpc_connection_counts_against_its_user_after_authentication(
    audited,
):
    port = audited.port
    client = GrpcClient(port, "10.0.0.1")
    client.send(client.open(PUT), b"\0\0\1\0\0" + bytes(30_000))  # incomplete
    assert "unauthenticated 10.0.0.1" in names_with_flows(port)
    assert call(audited, RANGE, pb.RangeRequest(key=b"a"), "wrong.1", client)[0]
    assert "unauthenticated 10.0.0.1" in names_with_flows(port)
    call(audited, RANGE, pb.RangeRequest(key=b"a"), token_of(audited), client)
    assert "unauthenticated 10.0.0.1" not in names_with_flows(port)
    (root,) = [item for item in port.admission.principals if item.name == "user root"]
    assert root.reserved_bytes == port.admission.ledger.used_bytes >= 30_000


def test_gateway_connection_counts_against_its_users_limits_after_authentication(
    audited,
):
    audited.fetch("kv/range", {"key": "YQ=="})
    assert "user root" in names_with_flows(audited.port)


@pytest.mark.parametrize(
    ("password", "principal"), [("pw", "user ann"), ("no", "unauthenticated 10.0.0.1")]
)
def test_v2_connection_counts_against_a_users_limits_only_with_the_right_password(
    password, principal
):
    port = Port()
    enable_auth(port)
    credentials = basic_auth_header("ann", password)
    request = f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{credentials}\r\n\r\n"
    port.connect("10.0.0.1").send(request)
    port.settle()
    assert names_with_flows(port) == {principal}
