"""Audit records for v3 calls, made through the JSON gateway."""

import json
from weakref import ref

import pytest

from kvd.errors import UnavailableReason
from kvd.frontend.v3.calls import Caller
from kvd.store.mvcc.rpc_errors import Status
from kvd.store.protobuf.messages import (
    METHODS,
    LeaseGrantRequest,
    LeaseRevokeRequest,
)
from tests.support.client_port import NOW_NS
from tests.unit.features.audit.v3_helpers import AuditedPort, base64, put
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth


@pytest.fixture
def audited(tmp_path):
    return AuditedPort(tmp_path)


def audit_line(what, result="ok", user="", **more):
    address = {"user": user, "address": "", "result": result}
    return {"api": "v3", "what": what} | more | address


def test_each_write_is_audited_with_the_keys_that_it_changed(audited):
    for key in "abc":
        audited.fetch("kv/put", put(key))
    audited.fetch("kv/deleterange", {"key": base64("a"), "range_end": base64("c")})
    audited.fetch("kv/deleterange", {"key": base64("a")})
    compare = {"key": base64("c"), "target": "VALUE", "value": base64("secret")}
    operations = [
        {"request_put": put("d")},
        {"request_delete_range": {"key": base64("c")}},
        {"request_txn": {"success": [{"request_put": put("e")}]}},
    ]
    txn = {"compare": [compare], "success": operations, "failure": operations[:1]}
    audited.fetch("kv/txn", txn)
    audited.fetch("kv/txn", txn | {"failure": []})
    audited.fetch("kv/txn", {"success": [{"request_range": {"key": base64("c")}}]})
    audited.fetch("kv/range", {"key": base64("c")})
    *_, last_put, several, none, done, not_done = audited.lines.take()
    assert last_put == audit_line("KV/Put", key="c", revision=4)
    deletion = {"key": "a", "range_end": "c", "deleted": ["a", "b"], "revision": 5}
    assert several == audit_line("KV/DeleteRange", **deletion)
    assert none == audit_line("KV/DeleteRange", key="a")
    assert done == audit_line("KV/Txn", put=["d", "e"], deleted=["c"], revision=6)
    assert not_done == audit_line("KV/Txn")
    assert "secret" not in audited.lines.text
    assert base64("secret") not in audited.lines.text


def test_logins_denials_and_user_changes_are_audited_without_passwords(audited):
    for name, role in (("root", "root"), ("ann", "web")):
        audited.fetch("auth/role/add", {"name": role})
        audited.fetch("auth/user/add", {"name": name, "password": f"{name}'s"})
        audited.fetch("auth/user/grant", {"user": name, "role": role})
    permission = {"permType": "WRITE", "key": base64("w")}
    audited.fetch("auth/role/grant", {"name": "web", "perm": permission})
    audited.fetch("auth/enable", {})
    *_, user, grant, right, _ = audited.lines.take()
    assert user == audit_line("Auth/UserAdd", name="ann")
    assert grant == audit_line("Auth/UserGrantRole", name="ann", role="web")
    right_of_web = {"name": "web", "access": "WRITE", "key": "w"}
    assert right == audit_line("Auth/RoleGrantPermission", **right_of_web)

    audited.fetch("auth/authenticate", {"name": "ann", "password": "wrong"})
    audited.become("ann")
    audited.fetch("kv/put", put("w"))
    audited.fetch("kv/put", put("x"))
    audited.fetch("kv/txn", {"success": [{"request_put": put("x")}]})
    audited.fetch("kv/range", {"key": base64("x")})
    audited.fetch("watch", {"create_request": {"key": base64("x")}})
    audited.fetch("kv/txn", {"success": [{"request_range": {"key": base64("x")}}]})
    needs = 'the user "ann" needs {} permission for the key "x"'.format
    to_read = {"status": "PERMISSION_DENIED", "reason": needs("read")}
    to_write = {"status": "PERMISSION_DENIED", "reason": needs("write")}
    sign_in = "Auth/Authenticate"
    assert audited.lines.take() == [
        audit_line(sign_in, "refused", name="ann", status="INVALID_ARGUMENT"),
        audit_line(sign_in, name="ann"),
        audit_line("KV/Put", user="ann", key="w", revision=2),
        audit_line("KV/Put", "refused", "ann", key="x", **to_write),
        audit_line("KV/Txn", "refused", "ann", keys=["x"], **to_write),
        audit_line("KV/Range", "refused", "ann", key="x", **to_read),
        audit_line("Watch/Watch", "refused", "ann", key="x", **to_read),
        audit_line("KV/Txn", "refused", "ann", keys=["x"], **to_read),
    ]
    assert "'s" not in audited.lines.text


def test_lock_is_audited_as_its_underlying_lease_and_kv_calls(audited):
    audited.fetch("lock/lock", {"name": base64("l")})
    grant, taken, *_ = audited.lines.take()
    assert grant["what"] == "Lease/LeaseGrant"
    assert taken["what"] == "KV/Txn"
    assert taken["put"][0].startswith("l/")


def test_revoked_or_expired_lease_is_audited_with_its_deleted_keys(audited):
    ours = []
    audited.audit.audit_lease_expiry(lambda time_ns: time_ns == NOW_NS and bool(ours))
    for lease in (0xA1, 0xB1, 0xC1):
        audited.fetch("lease/grant", {"ID": lease, "TTL": 60})
        audited.fetch("kv/put", put(f"of {lease:x}", lease=lease))
    audited.lines.take()
    audited.fetch("lease/revoke", {"ID": 0xA1})
    audited.apply(lease_revoke=LeaseRevokeRequest(ID=0xB1))
    ours.append(True)
    audited.apply(lease_revoke=LeaseRevokeRequest(ID=0xC1))
    audited.apply(lease_grant=LeaseGrantRequest(ID=0xD1, TTL=60))
    audited.apply(lease_revoke=LeaseRevokeRequest(ID=0xD1))
    assert audited.lines.take() == [
        audit_line("Lease/LeaseRevoke", id="a1", deleted=["of a1"], revision=5),
        audit_line("lease expired", id="c1", deleted=["of c1"], revision=7),
        audit_line("lease expired", id="d1"),
    ]


def test_immediately_rejected_put_by_v2_root_is_audited(audited):
    enable_auth(audited.port)
    audited.headers = f"{basic_auth_header('root')}\r\n"
    audited.fetch("kv/put", put("a"))  # caches the password
    audited.lines.take()
    audited.port.member.reject_requests(UnavailableReason.TOO_MANY_REQUESTS)
    audited.fetch("kv/put", put("b"))
    (rejected,) = audited.lines.take()
    assert (rejected["key"], rejected["user"], rejected["result"]) == (
        "b",
        "root",
        "failed",
    )


def test_membership_changes_are_audited_with_member_and_user(audited):
    enable_auth(audited.port)
    audited.fetch("cluster/member/remove", {"ID": 0x1F})
    audited.headers = f"{basic_auth_header('root')}\r\n"
    audited.fetch("cluster/member/add", {"peerURLs": ["http://10.0.0.9:2380"]})
    rejected, added = audited.lines.take()
    removal = {"id": "1f", "status": "PERMISSION_DENIED"}
    assert rejected == audit_line("Cluster/MemberRemove", "refused", **removal)
    urls = ["http://10.0.0.9:2380"]
    assert added == audit_line("Cluster/MemberAdd", user="root", peer_urls=urls)


def test_listing_alarms_is_not_audited(audited):
    """The health check of etcdctl 3.5 and later lists the alarms."""
    for action in ("GET", "ACTIVATE"):
        audited.fetch("maintenance/alarm", {"action": action, "alarm": "NOSPACE"})
    assert audited.lines.take() == [audit_line("Maintenance/Alarm")]


def test_put_with_ignore_value_is_audited_like_other_puts(audited):
    audited.fetch("kv/put", put("a"))
    audited.fetch("kv/put", {"key": base64("a"), "ignore_value": True})
    _, second = audited.lines.take()
    assert second == audit_line("KV/Put", key="a", revision=3)


def test_failed_put_has_exactly_one_audit_record(audited):
    audited.fetch("kv/put", put("a", lease=5))
    audited.port.member.reject_requests(UnavailableReason.NO_LEADER)
    audited.fetch("kv/put", put("b"))
    applied, not_proposed = audited.lines.take()
    assert applied == audit_line("KV/Put", "failed", key="a", status="NOT_FOUND")
    assert not_proposed == audit_line(
        "KV/Put", "unknown", key="b", status="UNAVAILABLE"
    )


@pytest.mark.source_only("inspects a compiled object")
def test_auditing_a_streaming_call_creates_no_reference_cycle(audited):
    callers = []

    def open_(caller, _):
        assert caller.audit_record is caller
        callers.append(ref(caller))

    audited.audit._intercept_stream(
        METHODS["/etcdserverpb.Watch/Watch"], open_, Caller(), None
    )
    assert callers[0]() is None


def test_write_is_audited_with_unknown_outcome_when_its_client_disconnects(audited):
    client = audited.port.connect("10.0.0.7")
    body = json.dumps(put("a"))
    head = f"POST /v3/kv/put HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}\r\n\r\n"
    client.send(head + body).lose()
    (left,) = audited.lines.take()
    gone = audit_line("KV/Put", "unknown", key="a", status="CANCELLED")
    assert left == gone | {"address": "10.0.0.7"}


@pytest.mark.source_only("patches compiled code")
def test_a_write_whose_response_is_too_large_is_reported_as_applied(
    audited, monkeypatch
):
    monkeypatch.setattr("kvd.frontend.v3.kv.reads.TXN_BYTES_MAX", 4 << 20)
    audited.fetch("kv/put", put("a", "x" * 500_000))
    reads = [{"request_range": {"key": base64("a")}}] * 10
    assert (
        audited.fetch("kv/txn", {"success": reads})["code"] == Status.RESOURCE_EXHAUSTED
    )
    error = audited.fetch("kv/txn", {"success": [{"request_put": put("b")}, *reads]})
    assert error["code"] == Status.UNKNOWN
    assert "was applied at revision 3" in error["message"]
    assert audited.lines.take()[-1] == audit_line("KV/Txn", put=["b"], revision=3)


def send(audited, path, request):
    """Send a request, and return its connection before anything is applied."""
    body = json.dumps(request)
    head = f"POST /v3/{path} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}\r\n\r\n"
    client = audited.port.connect().send(head + body)
    audited.port.clock.advance(0)
    return client


DELETE_A = {"request_delete_range": {"key": base64("a")}}
DECOYS = [{"request_put": put(f"{number}" + "x" * 999)} for number in range(9)]
NEVER = {"key": base64("absent"), "target": "VERSION", "version": 7}


@pytest.mark.parametrize(
    ("path", "request_", "fields"),
    [
        ("kv/put", put("b"), {"key": "b", "revision": 3}),
        ("kv/put", {"key": base64("a"), "ignore_value": True}, {"revision": 3}),
        ("kv/deleterange", {"key": base64("a")}, {"deleted": ["a"]}),
        ("kv/txn", {"success": [{"request_put": put("b")}]}, {"put": ["b"]}),
        (
            "kv/txn",
            {"compare": [NEVER], "success": DECOYS, "failure": [DELETE_A]},
            {"deleted": ["a"]},
        ),
        ("kv/compaction", {"revision": 2}, {"compacted": 2}),
        ("lease/revoke", {"ID": 5}, {"deleted": ["a"]}),
        ("lease/grant", {"TTL": 60}, {"id": "2"}),
        ("lock/unlock", {"key": base64("a")}, {"deleted": ["a"]}),
        ("auth/role/add", {"name": "web"}, {"name": "web"}),
        ("maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE"}, {}),
        ("cluster/member/add", {"peerURLs": ["http://10.0.0.9:2380"]}, {}),
    ],
)
@pytest.mark.parametrize("interruption", ["disconnect", "timeout"])
def test_write_is_audited_when_applied_after_its_client_disconnected_or_timed_out(
    audited, path, request_, fields, interruption
):
    audited.fetch("lease/grant", {"ID": 5, "TTL": 60})
    audited.fetch("kv/put", put("a", lease=5))
    audited.lines.take()
    client = send(audited, path, request_)
    audited.port.member.send_proposals()
    if interruption == "disconnect":
        client.lose()
    else:
        audited.port.member.time_out()
    audited.port.settle()
    unknown, applied = audited.lines.take()
    assert (unknown["result"], applied["result"]) == ("unknown", "ok")
    assert fields.items() <= applied.items()


@pytest.mark.source_only("patches compiled code")
def test_write_whose_response_exceeds_the_size_limit_is_audited_as_applied(
    audited, monkeypatch
):
    audited.fetch("kv/put", put("a"))
    monkeypatch.setattr("kvd.frontend.v3.kv.reads.TXN_BYTES_MAX", 1)
    assert audited.fetch("kv/txn", {"success": [DELETE_A]})["code"] == Status.UNKNOWN
    assert audited.lines.take()[1:] == [audit_line("KV/Txn", deleted=["a"], revision=3)]


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("kv/deleterange", {"key": "AA==", "range_end": "AA=="}),
        (
            "kv/txn",
            {
                "success": [
                    {"request_delete_range": {"key": "AA==", "range_end": "AA=="}}
                ]
            },
        ),
        ("lease/revoke", {"ID": 5}),
    ],
)
def test_long_keys_do_not_crowd_other_keys_out_of_an_audit_record(
    audited, path, request_
):
    audited.fetch("lease/grant", {"ID": 5, "TTL": 60})
    keys = [f"{number:02}" + "x" * 900 for number in range(30)] + ["target"]
    audited.fetch(
        "kv/txn", {"success": [{"request_put": put(k, lease=5)} for k in keys]}
    )
    assert [key for part in audited.lines.take()[1:] for key in part["put"]] == keys
    audited.fetch(path, request_)
    parts = audited.lines.take()
    assert [key for part in parts for key in part["deleted"]] == keys
    assert [part.get("more", False) for part in parts] == [True, True, True, False]
    assert {part["revision"] for part in parts} == {3}


def enable_v3_auth(audited):
    audited.apply(user_add={"name": "root", "hashedPassword": "$2a$10$hash"})
    audited.apply(user_grant_role={"user": "root", "role": "root"})
    audited.apply(auth_enable={})


@pytest.mark.parametrize("path", ["range", "txn"])
def test_read_that_is_denied_after_its_read_index_is_audited(audited, path):
    body = {"key": base64("a")}
    if path == "txn":
        body = {"success": [{"request_range": body}]}
    text = json.dumps(body)
    head = f"POST /v3/kv/{path} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(text)}\r\n"
    audited.port.member.add_member(0x1F)  # A sole voter's read would not wait.
    client = audited.port.connect().send(f"{head}\r\n{text}")
    assert audited.port.member.reads
    enable_v3_auth(audited)
    audited.port.settle()
    assert client.output.startswith(b"HTTP/1.1 400 ")
    (record,) = audited.lines.take()
    assert (record["what"], record["result"]) == (f"KV/{path.title()}", "refused")


@pytest.mark.parametrize("path", ["range", "txn"])
def test_read_that_a_sole_voter_denies_at_once_is_audited(audited, path):
    body = {"key": base64("a")}
    if path == "txn":
        body = {"success": [{"request_range": body}]}
    enable_v3_auth(audited)
    assert audited.fetch(f"kv/{path}", body)["code"] == Status.INVALID_ARGUMENT
    (record,) = audited.lines.take()
    assert (record["what"], record["result"]) == (f"KV/{path.title()}", "refused")
