"""Tests the requests that the v3 client sends, and the results that it parses."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import (
    BadResponse,
    Closed,
    CompareFailed,
    NoResponse,
    OutcomeUnknown,
    RequestRejected,
    Unacknowledged,
)
from kvd.client.v3 import (
    Compacted,
    Compare,
    Delete,
    Get,
    Interval,
    LeaseNotFound,
    NoSpace,
    PermissionDenied,
    Put,
    Txn,
    absent,
    prefix,
    unchanged,
)
from tests.unit.client.cluster import A, B, C, is_pending, result
from tests.unit.client.v3.gateway import PUT, b64, kv


def test_get_returns_the_key_value(gateway):
    pending = gateway.client().get("/k")
    assert gateway.methods == ["kv/range"]
    assert gateway.message["key"] == b64("/k")
    gateway.respond(kvs=[kv("/k", "hé", 7, lease="12")], count="1")
    found = result(pending)
    assert (found.name, found.text, found.value) == ("/k", "hé", "hé".encode())
    assert (found.mod_revision, found.version, found.lease) == (7, 1, 12)


def test_get_of_a_missing_key_returns_none(gateway):
    pending = gateway.client().get("/k")
    gateway.respond()
    assert result(pending) is None


@pytest.mark.parametrize(
    ("keys", "first", "end"),
    [
        (prefix("/a/"), b"/a/", b"/a0"),
        (prefix(b"a\xff\xff"), b"a\xff\xff", b"b"),
        (prefix(b"\xff"), b"\xff", b"\0"),
        (prefix(""), b"\0", b"\0"),
        (Interval("a", "c"), b"a", b"c"),
    ],
)
def test_prefix_and_interval_key_ranges_have_the_expected_start_and_end(
    keys, first, end
):
    assert (keys.first, keys.end) == (first, end)


@pytest.mark.parametrize(
    ("keys", "first", "end"),
    [
        ("/a", "/shop/a", None),
        (prefix("/a/"), "/shop/a/", "/shop/a0"),
        (prefix(""), "/shop\0", "/shoq"),
        (Interval("/b", b"\0"), "/shop/b", "/shoq"),
    ],
)
def test_namespace_is_added_to_requests_and_stripped_from_responses(
    gateway, keys, first, end
):
    listed = gateway.client(namespace="/shop").range(keys)
    assert gateway.message["key"] == b64(first)
    assert gateway.message.get("range_end") == (b64(end) if end else None)
    gateway.respond(kvs=[kv("/shop/a")])
    assert [record.name for record in result(listed).kvs] == ["/a"]


def test_empty_key_is_rejected(gateway):
    with pytest.raises(ValueError, match="empty"):
        gateway.client(namespace="/shop").delete("")
    assert not gateway.requests


def test_scan_reads_all_pages_at_one_revision(gateway):
    async def scan():
        found = gateway.client().scan(prefix("/"), page=2)
        return [item.name async for item in found]

    pending = Deferred.fromCoroutine(scan())
    assert gateway.message == {"key": b64("/"), "range_end": b64("0"), "limit": 2}
    gateway.respond(30, kvs=[kv("/a"), kv("/b")], more=True, count="3")
    assert (gateway.message["key"], gateway.message["revision"]) == (b64("/b\0"), 30)
    assert gateway.message["range_end"] == b64("0")
    gateway.respond(35, kvs=[kv("/c")], count="1")
    assert result(pending) == ["/a", "/b", "/c"]


def test_put_returns_its_revision(gateway):
    pending = gateway.client().put("/k", "v")
    assert gateway.message["success"] == [
        {"request_put": {"key": b64("/k"), "value": b64("v"), "lease": 0}}
    ]
    gateway.respond_to_txn(PUT, revision=31)
    assert result(pending) == 31


def test_delete_returns_the_number_of_deleted_keys(gateway):
    pending = gateway.client().delete(prefix("/a"))
    gateway.respond_to_txn({"response_delete_range": {"deleted": "3"}})
    assert result(pending) == 3
    pending = gateway.client().delete("/none")
    gateway.respond_to_txn({"response_delete_range": {}})
    assert result(pending) == 0


def test_write_with_a_false_condition_raises_the_compare_failed_error(gateway):
    client = gateway.client()
    read = client.get("/k")
    gateway.respond(kvs=[kv("/k", revision=7)])
    pending = client.put(b"/k", "w", when=[unchanged(result(read)), absent("/b")])
    assert gateway.message["compare"] == [
        {"key": b64("/k"), "target": "MOD", "result": "EQUAL", "mod_revision": 7},
        {"key": b64("/b"), "target": "CREATE", "result": "EQUAL", "create_revision": 0},
    ]
    gateway.respond(12)
    with pytest.raises(CompareFailed) as caught:
        result(pending)
    assert (caught.value.cause, caught.value.index) == ("/k", 12)


def test_txn_returns_results_of_the_executed_branch(gateway):
    inner = Txn(when=[Compare("/v", "value", "!=", "x")], then=[Delete("/v")])
    pending = gateway.client().txn(
        when=[Compare(prefix("/a"), "version", ">", 3)],
        then=[Put("/a", "1")],
        otherwise=[Get("/a"), inner, Put("/b", b"\xff")],
    )
    compare, nested = gateway.message["compare"][0], gateway.message["failure"][1]
    assert (compare["range_end"], compare["result"]) == (b64("/b"), "GREATER")
    assert nested["request_txn"]["compare"][0]["value"] == b64("x")
    deletion = {"response_delete_range": {"deleted": "1"}}
    gateway.respond(
        responses=[
            {"response_range": {"kvs": [kv("/a")], "count": "1"}},
            {"response_txn": {"succeeded": True, "responses": [deletion]}},
            PUT,
        ]
    )
    done = result(pending)
    listing, inside, revision = done.results
    assert (done.succeeded, done.revision, revision) == (False, 9, 9)
    assert (listing.kvs[0].name, listing.revision) == ("/a", 9)
    assert (inside.succeeded, inside.results) == (True, (1,))


def test_unknown_compare_field_or_operator_is_rejected_locally():
    with pytest.raises(ValueError, match=r"^field is 'revision', not one of: version "):
        Compare("/a", "revision", "=", 3)
    with pytest.raises(ValueError, match=r"^result is '==', not one of: = != > <$"):
        Compare("/a", "version", "==", 3)


def test_put_rejects_an_integer_value_before_sending(gateway):
    with pytest.raises(TypeError, match="str or bytes, not int"):
        gateway.client().put("/a", 5)


def test_get_rejects_a_prefix_argument_and_suggests_the_range_method(gateway):
    with pytest.raises(TypeError, match=r"range\(\) to read"):
        gateway.client().get(prefix("/a"))


@pytest.mark.parametrize("ttl", [0, 2.5])
def test_invalid_lease_ttl_is_rejected_locally(gateway, ttl):
    with pytest.raises(TypeError if ttl else ValueError, match="ttl must be"):
        result(gateway.client().lease(ttl=ttl))


def test_canceling_a_put_cancels_its_http_request(gateway):
    pending = gateway.client().put("/k", "v")
    pending.cancel()
    with pytest.raises(CancelledError):
        result(pending)
    assert gateway.last.cancelled
    assert not gateway.clock.getDelayedCalls()


@pytest.mark.parametrize("problem", ["drop_connection", "fails"])
def test_only_idempotent_requests_are_resent(gateway, problem):
    def lose():
        if problem == "fails":
            gateway.refuse(503, 14, "etcdserver: request timed out")
        else:
            gateway.last.drop_connection()

    client = gateway.client()
    written = client.put("/k", "v")
    lose()
    with pytest.raises(OutcomeUnknown):
        result(written)
    assert gateway.endpoints == [A]
    pending = [
        client.get("/k"),
        client.txn(then=[Get("/a"), Get("/b")]),
        client.call("maintenance/status", {}, reads=True),
        client.txn(then=[Put("/a", "1")], idempotent=True),
    ]
    for item in pending:
        assert is_pending(item)
    for item, request in zip(pending, gateway.requests[1:], strict=True):
        before = len(gateway.requests)
        request.drop_connection()
        assert len(gateway.requests) == before + 1
        gateway.last.refuse()
        gateway.last.refuse()
        with pytest.raises(NoResponse if item is not pending[-1] else OutcomeUnknown):
            result(item)


def test_rejection_of_a_retry_after_a_lost_response_is_reported_as_unknown_outcome(
    gateway,
):
    txn = gateway.client().txn(then=[Put("/a", "1")], idempotent=True)
    gateway.last.drop_connection()
    gateway.refuse(429, 8, "etcdserver: mvcc: database space exceeded")
    with pytest.raises(OutcomeUnknown, match="space exceeded"):
        result(txn)


def test_range_at_a_past_revision_reports_that_revision_and_not_the_current_one(
    gateway,
):
    """A watch after the header's revision would miss the changes in between."""
    read = gateway.client().range("/k", revision=5)
    gateway.respond(70, kvs=[kv("/k")])
    assert result(read).revision == 5
    done = gateway.client().txn(then=[Get("/k", revision=5), Get("/k")])
    gateway.respond_to_txn({"response_range": {}}, {"response_range": {}}, revision=70)
    assert [item.revision for item in result(done).results] == [5, 70]


@pytest.mark.parametrize(
    ("status", "code", "text", "kind"),
    [
        (400, 11, "mvcc: required revision has been compacted", Compacted),
        (404, 5, "requested lease not found", LeaseNotFound),
        (403, 7, "permission denied", PermissionDenied),
        (429, 8, "mvcc: database space exceeded", NoSpace),
        (412, 9, "lease already exists", RequestRejected),
    ],
)
def test_exception_class_is_chosen_by_the_servers_error_message(
    gateway, status, code, text, kind
):
    pending = gateway.client().get("/k")
    gateway.refuse(status, code, f"etcdserver: {text}")
    with pytest.raises(RequestRejected) as caught:
        result(pending)
    assert type(caught.value) is kind
    assert (caught.value.code, caught.value.message) == (code, f"etcdserver: {text}")


def test_errors_are_parsed_in_both_the_etcd_3_6_format_and_the_stream_format(gateway):
    for document in (
        {"code": 5, "message": "etcdserver: requested lease not found"},
        {"error": {"grpc_code": 5, "message": "etcdserver: requested lease not found"}},
    ):
        pending = gateway.client().call("lease/revoke", {"ID": 5})
        gateway.last.reply_with(404, document)
        with pytest.raises(LeaseNotFound) as caught:
            result(pending)
        assert caught.value.code == 5


@pytest.mark.parametrize(
    ("status", "text", "hint"),
    [
        (404, b"404 page not found\n", "enable-grpc-gateway"),
        (400, b"CommonName of client sending a request ...", "without a common name"),
    ],
)
def test_error_includes_a_hint_when_the_grpc_gateway_cannot_be_used(
    gateway, status, text, hint
):
    pending = gateway.client().get("/k")
    for _ in range(3):
        gateway.last.reply_with(status, text)
    with pytest.raises(RequestRejected, match=hint):
        result(pending)


@pytest.mark.parametrize("body", [b"<html>", b"[]", b'{"count":"1"}'])
def test_malformed_response_raises_bad_response(gateway, body):
    pending = gateway.client().get("/k")
    gateway.last.reply_with(200, body)
    with pytest.raises(BadResponse, match="not a valid v3 API response"):
        result(pending)


def member(number, **fields):
    return {
        "ID": str(number),
        "name": f"m{number}",
        "peerURLs": [f"http://10.0.0.{number}:2380"],
        "clientURLs": [f"http://10.0.0.{number}:2379"],
        **fields,
    }


def test_endpoint_sync_skips_learners(gateway):
    client = gateway.client(A, sync_seconds=60)
    pending = client.get("/k")
    assert gateway.methods == ["cluster/member/list"]
    gateway.respond(members=[member(1), member(2), member(30, isLearner=True)])
    assert gateway.last.target == "/version?identify=true"
    gateway.last.reply_with(200, {})
    gateway.respond()
    assert result(pending) is None
    assert client.endpoints == (A, B)
    listed = client.members()
    gateway.respond(members=[member(1), member(30, isLearner=True)])
    assert [(item.id, item.is_learner) for item in result(listed)] == [
        ("1", False),
        ("1e", True),
    ]


def test_compact_and_generic_rpc_methods_send_the_expected_requests(gateway):
    client = gateway.client()
    compacted = client.compact(5)
    assert (gateway.methods, gateway.message) == (["kv/compaction"], {"revision": 5})
    gateway.respond()
    assert result(compacted) is None
    permission = {"permType": "READ", "key": b"/a"}
    client.call("auth/role/grant", {"name": "r", "perm": permission})
    assert gateway.message["perm"] == {"permType": "READ", "key": b64("/a")}
    assert gateway.endpoints == [A, A]
    assert C in client.endpoints


def test_per_call_timeout_reports_whether_the_call_may_take_effect(gateway):
    client = gateway.client()
    read, write = client.get("a", timeout=1), client.put("a", "b", timeout=1)
    gateway.clock.advance(1)
    with pytest.raises(NoResponse, match="within 1 s"):
        result(read)
    with pytest.raises(OutcomeUnknown, match="within 1 s"):
        result(write)
    assert client.endpoints[0] == B


@pytest.mark.parametrize("succeeded", [True, False])
def test_transaction_result_is_true_only_if_its_conditions_held(gateway, succeeded):
    pending = gateway.client().txn(when=[absent("/k")])
    gateway.respond(succeeded=succeeded)
    assert bool(result(pending)) is succeeded


STOPPING = 408, 1, "grpc: the client connection is closing"


def test_read_that_a_stopping_member_cancels_moves_to_the_next(gateway):
    read = gateway.client().get("k")
    gateway.refuse(*STOPPING)
    gateway.respond()
    assert (result(read), gateway.endpoints) == (None, [A, B])


def test_write_that_a_stopping_member_cancels_has_an_unknown_outcome(gateway):
    written = gateway.client().put("k", "v")
    gateway.refuse(*STOPPING)
    with pytest.raises(Unacknowledged):
        result(written)
    assert gateway.endpoints == [A]


def test_watch_that_a_stopping_member_cancels_moves_to_the_next(gateway):
    watch = gateway.client().watch("k", after=1)
    waiting = watch.next()
    error = {"grpc_code": 1, "http_code": 408, "message": "context canceled"}
    gateway.last.reply_with(408, {"error": error})
    gateway.clock.advance(0.1)
    assert (is_pending(waiting), gateway.endpoints) == (True, [A, B])
    waiting.addErrback(lambda failure: failure.trap(Closed))
    watch.close()
