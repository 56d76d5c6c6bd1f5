"""The proxy's request counters, which match etcd's metrics."""

from __future__ import annotations

from kvd.net.http_client import RequestNotSentError, ResponseLostError
from kvd.server.proxy.forwarder import DropReason


def test_request_that_gets_a_response_from_a_member_is_counted_as_handled(harness):
    for status in (200, 404, 404):
        harness.send("GET /v2/keys/a")
        harness.clock.advance(0.3)
        harness.upstream.last.respond(status, b"", length=0)
    assert harness.counts.requests == {"GET": 3}
    assert harness.counts.handled == {("GET", 200): 1, ("GET", 404): 2}
    assert harness.counts.dropped == {}
    taken = harness.counts.latency_seconds["GET"]
    assert sum(taken.counts) == 3
    assert 0.89 < taken.total < 0.91


def test_watch_is_excluded_from_the_latency_histogram(harness):
    harness.send("GET /v2/keys/a?wait=true")
    harness.upstream.last.respond()
    assert harness.counts.handled == {("GET", 200): 1}
    assert harness.counts.latency_seconds == {}


def test_failed_forwarding_attempts_are_counted_in_the_dropped_requests_metric(harness):
    harness.send("PUT /v2/keys/a")
    harness.upstream.last.fail(RequestNotSentError("refused"))
    harness.upstream.last.fail(ResponseLostError("reset"))
    assert harness.counts.dropped == {
        ("PUT", DropReason.NOT_SENT): 2,
        ("PUT", DropReason.NO_RESPONSE): 1,
    }
    harness.send("GET /v2/keys/a")
    harness.upstream.last.fail(ResponseLostError("reset"))
    assert harness.counts.dropped[("GET", DropReason.NOT_SENT)] == 1
    assert harness.counts.dropped[("GET", DropReason.NO_RESPONSE)] == 1
    harness.fetch("DELETE /v2/keys/a")
    assert harness.counts.dropped[("DELETE", DropReason.NO_ENDPOINT)] == 1
    assert harness.counts.requests == {"PUT": 1, "GET": 1, "DELETE": 1}
    assert harness.counts.handled == {}


def test_request_with_a_rejected_body_is_counted_in_the_dropped_requests_metric(
    make_harness,
):
    harness = make_harness(
        "http://m:1", max_v2_request_bytes=1024, outbox_bytes_max=1024
    )
    harness.fetch("PUT /a", b"a" * 1025)
    harness.send("PUT /a", b"a" * 1000)
    harness.fetch("POST /a", b"a" * 1000)
    assert harness.counts.dropped == {
        ("PUT", DropReason.NO_BODY): 1,
        ("POST", DropReason.NO_BODY): 1,
    }


def test_unknown_http_methods_share_one_metric_label(harness):
    for number in range(50):
        harness.send(f"M{number} /v2/keys/a")
        harness.upstream.last.respond(405, b"", length=0)
    harness.send("M /v2/keys/a")
    harness.upstream.last.fail(ResponseLostError("reset"))
    assert harness.counts.requests == {"other": 51}
    assert harness.counts.handled == {("other", 405): 50}
    assert list(harness.counts.latency_seconds) == ["other"]
    assert set(harness.counts.dropped) == {
        ("other", DropReason.NOT_SENT),
        ("other", DropReason.NO_RESPONSE),
    }
