"""Tests the request that each v2 key method sends, and the result that it parses."""

from urllib.parse import parse_qsl

import pytest
from treq.client import HTTPClient
from treq.testing import RequestTraversalAgent
from twisted.internet.task import Clock
from twisted.web.resource import Resource

from kvd.client import CompareFailed, KeysError, RequestRejected
from kvd.client.v2 import (
    Client,
    DirectoryNotEmpty,
    EventIndexCleared,
    InvalidField,
    InvalidForm,
    KeyExists,
    KeyNotFound,
    Node,
    NotADirectory,
    NotAFile,
    RootReadOnly,
    TtlRequired,
    Unauthorized,
    WatcherCleared,
)
from tests.unit.client.cluster import A, error_body, event, result

CASES = [
    (lambda c: c.get("/k"), "GET", "/v2/keys/k?quorum=true", ""),
    (lambda c: c.get("/k", quorum=False), "GET", "/v2/keys/k?quorum=false", ""),
    (
        lambda c: c.get("d", recursive=True, in_order=True, quorum=True),
        "GET",
        "/v2/keys/d?recursive=true&sorted=true&quorum=true",
        "",
    ),
    (lambda c: c.ls(), "GET", "/v2/keys/?sorted=true&quorum=true", ""),
    (lambda c: c.set("/k", "a b&c"), "PUT", "/v2/keys/k", "value=a+b%26c"),
    (lambda c: c.set("/k", b"\xff", ttl=5), "PUT", "/v2/keys/k", "value=%FF&ttl=5"),
    (lambda c: c.set("/k", "", ttl=1), "PUT", "/v2/keys/k", "value=&ttl=1"),
    (lambda c: c.create("/k", "v"), "PUT", "/v2/keys/k", "value=v&prevExist=false"),
    (lambda c: c.update("/k", "v"), "PUT", "/v2/keys/k", "value=v&prevExist=true"),
    (
        lambda c: c.refresh("/k", 9, prev_value="me"),
        "PUT",
        "/v2/keys/k",
        "ttl=9&refresh=true&prevExist=true&prevValue=me",
    ),
    (lambda c: c.delete("/k"), "DELETE", "/v2/keys/k", ""),
    (
        lambda c: c.delete("/k", recursive=True),
        "DELETE",
        "/v2/keys/k?recursive=true",
        "",
    ),
    (lambda c: c.rmdir("/k"), "DELETE", "/v2/keys/k?dir=true", ""),
    (
        lambda c: c.compare_and_swap("/k", "n", prev_value="o", prev_index=7, ttl=1),
        "PUT",
        "/v2/keys/k",
        "value=n&ttl=1&prevValue=o&prevIndex=7",
    ),
    (
        lambda c: c.compare_and_delete("/k", prev_value=b"\x00 "),
        "DELETE",
        "/v2/keys/k?prevValue=%00+",
        "",
    ),
    (lambda c: c.create_in_order("/q", "v"), "POST", "/v2/keys/q", "value=v"),
    (lambda c: c.mkdir("/d"), "PUT", "/v2/keys/d", "dir=true&prevExist=false"),
    (lambda c: c.set_dir("/d", ttl=3), "PUT", "/v2/keys/d", "dir=true&ttl=3"),
    (lambda c: c.update_dir("/d"), "PUT", "/v2/keys/d", "dir=true&prevExist=true"),
]


@pytest.mark.parametrize(("call", "method", "target", "body"), CASES)
def test_each_key_method_sends_the_expected_request(
    cluster, call, method, target, body
):
    call(cluster.client())
    request = cluster.last
    assert (request.method, request.target) == (method, target)
    assert request.body.decode() == body
    form = request.headers.get("Content-Type")
    assert form == ("application/x-www-form-urlencoded" if body else None)


@pytest.mark.parametrize(
    ("key", "path"),
    [
        ("/", "/"),
        ("", "/"),
        ("a//b", "/a/b"),
        ("/a//", "/a/"),
        ("/_hidden/.x/...", "/_hidden/.x/..."),
        ("/a b?#%2F;+&", "/a%20b%3F%23%252F%3B%2B%26"),
        ("/ключ", "/%D0%BA%D0%BB%D1%8E%D1%87"),
        (b"/\xff\x00\n", "/%FF%00%0A"),
        ("/e\u0301", "/e%CC%81"),
    ],
)
def test_keys_are_percent_encoded_in_the_url(cluster, key, path):
    cluster.client().get(key)
    assert cluster.last.target == f"/v2/keys{path}?quorum=true"


def test_key_with_dot_path_components_is_rejected(cluster):
    for key in ("/a/../b", "/.", b"/a/./b"):
        with pytest.raises(ValueError, match="path component"):
            cluster.client().get(key)


def test_conditional_write_requires_a_condition(cluster):
    client = cluster.client()
    for compared in ({}, {"prev_index": 0}, {"prev_value": ""}):
        with pytest.raises(ValueError, match=next(iter(compared), "prev_value")):
            client.compare_and_swap("/k", "v", **compared)
        with pytest.raises(ValueError, match=next(iter(compared), "prev_value")):
            client.compare_and_delete("/k", **compared)
    assert not cluster.requests


def test_response_is_parsed_into_typed_values(cluster):
    written = cluster.client().set("/k", "v", ttl=5)
    document = event(ttl=5, expiration="2030-01-01T00:00:00Z")
    document["prevNode"] = {"key": "/k", "value": "", "modifiedIndex": 3}
    cluster.last.reply_with(
        201,
        document,
        Etcd_Index=5,
        Raft_Index=17,
        Raft_Term=2,
        Etcd_Cluster_Id="cdf8",
    )
    response = result(written)
    assert response.created
    assert response.action == "set"
    assert response.node == Node(
        "/k",
        "v",
        expiration="2030-01-01T00:00:00Z",
        ttl=5,
        modified_index=5,
        created_index=5,
    )
    assert response.previous == Node("/k", "", modified_index=3)
    assert (response.etcd_index, response.raft_index, response.raft_term) == (5, 17, 2)
    assert (response.cluster_id, response.endpoint) == ("cdf8", A)
    assert response.event.index == 5
    assert not response.event.removed


def test_ls_lists_each_directory_before_its_contents(cluster):
    listed = cluster.client().ls("/", recursive=True)
    inner = {"key": "/d/f", "value": "1"}
    nodes = [{"key": "/d", "dir": True, "nodes": [inner]}, {"key": "/e", "value": "2"}]
    cluster.last.reply_with(
        200, {"action": "get", "node": {"dir": True, "nodes": nodes}}
    )
    found = result(listed)
    assert [(item.key, item.name, item.dir) for item in found] == [
        ("/d", "d", True),
        ("/d/f", "f", False),
        ("/e", "e", False),
    ]
    listed = cluster.client().ls("/f")
    cluster.last.reply_with(200, event("get", "/f"))
    assert [item.key for item in result(listed)] == ["/f"]


@pytest.mark.parametrize(
    ("code", "status", "kind"),
    [
        (100, 404, KeyNotFound),
        (101, 412, CompareFailed),
        (102, 403, NotAFile),
        (104, 400, NotADirectory),
        (105, 412, KeyExists),
        (107, 400, RootReadOnly),
        (108, 403, DirectoryNotEmpty),
        (110, 401, Unauthorized),
        (209, 400, InvalidField),
        (210, 400, InvalidForm),
        (212, 400, TtlRequired),
        (400, 400, WatcherCleared),
        (401, 400, EventIndexCleared),
        (203, 400, KeysError),
    ],
)
def test_each_error_code_maps_to_its_exception_class(cluster, code, status, kind):
    written = cluster.client().set("/k", "v")
    cluster.last.reply_with(status, error_body(code, "Words", "/c", 7))
    with pytest.raises(kind) as caught:
        result(written)
    error = caught.value
    assert type(error) is kind
    assert (error.code, error.message, error.cause, error.index) == (
        code,
        "Words",
        "/c",
        7,
    )
    assert str(error) == f"{code}: Words (/c) [7]"


def test_non_etcd_error_response_raises_request_rejected(cluster):
    for status, body in ((421, b"not this host"), (301, b""), (404, b"[]")):
        read = cluster.client(A).get("/k")
        cluster.last.reply_with(status, body)
        with pytest.raises(RequestRejected) as caught:
            result(read)
        assert (caught.value.status, caught.value.message.encode()) == (status, body)


class _Echo(Resource):
    isLeaf = True

    def render(self, request):
        request.setHeader(b"X-Etcd-Index", b"3")
        form = dict(parse_qsl(request.content.read().decode()))
        seen = f"{request.method.decode()} {request.uri.decode()} {form}"
        user = request.getHeader(b"authorization").decode()
        return b'{"action": "set", "node": {"key": "%s", "value": "%s"}}' % (
            seen.encode(),
            user.encode(),
        )


def test_request_passes_through_real_treq_unchanged():
    agent = RequestTraversalAgent(_Echo())
    client = Client(
        Clock(), ["http://kvd"], auth=("ann", "pä:ss"), http=HTTPClient(agent)
    )
    written = client.get("/a%2F\u00e9?#;", quorum=True)
    agent.flush()
    response = result(written)
    assert response.node.key == "GET /v2/keys/a%252F%C3%A9%3F%23%3B?quorum=true {}"
    assert response.node.value == "Basic YW5uOnDDpDpzcw=="
    assert response.etcd_index == 3
