"""The proxy's request counters, which match etcd's metrics."""

from __future__ import annotations

from kvd.net.http_client import RequestNotSentError, ResponseLostError
from kvd.server.proxy.forwarder import DropReason


def test_member_response_is_counted_as_handled(house):
    for status in (200, 404, 404):
        house.send("GET /v2/keys/a")
        house.clock.advance(0.3)
        house.upstream.last.answer(status, b"", length=0)
    assert house.counts.requests == {"GET": 3}
    assert house.counts.handled == {("GET", 200): 1, ("GET", 404): 2}
    assert house.counts.dropped == {}
    taken = house.counts.latency_seconds["GET"]
    assert sum(taken.counts) == 3
    assert 0.89 < taken.total < 0.91


def test_watch_is_excluded_from_the_latency_histogram(house):
    house.send("GET /v2/keys/a?wait=true")
    house.upstream.last.answer()
    assert house.counts.handled == {("GET", 200): 1}
    assert house.counts.latency_seconds == {}


def test_failed_attempts_and_failed_requests_are_counted_as_dropped(house):
    house.send("PUT /v2/keys/a")
    house.upstream.last.fail(RequestNotSentError("refused"))
    house.upstream.last.fail(ResponseLostError("reset"))
    assert house.counts.dropped == {
        ("PUT", DropReason.NOT_SENT): 2,
        ("PUT", DropReason.NO_RESPONSE): 1,
    }
    house.send("GET /v2/keys/a")
    house.upstream.last.fail(ResponseLostError("reset"))
    assert house.counts.dropped[("GET", DropReason.NOT_SENT)] == 1
    assert house.counts.dropped[("GET", DropReason.NO_RESPONSE)] == 1
    house.ask("DELETE /v2/keys/a")
    assert house.counts.dropped[("DELETE", DropReason.NO_ENDPOINT)] == 1
    assert house.counts.requests == {"PUT": 1, "GET": 1, "DELETE": 1}
    assert house.counts.handled == {}


def test_rejected_request_body_is_counted_as_dropped(make_house):
    house = make_house("http://m:1", request_bytes_max=1024, outbox_bytes_max=1024)
    house.ask("PUT /a", b"a" * 1025)
    house.send("PUT /a", b"a" * 1000)
    house.ask("POST /a", b"a" * 1000)
    assert house.counts.dropped == {
        ("PUT", DropReason.NO_BODY): 1,
        ("POST", DropReason.NO_BODY): 1,
    }


def test_unknown_http_methods_share_one_label(house):
    for number in range(50):
        house.send(f"M{number} /v2/keys/a")
        house.upstream.last.answer(405, b"", length=0)
    house.send("M /v2/keys/a")
    house.upstream.last.fail(ResponseLostError("reset"))
    assert house.counts.requests == {"other": 51}
    assert house.counts.handled == {("other", 405): 50}
    assert list(house.counts.latency_seconds) == ["other"]
    assert set(house.counts.dropped) == {
        ("other", DropReason.NOT_SENT),
        ("other", DropReason.NO_RESPONSE),
    }
