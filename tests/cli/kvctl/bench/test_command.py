"""Tests for the report and the cleanup of ``kvctl bench``."""

from __future__ import annotations

import json

import pytest

from kvd.cli.kvctl.bench.command import remove_keys
from kvd.cli.kvctl.bench.keyspaces import V2Keyspace
from kvd.cli.kvctl.bench.load import LoadResult
from kvd.cli.kvctl.bench.report import build_report, format_report
from kvd.cli.kvctl.errors import EndpointFailed
from tests.cli.kvctl.fake_transport import make_context

SETTING = {"kind": "put", "clients": 2, "keys": 3, "sizeBytes": 4, "endpoints": 1}


def make_result(*seconds, taken=0.5, **errors):
    made = LoadResult(elapsed_seconds=taken)
    for latency in seconds:
        made.record_response(200, latency)
    for why, count in errors.items():
        made.errors[why] = count
    return made


def test_text_report_shows_throughput_latency_and_errors():
    lines = format_report(
        build_report(SETTING, make_result(0.001, 0.003, refused=2, late=5))
    )
    assert lines[:3] == [
        "put: 2 clients, 3 keys, 4-byte values, 1 endpoints",
        "completed   2 requests in 0.50 s",
        "throughput  4.0 requests/s",
    ]
    assert lines[3].startswith("latency     average 2.00 ms, 50% 1.0")
    assert lines[3].endswith("max 3.00 ms")
    assert lines[4:] == ["errors      7", "  5 x late", "  2 x refused"]


def test_report_without_responses_omits_latency():
    assert format_report(build_report(SETTING, make_result(taken=0.0)))[1:] == [
        "completed   0 requests in 0.00 s",
        "throughput  0.0 requests/s",
        "errors      0",
    ]


def test_json_report_gives_latencies_in_seconds():
    document = json.loads(json.dumps(build_report(SETTING, make_result(0.25))))
    assert (document["answered"], document["rate"], document["errors"]) == (1, 2.0, {})
    assert document["latencySeconds"]["longest"] == 0.25
    assert (document["completed"], document["latencySeconds"]["max"]) == (1, 0.25)
    assert document["kind"] == "put"


NOT_FOUND = (404, {"errorCode": 100, "message": "Key not found", "index": 7})
DONE = {"action": "delete", "node": {"key": "/b", "dir": True}}


def run_cleanup(*responses):
    context = make_context("bench", *responses)
    pauses = []
    remove_keys(context, V2Keyspace(context.cluster, "/b"), pauses.append)
    assert context.transport.responses == []
    return context, pauses


def test_cleanup_deletes_benchmark_keys_and_verifies_they_are_gone():
    context, pauses = run_cleanup(DONE, NOT_FOUND)
    assert [(method, target) for method, target, _ in context.transport.sent] == [
        ("DELETE", "/v2/keys/b?recursive=true&dir=true"),
        ("GET", "/v2/keys/b?quorum=true"),
    ]
    assert len(pauses) == 1
    assert context.streams.err.getvalue() == ""


def test_cleanup_retries_when_late_writes_recreate_keys():
    context, _ = run_cleanup(DONE, DONE, DONE, NOT_FOUND)
    assert [method for method, _, _ in context.transport.sent] == [
        "DELETE",
        "GET",
        "DELETE",
        "GET",
    ]
    assert context.streams.err.getvalue() == ""


@pytest.mark.parametrize(
    ("responses", "why"),
    [
        ([(401, b"no\n")], "no"),
        (
            [EndpointFailed("http://m1:2379", "connection refused")],
            "connection refused",
        ),
        ([DONE] * 20, "keep recreating it"),
    ],
)
def test_failed_cleanup_prints_manual_delete_command(responses, why):
    context, _ = run_cleanup(*responses)
    first, second = context.streams.err.getvalue().splitlines()[-2:]
    assert why in context.streams.err.getvalue()
    assert first.startswith("kvctl: /b could not be removed: ") or "error #0" in first
    assert second == "kvctl: remove it with: kvctl rm --recursive /b"
