"""Tests for hints, most of which appear on a terminal but not in scripts."""

from __future__ import annotations

import io

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.errors import EndpointFailed, format_failure_hints
from kvd.cli.kvctl.streams import Streams
from kvd.cli.kvctl.transport import BlockingTransport, EndpointResponse
from tests.cli.kvctl.fake_transport import Terminal


def run_with_stderr(*words, err):
    streams = Streams(io.BytesIO(), io.StringIO(), err)
    status = program.run(words, {"KVCTL_API": "2"}, streams)
    return status, streams.err.getvalue()


@pytest.fixture
def nothing_is_served(monkeypatch):
    not_found = EndpointResponse("http://m1", 404, {}, b"404 page not found\n")
    monkeypatch.setattr(BlockingTransport, "send", lambda *_: not_found)


UNREACHABLE = ("--endpoints", "http://127.0.0.1:1,http://127.0.0.1:2", "get", "/a")


def test_hints_are_omitted_when_stderr_is_not_a_terminal():
    status, err = run_with_stderr(*UNREACHABLE, err=io.StringIO())
    assert status == 2
    assert "hint" not in err
    assert err.count("connection refused") == 4


def test_terminal_hint_lists_endpoints_and_their_errors():
    status, err = run_with_stderr(*UNREACHABLE, err=Terminal())
    plain, hint = err.split("hint: ")
    assert status == 2
    assert plain.startswith("Error:  client: etcd cluster is unavailable")
    for port in (1, 2):
        assert f"  http://127.0.0.1:{port}: connection refused\n" in hint
    assert hint.count("check that a member is running") == 1
    assert "KVCTL_ENDPOINTS" not in hint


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
@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
@pytest.mark.usefixtures("nothing_is_served")
def test_v2_command_always_suggests_api_3_if_v2_is_disabled(line, stream):
    status, err = run_with_stderr(*line.split(), err=stream())
    assert status != 0
    assert err.endswith("use kvctl --api 3\n")


@pytest.mark.parametrize(
    ("line", "advice"),
    [("history /a", "not a kvd member"), ("backup save b", "etcdctl snapshot save")],
)
@pytest.mark.usefixtures("nothing_is_served")
def test_kvd_only_command_explains_why_it_fails_against_etcd(
    line, advice, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    status, err = run_with_stderr("--api", "3", *line.split(), err=io.StringIO())
    assert status == 1
    assert advice in err


def test_failure_to_reach_the_default_endpoints_suggests_the_endpoints_flag():
    failures = [
        EndpointFailed("http://127.0.0.1:2379", "connection refused"),
        EndpointFailed("http://127.0.0.1:4001", "connection refused"),
    ]
    assert "--endpoints or KVCTL_ENDPOINTS" in format_failure_hints(failures)
    failures.append(EndpointFailed("http://m1:2379", "connection refused"))
    assert "KVCTL_ENDPOINTS" not in format_failure_hints(failures)


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("TLS: unable to get local issuer certificate", "--ca-file"),
        ("TLS: tlsv13 alert certificate required", "--cert-file"),
        ("TLS: tlsv1 alert internal error", "revoked"),
        ("TLS: wrong version number", "http:// instead"),
        ('not an HTTP response: "\\x15"', "https:// instead"),
        ("client: etcd member http://m1 has no leader", "kvctl check"),
        ("client: endpoint http://m1 exceeded header timeout", "--timeout"),
        ("name or service not known", "check its spelling"),
    ],
)
def test_known_connection_errors_have_hints(words, hint):
    assert hint in format_failure_hints([EndpointFailed("http://m1", words)])


def test_unknown_connection_error_is_shown_without_hint():
    assert format_failure_hints([EndpointFailed("http://m1", "client: odd")]) == (
        "kvctl tried these endpoints:\n  http://m1: odd"
    )


@pytest.mark.parametrize(
    ("line", "suggestion"),
    [("gte /a", "'get'"), ("member lst", "'list'"), ("help exprot", "'export'")],
)
def test_mistyped_command_gets_a_suggestion(line, suggestion):
    status, err = run_with_stderr(*line.split(), err=io.StringIO())
    assert status == 3
    assert suggestion in err.partition("Did you mean")[2]
