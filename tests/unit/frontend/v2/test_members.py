"""Membership changes via ``/v2/members``: the proposals and the responses."""

import hashlib
import json

import pytest
from twisted.logger import LogLevel, globalLogPublisher

from kvd.base.gocompat import json_struct
from kvd.errors import KvdError, ReconfigurationRejected, Unavailable, UnavailableReason
from kvd.raft.messages import ConfigChangeKind
from kvd.store.membership.members import MemberRecord
from tests.support.stepped_node import OWN
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth
from tests.unit.frontend.v2.members_helpers import IDS

CLUSTER_ID = "d141b266ca1a82cc"
SECONDS = "1700000000"
INITIAL_MEMBER = MemberRecord(0xA1, "a", ("http://a:1",), ("http://c:1",))
NO_URL = (
    "expected a peer URL like http://host:port (scheme http, https, unix or unixs, "
    "and no path)"
)
BODY = b'{"peerURLs":["http://b:1"]}'


@pytest.fixture
def port(make_port):
    """A client port whose cluster has one initial member."""
    return make_port(members=(INITIAL_MEMBER,))


@pytest.fixture
def warnings():
    """Collect the formatted log messages at the warn level."""
    lines: list[str] = []

    def observe(event):
        if event["log_level"] is LogLevel.warn:
            lines.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


def request_head(method: str, target: str, kind: str | None, length: int) -> str:
    kind = f"Content-Type: {kind}\r\n" if kind is not None else ""
    return (
        f"{method} {target} HTTP/1.1\r\nHost: k\r\n"
        f"{kind}Content-Length: {length}\r\n\r\n"
    )


@pytest.fixture
def send_json(port, read):
    """
    Return a function that sends JSON and returns the status and the message or body.
    """

    def send_json(
        method="POST", target="/v2/members", body=BODY, kind="application/json"
    ):
        if isinstance(body, str):
            body = body.encode()
        output, _ = port.fetch(
            request_head(method, target, kind, len(body)).encode() + body
        )
        (response,) = read(output)
        assert response["X-Etcd-Cluster-Id"] == CLUSTER_ID
        assert response["X-Etcd-Index"] is None
        if response.status == 204:
            assert response["Content-Length"] is None
            assert response["Content-Type"] is None
            assert response.body == b""
            return 204, ""
        if response.status == 201:
            assert response.body.endswith(b"\n")
            return 201, json.loads(response.body)
        assert response["Content-Type"] == "application/json"
        return response.status, json.loads(response.body)["message"]

    return send_json


def id_of(*urls: str, seconds: str = SECONDS) -> str:
    digest = hashlib.sha1(f"{''.join(urls)}{seconds}".encode()).hexdigest()
    return f"{int(digest[:16], 16):x}"


# -- Proposals -------------------------------------------------------------------------


def start_change(port, method: str, target: str, body: bytes = b""):
    """Send a request, and return its client."""
    client = port.connect()
    client.send(
        request_head(method, target, "application/json", len(body)).encode() + body
    )
    assert client.output == b""
    return client


@pytest.mark.parametrize(
    ("options", "kind"),
    [
        ({}, ConfigChangeKind.ADD_LEARNER),
        ({"join_as_voter": True}, ConfigChangeKind.ADD_VOTER),
    ],
)
def test_new_member_joins_as_learner_unless_join_as_voter_is_set(
    make_port, options, kind
):
    body = b'{"peerURLs":["http://z:1","http://b:1"]}'
    port = make_port(**options)
    start_change(port, "POST", "/v2/members", body)
    port.settle()
    urls = ("http://b:1", "http://z:1")
    is_learner = kind is ConfigChangeKind.ADD_LEARNER
    member_id = int(id_of(*urls), 16)
    record = MemberRecord(member_id, "", urls, (), is_learner)
    assert port.cluster.member(member_id) == record


def test_member_id_may_have_capital_letters_and_leading_zeros(
    make_port,
):
    port = make_port()
    start_change(port, "PUT", "/v2/members/1F", BODY)
    port.settle()
    assert port.cluster.member(0x1F).peer_urls == ("http://b:1",)
    start_change(port, "DELETE", "/v2/members/001f")
    port.settle()
    assert port.cluster.removed == {0x1F}


def test_new_member_id_depends_on_the_current_time(port, send_json):
    status, result = send_json()
    assert status == 201
    assert result["id"] == id_of("http://b:1")
    port.clock.advance(1)
    status, result = send_json(body='{"peerURLs":["http://c:1"]}')
    assert result["id"] == id_of("http://c:1", seconds="1700000001")


def test_client_disconnect_stops_waiting_for_a_member_change_without_resubmitting(
    make_port,
):
    port = make_port()
    client = start_change(port, "POST", "/v2/members", BODY)
    client.lose()
    port.settle()
    assert not port.node.proposals
    assert len(port.cluster.members()) == 2


# -- Responses -------------------------------------------------------------------------


def test_added_member_is_returned_without_a_name(port, send_json):
    status, result = send_json(
        target="/v2/members/anything/at/all",
        body='{"peerURLs":["http://z:1","http://b:1"],"name":"x"}',
    )
    assert status == 201
    assert result == {
        "id": id_of("http://b:1", "http://z:1"),
        "name": "",
        "peerURLs": ["http://b:1", "http://z:1"],
        "clientURLs": [],
    }


def test_duplicate_member_returns_409_and_removed_member_410(port, send_json):
    assert send_json(body='{"peerURLs":["http://a:1"]}') == (
        409,
        "membership: peerURL exists",
    )
    status, result = send_json()
    assert status == 201
    new = result["id"]
    # The same URLs in the same second get the same ID, which is checked first.
    assert send_json() == (409, "membership: ID exists")
    port.clock.advance(1)
    assert send_json() == (409, "membership: peerURL exists")
    assert send_json("DELETE", f"/v2/members/{new}") == (204, "")
    assert send_json("DELETE", f"/v2/members/{new.upper()}") == (
        410,
        f"Member permanently removed: {new}",
    )
    # An id is never used again, not even for the same URLs in the same second.
    assert port.member.cluster.removed == {int(new, 16)}
    status, result = send_json()
    assert status == 201
    assert result["id"] != new


def test_removed_member_id_is_not_reused(send_json, warnings):
    _, result = send_json()
    assert send_json("DELETE", f"/v2/members/{result['id']}") == (204, "")
    assert send_json() == (500, "Internal Server Error")
    (line,) = warnings
    assert "add a member at http://b:1" in line
    assert "cannot be reused" in line


def test_put_updates_the_peer_urls_of_a_member(port, send_json, warnings):
    body = '{"peerURLs":["http://a:1","http://b:2"]}'
    assert send_json("PUT", "/v2/members/a1", body) == (204, "")
    assert send_json("PUT", "/v2/members/a1", body) == (
        204,
        "",
    )  # no conflict with itself
    (member,) = port.member.cluster.members()
    assert member.peer_urls == ("http://a:1", "http://b:2")
    assert member.name == "a"
    assert send_json("PUT", "/v2/members/7", body) == (404, "No such member: 7")
    _, result = send_json(body='{"peerURLs":["http://c:1"]}')
    taken = '{"peerURLs":["http://c:1"]}'
    assert send_json("PUT", "/v2/members/a1", taken) == (
        409,
        "membership: peerURL exists",
    )
    assert send_json("DELETE", f"/v2/members/{result['id']}") == (204, "")
    assert not warnings
    assert send_json("PUT", f"/v2/members/{result['id']}") == (
        500,
        "Internal Server Error",
    )
    assert f"change the peer URLs of member {result['id']} to http://b:1" in warnings[0]


def test_removing_the_last_voter_or_an_unknown_member_is_rejected(send_json, warnings):
    assert send_json("DELETE", "/v2/members/7", kind=None, body="") == (
        404,
        "No such member: 7",
    )
    assert not warnings
    assert send_json("DELETE", "/v2/members/a1") == (500, "Internal Server Error")
    (line,) = warnings
    assert "remove member a1" in line
    assert "the last voting member cannot be removed" in line


FAILURES = [
    (
        ReconfigurationRejected("another membership change is in progress"),
        "another membership change is in progress; nothing was changed",
    ),
    (
        Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True),
        "request timed out; it may still take effect",
    ),
    (
        Unavailable(UnavailableReason.STOPPED, may_take_effect=False),
        "server stopped; nothing was changed",
    ),
]


@pytest.mark.parametrize(("error", "why"), FAILURES, ids=str)
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_reason_for_a_failed_membership_change_is_logged_but_not_sent_to_client(
    make_port, read, warnings, method, error, why
):
    port = make_port(members=(OWN, INITIAL_MEMBER))
    target = "/v2/members" if method == "POST" else "/v2/members/a1"
    client = start_change(port, method, target, BODY)
    port.member.fail_write(error)
    (response,) = read(client.output)
    assert (response.status, response.body) == (
        500,
        b'{"message":"Internal Server Error"}',
    )
    assert response["X-Etcd-Cluster-Id"] == CLUSTER_ID
    (line,) = warnings
    assert line.endswith(f": {why}")
    assert (
        "add a member at http://b:1" in line
        or "peer URLs of member a1 to http://b:1" in line
        or "remove member a1" in line
    )


def test_membership_change_is_logged_with_its_client(make_port, warnings):
    port = make_port()
    port.member.lose_leader()
    port.member.iterate()
    warnings.clear()
    remove = "DELETE /v2/members/a1 HTTP/1.1\r\nHost: k\r\n"
    port.connect("10.0.0.9").send(f"{remove}\r\n")
    port.settle()
    enable_auth(port)
    for field in (basic_auth_header("ann"), basic_auth_header("root")):
        port.connect("10.0.0.8").send(f"{remove}{field}\r\n\r\n")
        port.settle()
    # Ann's request is denied before it is proposed, so only that is logged.
    assert warnings == [
        (
            "request from a client at 10.0.0.9 to remove member a1 failed: no leader; "
            "nothing was changed"
        ),
        "denying requests of user ann: wrong password, or no permission",
        (
            "request from root at 10.0.0.8 to remove member a1 failed: no leader; "
            "nothing was changed"
        ),
    ]


def test_concurrent_membership_change_is_rejected_and_not_retried(port, send_json):
    start_change(port, "POST", "/v2/members", b'{"peerURLs":["http://c:1"]}')
    assert send_json() == (500, "Internal Server Error")
    port.clock.advance(60)
    port.settle()
    assert len(port.cluster.members()) == 2


def test_internal_error_is_logged_and_returns_500(port, read, logged_failures):
    client = start_change(port, "POST", "/v2/members", BODY)
    port.member.finish_write("neither a member nor a reason")
    port.settle()
    assert read(client.output)[0].status == 500
    client = start_change(port, "POST", "/v2/members", BODY)
    port.member.fail_write(KvdError())
    assert read(client.output)[0].status == 500
    assert len(logged_failures) == 2
    logged_failures.clear()


# -- Invalid requests ------------------------------------------------------------------


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("target", ["/v2/members", "/v2/members/"])
def test_put_or_delete_without_a_member_id_returns_405(port, method, target):
    response = port.request(method, target)
    assert response.status == 405
    assert response["Allow"] is None
    assert response["X-Etcd-Cluster-Id"] == CLUSTER_ID


@pytest.mark.parametrize(("given", "shown"), IDS)
def test_an_unknown_member_id_is_404(send_json, given, shown):
    for method in ("PUT", "DELETE"):
        result = send_json(method, f"/v2/members/{given}")
        assert result == (404, f"No such member: {shown}")


def test_member_id_is_validated_before_the_body(send_json):
    body = {"kind": "text/plain", "body": "x"}
    assert send_json("PUT", "/v2/members/x", **body) == (404, "No such member: x")
    assert send_json("PUT", "/v2/members/1", **body)[0] == 415


@pytest.mark.parametrize(
    ("kind", "shown"),
    [
        ("text/plain", "text/plain"),
        ("Application/JSON", "Application/JSON"),
        ("Text/Plain; a=b", "text/plain"),
        (None, ""),
    ],
)
def test_member_body_must_have_json_content_type(send_json, kind, shown):
    result = 415, f"Bad Content-Type {shown}, accept application/json"
    assert send_json(kind=kind, body="{}") == result
    assert send_json("PUT", "/v2/members/a1", kind=kind) == result


def test_content_type_with_parameters_is_case_insensitive(send_json):
    assert send_json(kind="Application/JSON ; charset=x")[0] == 201


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("", "invalid JSON: Expecting value: line 1 column 1 (char 0)"),
        ("7", "the document: expected an object"),
        ("{}", "no valid URLs given"),
        ("null", "no valid URLs given"),
        ('{"peerURLs":[null]}', f"{NO_URL}: "),
        ('{"peerURLs":["http://a"]}', f"{NO_URL}: http://a"),
        ('{"PEERurls":[1]}', "peerURLs: expected a string"),
    ],
)
def test_invalid_member_json_returns_400(send_json, body, message):
    assert send_json(body=body) == (400, message)
    assert send_json("PUT", "/v2/members/a1", body) == (400, message)


def test_member_json_is_limited_in_depth_and_size(send_json, port, read):
    for opening, closing in (("[", "]"), ('{"a":', "}")):
        for depth in (64, 65, 900):
            body = opening * depth + "1" + closing * depth
            status, result = send_json(body=body)
            assert status == 400
            assert (result == "the JSON document is nested too deeply") == (
                depth > 64
            ), depth
        assert send_json(body=opening * (60_000 // len(opening))) == (
            400,
            "the JSON document has too many values",
        )
    with pytest.raises(json_struct.BadDocumentError):
        json_struct.parse_with_remainder(b"[" * 40_000 + b"]" * 40_000)
    # Brackets inside strings do not count toward the depth.
    assert "expected an object" in send_json(body='["' + "[" * 1000 + '\\"["]')[1]
    full = '{"peerURLs":["http://b:1"]}'.ljust(64 << 10)
    assert send_json(body=full)[0] == 201
    assert send_json(body=full + " ") == (413, "request body too large")
    start = "POST /v2/members HTTP/1.1\r\nHost: k\r\nContent-Type: application/json\r\n"
    output, end = port.fetch(start + "Transfer-Encoding: chunked\r\n\r\nzz\r\n")
    assert json.loads(read(output)[0].body)["message"] == "malformed chunked encoding"
    assert end == "half"
