"""Audit records for v2 requests."""

import pytest

from kvd.features.audit.v2 import Audit
from kvd.store.v2.accounts import ROOT, PutUser
from tests.support.audit_lines import AuditLines
from tests.support.client_port import NOW_NS, Port
from tests.support.stepped_node import OWN
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
    request_as,
)


@pytest.fixture
def lines(tmp_path):
    return AuditLines(tmp_path)


@pytest.fixture
def port(lines):
    return Port(members=(OWN,), audit=Audit(lines.log))


def line(what, result="ok", user="", **more):
    address = {"user": user, "address": "", "result": result}
    return {"api": "v2", "what": what} | more | address


def test_each_write_is_audited_with_its_key_index_and_result(port, lines):
    port.request("PUT", "/v2/keys/a/b", "value=secret")
    port.request("POST", "/v2/keys/queue", "value=secret")
    port.request("PUT", "/v2/keys/a/b?prevValue=other", "value=secret")
    port.request("DELETE", "/v2/keys/a/?recursive=true")
    port.request("DELETE", "/v2/keys/a")
    port.request("GET", "/v2/keys/a")
    port.request("POST", "/v2/keys", "value=" + 100_000 * "s")
    assert lines.take() == [
        line("PUT /v2/keys", key="/a/b", index=1),
        line("POST /v2/keys", key="/queue/00000000000000000002", index=2),
        line("PUT /v2/keys", "failed", key="/a/b", status="412"),
        line("DELETE /v2/keys", deleted=["/a"], index=3),
        line("DELETE /v2/keys", "failed", key="/a", status="404"),
        line("POST /v2/keys", key="/00000000000000000004", index=4),
    ]
    assert port.v2.get("/queue/00000000000000000002", recursive=False, sorted=False)
    assert "secret" not in lines.text
    assert "other" not in lines.text


def test_audit_log_distinguishes_authenticated_users_from_unverified_user_names(
    port, lines
):
    apply_auth_change(port, PutUser("cat", HASH, roles=(ROOT,)))
    enable_auth(port)
    for user in ("ann", "ann:wrong", ""):
        request_as(port, "PUT", "/v2/keys/a/x?value=1", user)
    request_as(port, "GET", "/v2/keys/b", "ann")
    request_as(port, "GET", "/v2/auth/users", "ann")
    request_as(
        port, "PUT", "/v2/auth/users/bob", "cat", {"user": "bob", "password": "pw"}
    )
    put, records = "PUT /v2/keys", lines.take()
    directory = 'or for the prefix "{}/" if that is a directory'.format
    assert [record.pop("reason") for record in records[1:-1]] == [
        "log in with a valid user name and password, or a client certificate",
        'the v2 role "guest" needs write permission for the key "/a/x", '
        + directory("/a/x"),
        f'the v2 user "ann" needs read permission for the key "/b", {directory("/b")}',
        'the v2 user "ann" needs the root role',
    ]
    assert records == [
        line(put, user="ann", key="/a/x", index=1),
        line(put, "refused", key="/a/x", status="401", name="ann"),
        line(put, "refused", key="/a/x", status="401"),
        line("GET /v2/keys", "refused", "ann", key="/b", status="401"),
        line("GET /v2/auth/users", "refused", "ann", status="401"),
        line("PUT /v2/auth/users/bob", user="cat"),
    ]
    assert '"pw"' not in lines.text


def test_credentials_are_not_audited_while_auth_is_disabled(port, lines):
    port.request("PUT", "/v2/keys/a", "value=1", f"{basic_auth_header('ann')}\r\n")
    assert lines.take() == [line("PUT /v2/keys", key="/a", index=1)]


@pytest.mark.parametrize("has_users", [False, True])
def test_write_is_audited_with_unknown_outcome_when_its_client_disconnects(
    port, lines, has_users
):
    if has_users:
        enable_auth(port)
        request_as(port, "GET", "/v2/keys/a", "ann")  # caches the password
    request = (
        "PUT /v2/keys/a/x?value=1 HTTP/1.1\r\nHost: k\r\n"
        f"{basic_auth_header('ann')}\r\n\r\n"
    )
    client = port.connect("10.0.0.7").send(request)
    port.member.send_proposals()
    client.lose()
    port.settle()
    user = "ann" if has_users else ""
    left = line("PUT /v2/keys", "unknown", user, key="/a/x", status="CANCELLED")
    applied = line("PUT /v2/keys", user=user, key="/a/x", index=1)
    address = {"address": "10.0.0.7"}
    assert lines.take() == [left | address, applied | address]


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "/v2/keys/a", ""),
        ("POST", "/v2/keys/queue", ""),
        ("PUT", "/v2/auth/roles/web", '{"role":"web"}'),
        ("POST", "/v2/members", '{"peerURLs":["http://10.0.0.9:2380"]}'),
        ("PUT", "/v2/import/b?createdIndex=5&modifiedIndex=5&value=1", ""),
    ],
)
@pytest.mark.parametrize("interruption", ["disconnect", "timeout"])
def test_write_is_audited_when_applied_after_its_client_disconnected_or_timed_out(
    port, lines, method, path, body, interruption
):
    port.request("PUT", "/v2/keys/a", "value=1")
    lines.take()
    client = port.connect().send(
        f"{method} {path} HTTP/1.1\r\nHost: k\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}"
    )
    port.clock.advance(0)
    port.member.send_proposals()
    if interruption == "disconnect":
        client.lose()
    else:
        port.member.time_out()
    port.settle()
    unknown, applied = lines.take()
    assert (unknown["result"], applied["result"]) == ("unknown", "ok")
    assert applied["what"] == unknown["what"]


def test_discovery_and_cross_origin_writes_are_audited(tmp_path):
    lines = AuditLines(tmp_path)
    port = Port(members=(OWN,), audit=Audit(lines.log), cors=())
    port.request("GET", "/new")
    port.request("PUT", "/v2/keys/a", "value=1", "Origin: http://else.where\r\n")
    token, foreign = lines.take()
    assert token["what"] == "PUT /v2/keys"
    assert token["key"].endswith("/_config/size")
    assert foreign == line("PUT /v2/keys/a", "failed", status="403")


def test_expired_keys_are_audited_only_by_the_member_that_proposed_the_expiry(
    port, lines
):
    audit, ours = Audit(lines.log), []
    audit.audit_key_expiry(port.v2, lambda time_ns: time_ns == NOW_NS and bool(ours))
    for key in ("a", "b"):
        port.request("PUT", f"/v2/keys/{key}", "value=1&ttl=1")
        lines.take()
        for body in port.v2.due_requests(time_ns=NOW_NS + 2 * 10**9):
            port.v2.apply(index=9, time_ns=NOW_NS, body=body)
        ours.append(key)
    assert lines.take() == [line("expired", deleted=["/b"], index=4)]


def test_denied_quorum_get_is_audited_and_an_abandoned_one_is_not(lines):
    port = Port(audit=Audit(lines.log))
    enable_auth(port)
    get = "GET /v2/keys/b HTTP/1.1\r\nHost: k\r\n\r\n"
    _, leaving = port.connect().send(get), port.connect().send(get)
    assert len(port.member.reads) == 2
    leaving.lose()
    port.settle()
    (record,) = lines.take()
    assert (record["what"], record["result"]) == ("GET /v2/keys", "refused")
