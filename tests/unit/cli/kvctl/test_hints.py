"""Tests for kvctl's error messages and the hints that follow them."""

import io
from errno import ECONNREFUSED

import pytest
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from kvd.cli.kvctl import program
from kvd.cli.kvctl.connection.library import library_error
from kvd.cli.kvctl.connection.transport import BlockingTransport, EndpointResponse
from kvd.cli.kvctl.errors import (
    DEFAULT_ENDPOINTS,
    AllEndpointsFailed,
    DeadlineExceeded,
    EndpointFailed,
    ErrorResponse,
    Fault,
    KeysApiError,
    command_error,
)
from kvd.cli.kvctl.streams import Streams
from kvd.client import v3
from kvd.net.client_protocol import ErrorKind
from tests.support.stack import TOO_DEEP, call_on_fixed_stack
from tests.unit.cli.kvctl.fake_transport import Terminal


def run_with_stderr(*words, err):
    streams = Streams(io.BytesIO(), io.StringIO(), err)
    status = program.run(words, {"KVCTL_API": "2"}, streams)
    return status, streams.err.getvalue()


@pytest.fixture
def nothing_is_served(monkeypatch):
    not_found = EndpointResponse("http://m1", 404, {}, b"404 page not found\n")
    monkeypatch.setattr(BlockingTransport, "send", lambda *_: not_found)


UNREACHABLE = ("--endpoints", "http://127.0.0.1:1,http://127.0.0.1:2", "get", "/a")


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_error_lists_each_endpoint_and_each_hint_once(stream):
    status, err = run_with_stderr(*UNREACHABLE, err=stream())
    assert status == 2
    assert err == (
        "Error: every endpoint failed\n"
        "  http://127.0.0.1:1: connection refused\n"
        "  http://127.0.0.1:2: connection refused\n"
        "hint: check that a member is running, and serves clients there\n"
    )


@pytest.mark.parametrize(
    "line",
    [
        *(f"{verb} /a" for verb in ("get", "ls", "rm", "watch", "mkdir", "rmdir")),
        *(f"{verb} /a" for verb in ("setdir", "updatedir")),
        *(f"{verb} /a 1" for verb in ("set", "mk", "update")),
        "exec-watch /a -- true",
        "export -",
        "user list",
        "role add r",
        "auth enable",
    ],
)
@pytest.mark.usefixtures("nothing_is_served")
def test_v2_command_always_suggests_api_3_if_v2_is_disabled(line):
    status, err = run_with_stderr(*line.split(), err=io.StringIO())
    assert status != 0
    assert "hint: use kvctl --api 3" in err


@pytest.mark.parametrize(
    ("line", "advice"),
    [("backup save b", "etcdctl snapshot save")],
)
@pytest.mark.usefixtures("nothing_is_served")
def test_kvd_only_command_explains_why_it_fails_against_etcd(
    line, advice, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    status, err = run_with_stderr("--api", "3", *line.split(), err=io.StringIO())
    assert status == 1
    assert advice in err


def hint_for_unreachable(*urls):
    failures = [EndpointFailed(url, "odd", connection=True) for url in urls]
    return command_error(AllEndpointsFailed(failures)).hint


def test_failure_to_reach_the_default_endpoints_suggests_the_endpoints_flag():
    assert "--endpoints or KVCTL_ENDPOINTS" in hint_for_unreachable(*DEFAULT_ENDPOINTS)
    assert hint_for_unreachable(*DEFAULT_ENDPOINTS, "http://m1:2379") == ""


def test_only_the_endpoints_that_were_reached_select_hints():
    member, closed = DEFAULT_ENDPOINTS
    failures = [
        EndpointFailed(closed, "x", Fault.REFUSED, connection=True),
        DeadlineExceeded(member, "y", ErrorKind.NO_LEADER),
    ]
    (hint,) = command_error(AllEndpointsFailed(failures)).hint.splitlines()
    assert "majority" in hint


def test_connection_error_of_the_client_library_is_worded_like_the_others():
    reactor, failures = MemoryReactorClock(), []
    v3.Client(reactor, "http://10.0.0.1:1").get("/key").addErrback(failures.append)
    for _ in range(1000):
        while reactor.tcpClients:
            _, _, factory, *_ = reactor.tcpClients.pop()
            factory.clientConnectionFailed(None, Failure(Refused(ECONNREFUSED, "?")))
        reactor.advance(0.1)
    error = library_error(failures[0].value, 1)
    assert error.text == "http://10.0.0.1:1: connection refused"


def test_failure_to_reach_a_url_without_a_port_names_the_port():
    assert "port 443; members use 2379" in hint_for_unreachable("https://m1")


@pytest.mark.parametrize(
    ("message", "text", "hint"),
    [
        ("etcdserver: user name is empty", "authentication is required", "--user"),
        ("context deadline exceeded", "request timed out", "kvctl check"),
        (
            "etcdserver: mvcc: database space exceeded",
            "database space exceeded",
            "full",
        ),
    ],
)
def test_server_errors_are_reworded_and_have_hints(message, text, hint):
    error = command_error(ErrorResponse(message, 400))
    assert (error.text, hint in error.hint) == (text, True)


def test_wording_of_an_error_selects_no_hint():
    failure = EndpointFailed("http://no-leader:1", "no leader: connection refused")
    assert command_error(AllEndpointsFailed([failure])).hint == ""


@pytest.mark.parametrize(
    ("status", "body", "expected"),
    [
        (401, b"log in", "HTTP status 401 Unauthorized: 'log in'"),
        (200, b"[" * TOO_DEEP, "nested too deeply"),
    ],
    ids=["a site's denial", "deep nesting"],
)
def test_response_that_is_not_from_the_api_is_explained(
    monkeypatch, status, body, expected
):
    response = EndpointResponse("http://m1", status, {}, body)
    monkeypatch.setattr(BlockingTransport, "send", lambda *_: response)
    _, err = call_on_fixed_stack(
        lambda: run_with_stderr("--api", "3", "get", "a", err=io.StringIO())
    )
    assert expected in err


def test_key_in_an_error_message_does_not_select_a_hint():
    assert command_error(KeysApiError(100, "Key not found", "/no leader")).hint == ""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lease grant soon", "such as 90, 90s or 1m30s"),
        ("lease revoke zz", "not a lease ID in hexadecimal"),
        ("put a 1 --lease 7fffffffffffffff0", "not a lease ID in hexadecimal"),
        ("compaction latest", "not a 64-bit integer"),
    ],
)
def test_invalid_number_is_reported_with_the_expected_form(line, expected):
    status, err = run_with_stderr("--api", "3", *line.split(), err=io.StringIO())
    assert (status, expected in err) == (128, True)


@pytest.mark.parametrize(
    ("line", "suggestion"),
    [("gte /a", "'get'"), ("member lst", "'list'"), ("help exprot", "'export'")],
)
def test_mistyped_command_gets_a_suggestion(line, suggestion):
    status, err = run_with_stderr(*line.split(), err=io.StringIO())
    assert status == 3
    assert suggestion in err.partition("Did you mean")[2]
