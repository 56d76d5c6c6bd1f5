"""``/new``, which creates tokens when a member acts as a discovery service."""

import json

import pytest

from kvd.bootstrap.discovery.registry import SIZE_MAX as ACCEPTED_MAX
from kvd.errors import UnavailableReason
from kvd.frontend.v2.discovery_tokens import SIZE_MAX
from tests.support.client_port import Port
from tests.unit.frontend.v2.accounts import enable_auth, request_as

FORM = "application/x-www-form-urlencoded"
REGISTRY = "/v2/keys/_etcd/registry/"
FIRST = f"{REGISTRY}{1:032x}"


def size_of(port, path):
    response = port.request("GET", f"{path}/_config/size")
    return (
        json.loads(response.body)["node"]["value"] if response.status == 200 else None
    )


def raw_request(port, method, target, form=None):
    head = f"{method} {target} HTTP/1.1\r\nHost: k\r\n"
    if form is not None:
        head += f"Content-Type: {FORM}\r\nContent-Length: {len(form)}\r\n"
    return head.encode() + b"\r\n" + (form or "").encode()


@pytest.mark.parametrize("method", ["GET", "PUT", "POST"])
def test_new_token_stores_the_cluster_size_under_a_random_name(port, method):
    response = port.request(method, "/new?size=5")
    assert (response.status, response["Content-Type"]) == (
        200,
        "text/plain; charset=utf-8",
    )
    assert response.body.decode() == f"http://localhost:2379{FIRST}"
    assert size_of(port, FIRST) == "5"
    assert port.request(method, "/new").body.decode().endswith(f"{2:032x}")
    assert size_of(port, f"{REGISTRY}{2:032x}") == "3"


@pytest.mark.parametrize("method", ["PUT", "POST"])
def test_cluster_size_may_be_given_in_a_form_body(port, method, read):
    output, _ = port.fetch(raw_request(port, method, "/new", "size=4"))
    assert read(output)[0].status == 200
    assert size_of(port, FIRST) == "4"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("0", "0"),
        ("101", "101"),
        ("-1", "-1"),
        ("three", "three"),
        ("1_0", "1_0"),
        ("%C2%B2", "\\xb2"),
        ("1%00", "1\\x00"),
        ("9" * 5000, "9" * 40),
    ],
)
def test_invalid_cluster_size_is_rejected(port, text, shown):
    response = port.request("GET", f"/new?size={text}")
    assert response.status == 400
    assert response.body.decode() == (
        f'size: expected a whole number from 1 to 100, got "{shown}"\n'
    )
    assert (
        port.request("GET", REGISTRY.rstrip("/")).status == 404
    )  # nothing was written


def test_largest_cluster_size_for_a_token_matches_what_discovery_accepts():
    assert SIZE_MAX == ACCEPTED_MAX


def test_malformed_form_is_rejected_with_the_reason(port, read):
    assert port.request("GET", "/new?size=%zz").body == b'invalid URL escape "%zz"\n'
    output, _ = port.fetch(raw_request(port, "PUT", "/new", "size=" + "1" * 2000))
    (response,) = read(output)
    assert (response.status, response.body) == (400, b"http: POST too large\n")


@pytest.mark.parametrize("method", ["HEAD", "DELETE", "PATCH"])
def test_other_http_methods_return_405(port, method):
    response = port.request(method, "/new")
    assert (response.status, response["Allow"]) == (405, "GET,PUT,POST")


def test_creating_a_token_fails_without_a_quorum(port):
    port.member.reject_requests(UnavailableReason.TIMED_OUT)
    response = port.request("GET", "/new")
    assert response.status == 500
    assert json.loads(response.body)["errorCode"] == 300


def test_paths_that_only_resemble_the_new_token_endpoint_return_404(port):
    for path in ("/new/", "/news", "/new/1"):
        assert port.request("GET", path).status == 404


def test_creating_a_token_requires_write_permission_for_its_keys(port):
    enable_auth(port)
    rejected = request_as(port, "GET", "/new", "ann")
    assert (rejected.status, json.loads(rejected.body)["errorCode"]) == (401, 110)
    assert request_as(port, "GET", "/new").status == 401  # the guest may read /open
    made = request_as(port, "GET", "/new", "root")
    assert made.status == 200
    assert b"/v2/keys/_etcd/registry/" in made.body


def test_token_url_is_not_loopback_if_the_member_has_another_url():
    port = Port(advertise_client_urls=("http://127.0.0.1:1", "http://192.0.2.1:1"))
    assert port.request("PUT", "/new").body.decode() == f"http://192.0.2.1:1{FIRST}"
