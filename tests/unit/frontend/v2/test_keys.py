"""``/v2/keys``: operation dispatch, response headers and error statuses."""

import json

import pytest
from twisted.internet.defer import Deferred

from kvd.errors import KvdError, RequestError, UnavailableReason
from kvd.raft.messages import RaftRole
from kvd.store.v2.commands import Command, Op, decode_command, encode_command
from tests.support.garbage import classes_in_cycles
from tests.support.stepped_node import OWN

SECOND = 10**9
NOW_NS = 1_700_000_000 * SECOND
BIG = 2**64 - 1


def proposed_command(port, method: str, target: str, form: str | None = None):
    """Return the command that a request proposes to Raft."""
    headers = ""
    if form is not None:
        headers = "Content-Type: application/x-www-form-urlencoded\r\n"
        headers += f"Content-Length: {len(form)}\r\n"
    data = f"{method} {target} HTTP/1.1\r\nHost: k\r\n{headers}\r\n{form or ''}"
    client = port.connect().send(data)
    (body,) = port.member.proposals
    client.lose()
    return decode_command(body)


# method, query, operation
DISPATCH = [
    ("PUT", "", Op.SET),
    ("PUT", "prevIndex=0", Op.SET),
    ("PUT", "prevExist=true", Op.UPDATE),
    ("PUT", "prevExist=true&prevIndex=0", Op.UPDATE),
    ("PUT", "prevExist=true&prevValue=a", Op.COMPARE_AND_SWAP),
    ("PUT", "prevExist=1&prevIndex=5", Op.COMPARE_AND_SWAP),
    ("PUT", "prevExist=false", Op.CREATE),
    ("PUT", "prevExist=false&prevValue=a&prevIndex=5", Op.CREATE),
    ("PUT", "prevValue=a", Op.COMPARE_AND_SWAP),
    ("PUT", "prevIndex=5", Op.COMPARE_AND_SWAP),
    ("POST", "", Op.CREATE_IN_ORDER),
    ("POST", "prevExist=true&prevValue=a&prevIndex=5", Op.CREATE_IN_ORDER),
    ("DELETE", "", Op.DELETE),
    ("DELETE", "prevExist=true&prevIndex=0&recursive=true", Op.DELETE),
    ("DELETE", "prevValue=a", Op.COMPARE_AND_DELETE),
    ("DELETE", "prevIndex=5", Op.COMPARE_AND_DELETE),
]


@pytest.mark.parametrize(("method", "query", "op"), DISPATCH)
def test_http_method_and_parameters_determine_the_store_operation(
    port, method, query, op
):
    assert proposed_command(port, method, f"/v2/keys/a?{query}").op is op


def test_proposed_command_includes_every_request_parameter(port):
    command = proposed_command(
        port,
        "PUT",
        "/v2/keys/a/b/?recursive=true&prevValue=p&prevIndex=9",
        "value=v&ttl=10&prevExist=true",
    )
    assert command.path == "/a/b"
    assert (command.value, command.prev_value, command.prev_index) == (b"v", b"p", 9)
    assert (command.dir, command.recursive, command.refresh) == (False, True, False)
    assert command.expiration_ns == NOW_NS + 10 * SECOND
    assert proposed_command(port, "PUT", "/v2/keys/a?refresh=true&ttl=1").refresh
    assert proposed_command(port, "PUT", "/v2/keys/a?dir=true").dir


@pytest.mark.parametrize(
    ("target", "path"),
    [
        ("/v2/keys", "/"),
        ("/v2/keys/", "/"),
        ("/v2/keys/a", "/a"),
        ("/v2/keys/a/", "/a"),
        ("/v2/keys/%2561", "/%61"),
        ("/v2/keys/a%00b%3fc%23d", "/a\x00b?c#d"),
        ("/v2/keys/%c3%a9", "/\u00e9"),
        ("/v2/keys/...", "/..."),
        ("/v2/keys/0/members/1f/attributes", "/0/members/1f/attributes"),
    ],
)
def test_url_path_is_decoded_into_the_key(port, target, path):
    assert proposed_command(port, "PUT", target).path == path


@pytest.mark.parametrize("target", ["/v2/keysX", "/v2/key", "/V2/keys", "/v2/keys%3f"])
def test_paths_similar_to_v2_keys_are_not_found(port, target):
    assert port.request("GET", target).status == 404
    assert port.request("GET", target).body == b"404 page not found\n"


@pytest.mark.parametrize("ttl", ["18446744073709551615", "9223372036", "0"])
def test_ttl_of_any_size_is_accepted(port, ttl):
    assert port.request("PUT", "/v2/keys/a", f"ttl={ttl}").status == 201


@pytest.mark.parametrize("fields", ["value=2", "prevExist=true", "refresh=true"])
def test_ttl_that_is_too_large_to_store_never_expires(port, fields):
    port.request("PUT", "/v2/keys/a", "value=1&ttl=5")
    assert port.request("PUT", "/v2/keys/a", f"{fields}&ttl={2**63 - 1}").status == 200
    assert not port.v2.has_ttl("/a")


def test_successful_response_has_etcds_headers(port):
    response = port.request("PUT", "/v2/keys/a", "value=1")
    assert [name for name, _ in response.headers[3:]] == [
        "Content-Type",
        "X-Etcd-Cluster-Id",
        "X-Etcd-Index",
        "X-Raft-Index",
        "X-Raft-Term",
        "Date",
        "Content-Length",
    ]
    assert response["Content-Type"] == "application/json"
    assert response["X-Etcd-Cluster-Id"] == "d141b266ca1a82cc"
    assert response["X-Etcd-Index"] == "1"
    assert response["X-Raft-Index"] == "8"
    assert response["X-Raft-Term"] == "2"
    port.request("PUT", "/v2/keys/b", "value=1")
    assert port.request("GET", "/v2/keys/a")["X-Etcd-Index"] == "2"


def test_status_is_201_only_when_a_key_is_created(port):
    assert port.request("PUT", "/v2/keys/a", "value=1").status == 201
    assert port.request("PUT", "/v2/keys/a", "value=1").status == 200
    assert port.request("POST", "/v2/keys/q", "value=1").status == 201
    assert port.request("PUT", "/v2/keys/c?prevExist=false").status == 201
    assert port.request("PUT", "/v2/keys/c?prevExist=true").status == 200
    assert port.request("DELETE", "/v2/keys/c").status == 200


def test_novalueonsuccess_option_applies_only_to_writes_that_set_a_value(port):
    brief = "noValueOnSuccess=true"
    rows = [
        ("PUT", "a?value=1", "set"),
        ("PUT", "a?prevExist=true", "update"),
        ("PUT", "b?prevExist=false", "create"),
        ("POST", "q?", "create"),
        ("PUT", "a?prevIndex=2", "compareAndSwap"),
    ]
    for method, target, action in rows:
        response = port.request(method, f"/v2/keys/{target}&{brief}")
        assert response.body == f'{{"action":"{action}"}}\n'.encode(), target
    assert b'"node"' in port.request("GET", f"/v2/keys/a?{brief}").body
    assert b'"node"' in port.request("DELETE", f"/v2/keys/a?{brief}").body
    assert port.request("PUT", f"/v2/keys/a?prevExist=true&{brief}").status == 404


def test_head_request_is_served_like_a_get_without_a_body(port):
    port.request("PUT", "/v2/keys/a", "value=1")
    get = port.request("GET", "/v2/keys/a")
    head = port.request("HEAD", "/v2/keys/a?quorum=true")
    assert head["Content-Length"] == str(len(get.body))
    assert head["X-Etcd-Index"] == "1"
    assert port.request("HEAD", "/v2/keys/b").status == 404


def test_quorum_get_waits_for_a_read_index(port, read):
    port.request("PUT", "/v2/keys/a", "value=1")
    client = port.connect().send(
        "GET /v2/keys/a?quorum=true&wait=true HTTP/1.1\r\nHost: k\r\n\r\n"
        "GET /v2/keys/b?quorum=true HTTP/1.1\r\nHost: k\r\n\r\n"
    )
    assert client.output == b""
    assert len(port.member.reads) == 1
    port.settle()
    assert [a.status for a in read(client.output)] == [200, 404]


def send(port, line: str, headers: str = ""):
    return port.connect().send(f"{line} HTTP/1.1\r\nHost: k\r\n{headers}\r\n")


@pytest.mark.parametrize(
    "line",
    [
        "GET /v2/keys/a",
        "HEAD /v2/keys/a",
        "GET /v2/keys/a?recursive=true&wait=false",
        "HEAD /v2/keys/a?quorum=true",
    ],
)
def test_read_waits_for_a_read_index_by_default(port, line):
    client = send(port, line)
    assert client.output == b""
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 404 ")


@pytest.mark.parametrize(
    "line",
    [
        "GET /v2/keys/?quorum=false",
        "HEAD /v2/keys/?quorum=0",
        "GET /v2/keys/a?wait=true",
    ],
)
def test_local_read_and_watch_need_no_leader(port, line):
    port.member.lose_leader()
    assert send(port, line).output.startswith(b"HTTP/1.1 200 ")
    assert not port.member.reads


def test_default_read_without_a_quorum_names_the_local_read(port, read):
    client = send(port, "GET /v2/keys/a")
    port.member.time_out()
    (response,) = read(client.output)
    assert response.status == 500
    cause = json.loads(response.body)["cause"]
    assert cause.startswith("etcdserver: request timed out; quorum=false ")


def test_concurrent_reads_share_one_heartbeat_round(port):
    before = port.member.raft.heartbeat.round
    clients = [send(port, "GET /v2/keys/") for _ in range(64)]
    port.settle()
    assert all(client.output.startswith(b"HTTP/1.1 200 ") for client in clients)
    assert port.member.raft.heartbeat.round == before + 1


@pytest.mark.parametrize("query", ["", "?quorum=true"])
def test_sole_voter_serves_a_linearizable_read_at_once(make_port, query):
    port = make_port(members=(OWN,))
    port.request("PUT", "/v2/keys/a", "value=1")
    assert b'"value":"1"' in send(port, f"GET /v2/keys/a{query}").output


def test_stalled_sole_voter_rejects_a_linearizable_read(make_port):
    port = make_port(members=(OWN,))
    port.member.reject_requests(UnavailableReason.DISK_STALLED)
    client = send(port, "GET /v2/keys/")
    port.settle()
    assert b"stalled" in client.output


def test_sole_voter_that_does_not_lead_serves_no_read_at_once(make_port):
    """After a restart, it has yet to commit the writes that it has acknowledged."""
    port = make_port(members=(OWN,))
    port.request("PUT", "/v2/keys/a", "value=1")
    port.member.raft.role = RaftRole.FOLLOWER
    assert send(port, "GET /v2/keys/a").output == b""


def test_sole_voter_applies_its_committed_entries_before_a_read(make_port):
    port = make_port(members=(OWN,))
    raft = port.member.raft
    send(port, "PUT /v2/keys/a?value=1")
    port.member.send_proposals()
    raft.commit = raft.log.last
    client = send(port, "GET /v2/keys/a")
    assert client.output == b""
    port.settle()
    assert b'"value":"1"' in client.output


# code, status, message
ERRORS = [
    (100, 404, "Key not found"),
    (101, 412, "Compare failed"),
    (102, 403, "Not a file"),
    (104, 400, "Not a directory"),
    (105, 412, "Key already exists"),
    (107, 400, "Root is read only"),
    (108, 403, "Directory not empty"),
    (110, 401, "The request requires user authentication"),
    (201, 400, "PrevValue is Required in POST form"),
    (202, 400, "The given TTL in POST form is not a number"),
    (203, 400, "The given index in POST form is not a number"),
    (209, 400, "Invalid field"),
    (210, 400, "Invalid POST form"),
    (211, 400, "Value provided on refresh"),
    (212, 400, "A TTL must be provided on refresh"),
    (300, 500, "Raft Internal Error"),
    (301, 500, "During Leader Election"),
    (400, 400, "watcher is cleared due to etcd recovery"),
    (401, 400, "The event in requested index is outdated and cleared"),
]


@pytest.mark.parametrize(("code", "status", "message"), ERRORS)
def test_error_has_the_http_status_and_message_of_its_code(port, code, status, message):
    client = port.connect().send("PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.fail_write(RequestError(code, "/<c>", 9))
    (response,) = port.read(client.output)
    assert response.status == status
    assert response.body.decode() == (
        f'{{"errorCode":{code},"message":"{message}",'
        f'"cause":"/\\u003cc\\u003e","index":9}}\n'
    )
    assert response["X-Etcd-Index"] == "9"
    assert response["X-Etcd-Cluster-Id"] == "d141b266ca1a82cc"
    assert response["X-Raft-Index"] is None
    assert response["X-Raft-Term"] is None
    assert response["Access-Control-Allow-Origin"] == "*"


def test_error_from_the_state_machine_is_rendered_as_json(port):
    response = port.request("PUT", "/v2/keys/a?prevExist=true")
    assert response.status == 404
    assert json.loads(response.body) == {
        "errorCode": 100,
        "message": "Key not found",
        "cause": "/a",
        "index": 0,
    }


@pytest.mark.parametrize("reason", UnavailableReason)
@pytest.mark.parametrize("target", ["PUT /v2/keys/a", "GET /v2/keys/a?quorum=true"])
def test_request_with_unknown_outcome_returns_500(port, read, reason, target):
    """A request that may still take effect never gets a 4xx status."""
    client = port.connect().send(f"{target} HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.send_proposals()
    port.member.time_out(reason)
    (response,) = read(client.output)
    assert response.status == 500
    assert json.loads(response.body) == {
        "errorCode": 300,
        "message": "Raft Internal Error",
        "cause": f"etcdserver: {reason.value}",
        "index": 0,
    }
    assert response["X-Etcd-Index"] == "0"
    assert client.end == "open"


@pytest.mark.source_only("patches compiled code")
def test_status_of_a_timed_out_write_comes_from_the_error_table(port, monkeypatch):
    """A mutation test: the frontend reports a lost proposal as the client's mistake."""
    from kvd.frontend.v2 import key_responses

    mutant = {**key_responses.ERRORS, 300: (400, "Raft Internal Error")}
    monkeypatch.setattr(key_responses, "ERRORS", mutant)
    port.member.reject_requests(UnavailableReason.TIMED_OUT)
    assert port.request("PUT", "/v2/keys/a").status == 400


def test_invalid_client_input_never_causes_a_5xx_status(port):
    port.request("PUT", "/v2/keys/f", "value=1")
    port.request("PUT", "/v2/keys/d/x", "value=1")
    targets = ["", "/", "/f", "/f/x", "/d", "/no/way", "/d?recursive=true", "/%00"]
    queries = ["", "prevExist=x", "ttl=x", "prevValue=", "dir=true", "prevIndex=1"]
    queries += ["refresh=true", "refresh=true&ttl=1", "a=%zz", "a;b", "quorum=true"]
    for method in ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "TRACE", "x"):
        for target in targets:
            for query in queries:
                path = f"/v2/keys{target}{'&' if '?' in target else '?'}{query}"
                status = port.request(method, path).status
                assert status < 500, (method, path)
    for path in ("/", "/x", "/v2/members/x", "/v2/stats/x", "/v2", "/v2/keysX"):
        for method in ("GET", "HEAD", "PATCH"):
            assert port.request(method, path).status < 500, (method, path)


@pytest.mark.parametrize("method", ["PATCH", "get", "TRACE", "CONNECT", "PROPFIND"])
def test_unsupported_http_method_returns_405(port, method):
    response = port.request(method, "/v2/keys/a?ttl=x")
    assert response.status == 405
    assert response["Allow"] == "HEAD,GET,PUT,POST,DELETE"
    assert response["Content-Type"] == "text/plain; charset=utf-8"
    assert response["X-Content-Type-Options"] == "nosniff"
    assert response["X-Etcd-Cluster-Id"] is None
    assert response.body == b"Method Not Allowed\n"


@pytest.mark.slow
def test_nine_megabyte_value_is_accepted(port):
    value = "x" * (9 << 20)
    assert port.request("PUT", "/v2/keys/a", f"value={value}").status == 201
    response = port.request("GET", "/v2/keys/a")
    assert json.loads(response.body)["node"]["value"] == value


def test_invalid_state_machine_result_is_logged_and_returns_500(port, logged_failures):
    client = port.connect().send("PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.finish_write("nonsense")
    assert client.output.startswith(b"HTTP/1.1 500 ")
    assert len(logged_failures) == 1
    logged_failures.clear()


def test_unexpected_proposal_error_returns_500(port, logged_failures):
    client = port.connect().send("PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n\r\n")
    port.member.fail_write(KvdError("unexpected"))
    assert client.output.startswith(b"HTTP/1.1 500 ")
    logged_failures.clear()


def test_full_store_accepts_only_deletions_and_renewals(make_port):
    port = make_port(quota_backend_bytes=10_000)

    def send(method, target):
        client = port.connect().send(f"{method} {target} HTTP/1.1\r\nHost: k\r\n\r\n")
        port.member.iterate()
        return client.output

    send("PUT", "/v2/keys/lock?value=me&ttl=60")
    responses = [send("PUT", f"/v2/keys/dir/{n}?value={'v' * 900}") for n in range(12)]
    assert b" 201 " in responses[6]
    assert b"etcdserver: mvcc: database space exceeded" in responses[-1]
    assert b" 200 " in send("PUT", "/v2/keys/lock?refresh=true&ttl=60")
    assert b" 200 " in send("PUT", "/v2/keys/lock?value=me&prevValue=me&ttl=60")
    assert b" 200 " in send("DELETE", "/v2/keys/dir?recursive=true")
    assert b" 201 " in send("PUT", f"/v2/keys/other?value={'v' * 5000}")


@pytest.mark.parametrize(
    "target",
    ["/v2/keys/a?", "/v2/import/a?createdIndex=1&modifiedIndex=1&"],
    ids=["put", "import"],
)
def test_abandoned_write_keeps_its_reservation_until_it_ends(make_port, target):
    port = make_port(quota_backend_bytes=10_000)
    request = f"PUT {target}value={'v' * 5000} HTTP/1.1\r\nHost: k\r\n\r\n"
    first, second = port.connect().send(request), port.connect().send(request)
    port.member.send_proposals()
    first.lose()
    port.clock.advance(0.1)
    assert not port.member.proposals
    port.member.time_out()
    port.clock.advance(0.1)
    assert len(port.member.proposals) == 1
    port.member.iterate()
    assert second.output.startswith(b"HTTP/1.1 200 ")  # The first one created it.
    assert port.quota.free_bytes == 10_000 - port.v2.size


@pytest.mark.parametrize("is_admitted", [False, True])
def test_write_that_had_to_wait_for_space_is_withdrawn_when_its_client_leaves(
    make_port, is_admitted
):
    port = make_port(quota_backend_bytes=10_000)
    request = f"PUT /v2/keys/a?value={'v' * 5000} HTTP/1.1\r\nHost: k\r\n\r\n"
    port.connect().send(request)
    waiting = port.connect().send(request)
    port.member.time_out()
    if is_admitted:
        port.clock.advance(0.1)
    assert len(port.member.proposals) == is_admitted
    waiting.lose()
    port.clock.advance(0.1)
    assert not port.member.proposals


@pytest.mark.parametrize(
    ("method", "query"), [("POST", ""), ("PUT", "&prevExist=false")]
)
def test_refresh_that_creates_a_key_counts_against_the_quota(make_port, method, query):
    port = make_port(quota_backend_bytes=10_000)
    for number in range(30):
        target = f"/v2/keys/{'k' * 500}{number}?refresh=true&ttl=60{query}"
        client = port.connect().send(f"{method} {target} HTTP/1.1\r\nHost: k\r\n\r\n")
        port.member.iterate()
    assert 5000 < port.v2.size < 10_000
    assert b"database space exceeded" in client.output


@pytest.mark.parametrize("sets_ttl_later", [False, True])
def test_paths_in_the_ttl_index_count_against_the_quota(make_port, sets_ttl_later):
    """The index holds the whole path of each directory, though the tree shares it."""
    port = make_port(quota_backend_bytes=100_000)

    def put(number, query):
        target = f"/v2/keys/{'d' * 3000}/{number}/key?{query}"
        client = port.connect().send(f"PUT {target} HTTP/1.1\r\nHost: k\r\n\r\n")
        port.member.iterate()
        return b"database space exceeded" not in client.output

    if sets_ttl_later:
        assert all(put(number, "value=v") for number in range(30))
    query = "refresh=true&ttl=60" if sets_ttl_later else "ttl=60"
    assert 5 < sum(put(number, query) for number in range(30)) < 12
    assert port.v2.size < 100_000
    assert put(0, "refresh=true&ttl=60")
    for path, recursive in ((f"/{'d' * 3000}/0/key", False), (f"/{'d' * 3000}", True)):
        delete = Command(Op.DELETE, path, recursive=recursive)
        port.node.propose("v2", encode_command(delete))
        port.member.iterate()
    assert port.v2.size == 0


def test_write_that_is_too_large_for_the_node_returns_400(port):
    port.member.limit_request_size(1)
    response = port.request("PUT", "/v2/keys/a", "value=1")
    assert (response.status, b"request too large" in response.body) == (400, True)


@pytest.mark.source_only("patches compiled code")
def test_default_get_creates_no_deferred(port, monkeypatch):
    port.request("PUT", "/v2/keys/a", "value=1")
    monkeypatch.setattr(Deferred, "__init__", None)
    client = send(port, "GET /v2/keys/a")
    assert port.member.reads
    port.member.iterate()
    monkeypatch.undo()
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize(("query", "label"), [("", "GET"), ("?quorum=true", "QGET")])
@pytest.mark.parametrize("has_left", [False, True])
def test_unconfirmed_get_is_counted_and_leaks_nothing(port, query, label, has_left):
    def send_in_vain():
        client = send(port, f"GET /v2/keys/a{query}")
        if has_left:
            client.lose()
            assert not port.member.reads
        port.member.time_out()
        port.settle()
        assert client.output.startswith(b"HTTP/1.1 5") != has_left
        return client

    leaked = classes_in_cycles(send_in_vain)
    assert not {"PendingRead", "_KeysRequest", "Failure"} & leaked
    assert port.site.counts.received[label] == 1
    assert len(port.node.reads) == 0
