"""Tests the endpoint syntax and retry rules that all clients share."""

import json

import pytest

from kvd.errors import UnavailableReason
from kvd.frontend.v3.auth.v2_auth_guard import V2_ROOT_REQUIRED
from kvd.net.client_core import (
    ErrorKind,
    Verdict,
    backoff_seconds,
    classify_response,
    error_kinds,
    may_discover,
    parse_endpoint,
)
from kvd.store.mvcc import rpc_errors
from kvd.store.v2.auth import INSUFFICIENT
from tests.support.client_port import Port, parse_responses

LEARNER = rpc_errors.NOT_SUPPORTED_FOR_LEARNER.text


@pytest.mark.parametrize("text", ["a:1", "//a:1", "10.0.0.1:2379", "[::1]:1", "a"])
def test_missing_scheme_follows_the_tls_settings(text):
    assert parse_endpoint(text).scheme == "http"
    assert parse_endpoint(text, has_tls=True).scheme == "https"


@pytest.mark.parametrize(
    "text",
    ["u:secret@a", "ftp://:secret@a", "http://u:1/secret@a", "a?password=secret"],
)
def test_rejected_endpoint_is_not_echoed_with_its_password(text):
    with pytest.raises(ValueError, match="credentials") as caught:
        parse_endpoint(text)
    assert "secret" not in str(caught.value)


def test_bare_port_is_not_taken_for_a_host():
    with pytest.raises(ValueError, match="host:port"):
        parse_endpoint("2379")


def test_unix_endpoint_names_a_file():
    assert parse_endpoint("unix://a:0").socket_path == "a:0"
    assert parse_endpoint("unixs:///run/v3").socket_path == "/run/v3"
    assert parse_endpoint("unixs:///run/v3").server_name == "localhost"


@pytest.mark.parametrize(
    ("status", "document", "verdict"),
    [
        (200, {"code": 9, "message": LEARNER}, Verdict.FINAL),
        (412, {"code": 9, "message": LEARNER}, Verdict.NOT_APPLIED),
        (503, {"error": {"grpc_code": 14, "message": LEARNER}}, Verdict.NOT_APPLIED),
        (412, {"errorCode": 101, "cause": LEARNER}, Verdict.FINAL),
        (429, {"code": 8, "message": "too many requests"}, Verdict.OVERLOADED),
        (429, {"code": 8, "message": rpc_errors.NO_SPACE.text}, Verdict.FINAL),
        (503, {"code": 14, "message": "request timed out"}, Verdict.UNKNOWN),
        (503, {"code": 14, "message": rpc_errors.NO_LEADER.text}, Verdict.NO_LEADER),
        (500, {"message": rpc_errors.ELECTION_NO_LEADER.text}, Verdict.UNKNOWN),
        (412, {"errorCode": 101, "cause": rpc_errors.NO_LEADER.text}, Verdict.FINAL),
        (502, "<html>", Verdict.UNKNOWN),
        (408, {"code": 1, "message": "the connection is closing"}, Verdict.UNKNOWN),
        (499, {"code": 1, "message": "context canceled"}, Verdict.UNKNOWN),
        (408, {"error": {"grpc_code": 1, "message": "canceled"}}, Verdict.UNKNOWN),
    ],
)
def test_verdict_on_a_response(status, document, verdict):
    assert classify_response(status, json.dumps(document).encode()) is verdict


def test_write_is_repeated_only_if_it_had_no_effect():
    safe = {verdict for verdict in Verdict if verdict.allows_retry(idempotent=False)}
    assert safe == {Verdict.OVERLOADED, Verdict.NOT_APPLIED, Verdict.NO_LEADER}


def test_every_error_kind_matches_an_error_of_the_server():
    known = vars(rpc_errors).values()
    errors = [error for error in known if isinstance(error, rpc_errors.Rejection)]
    texts = [error.text for error in (*errors, V2_ROOT_REQUIRED)] + [INSUFFICIENT]
    # The first is only etcd's, and the second is completed with a name.
    others = {ErrorKind.CERTIFICATE_AT_GATEWAY, ErrorKind.V2_ROLE_MISSING}
    assert {kind for text in texts for kind in error_kinds(text)} == {
        *ErrorKind
    } - others


def test_overload_backoff_is_capped_unless_the_server_requests_more():
    assert [backoff_seconds(count) for count in (0, 1, 9999)] == [0.05, 0.1, 2]
    assert backoff_seconds(0, "7") == 7


@pytest.mark.parametrize("reason", ["DISK_STALLED", "FULL_DISK_STALLED"])
def test_write_that_a_stalled_member_rejected_may_be_sent_to_another(reason):
    body = json.dumps({"message": UnavailableReason[reason].value}).encode()
    assert classify_response(503, body) is Verdict.NOT_APPLIED
    assert classify_response(412, body) is Verdict.FINAL  # It only quotes a value.


@pytest.mark.parametrize(
    "url",
    [
        *("127.0.0.1", "127.8.9.10", "127.1", "0.0.0.0:1", "unix:///run/kvd"),
        *("localhost", "LocalHost.", "kvd.localhost"),
        *("[::1]", "[0:0:0:0:0:0:0:1]", "[::]", "[::ffff:127.0.0.1]"),
    ],
)
def test_loopback_url_is_discovered_only_through_a_loopback_endpoint(url):
    loopback, remote, local = map(parse_endpoint, (url, "10.0.0.1", "127.0.0.1:1"))
    assert not may_discover(loopback, [remote])
    assert may_discover(loopback, [remote, local])
    assert may_discover(local, [loopback])
    assert may_discover(remote, [loopback])


@pytest.mark.parametrize(
    "host", ["127.example", "127.0.0.1.example", "localhost.example", "[fe80::1%25lo]"]
)
def test_host_that_only_resembles_loopback_is_discovered(host):
    assert may_discover(parse_endpoint(host), [parse_endpoint("10.0.0.1")])


def test_write_that_a_full_member_rejects_may_go_to_another():
    port = Port(connections_max=1)
    port.connect()
    output, _ = port.fetch(b"PUT /v2/keys/a HTTP/1.1\r\nHost: kvd\r\n\r\n")
    (response,) = parse_responses(output, ["PUT"])
    assert classify_response(response.status, response.body) is Verdict.NOT_APPLIED


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (500, b"too many connections"),
        (502, b"too many connections"),
        (503, b"too many connections\n"),
        (503, b"upstream has too many connections"),
    ],
)
def test_response_that_only_resembles_a_full_member_has_an_unknown_outcome(
    status, body
):
    assert classify_response(status, body) is Verdict.UNKNOWN
