"""Forwarding requests to members, with failover, limits and streaming."""

from __future__ import annotations

import json

import pytest

from kvd.net.http_client import RequestNotSentError, ResponseLostError
from tests.client_port import Client
from tests.reactor_timing import ITERATION_MAX_MS, IterationRunner, longest_iteration_ms
from tests.server.proxy.conftest import ONE, THREE, TWO

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
PUT = f"PUT /v2/keys/a\r\n{FORM}"


def message(response):
    return json.loads(response.body)["message"]


def test_request_is_forwarded_unchanged(harness):
    harness.send(f"PUT /v2/keys/a?prevExist=false\r\n{FORM}X-Mine: 1\r\n", b"value=1")
    request = harness.upstream.last.request
    assert harness.upstream.last.url == ONE
    assert request.method == b"PUT"
    assert request.target == b"/v2/keys/a?prevExist=false"
    assert request.body == b"value=1"
    assert dict(request.fields) == {
        b"Host": b"kvd",
        b"Content-Type": b"application/x-www-form-urlencoded",
        b"X-Mine": b"1",
    }


@pytest.mark.parametrize(
    ("target", "sent"),
    [
        ("/v2/keys/%C3%A4%2Fb", b"/v2/keys/%C3%A4/b"),
        ('/v2/keys/ä|"', b"/v2/keys/%C3%A4%7C%22"),
        ("/v2/keys/a%20b%3Fc%23d", b"/v2/keys/a%20b%3Fc%23d"),
        ("/v2/keys/a#b", b"/v2/keys/a%23b"),
        ("/v2/keys/%ff", b"/v2/keys/%FF"),
        ("/v2/keys/a;b=c,d", b"/v2/keys/a;b=c,d"),
        ("/v2/keys/a?x=%zz&y=ä#z;", b"/v2/keys/a?x=%zz&y=%C3%A4%23z;"),
        ("http://other:1/v2/keys/a?b", b"/v2/keys/a?b"),
    ],
)
def test_request_target_is_escaped_without_changing_its_meaning(harness, target, sent):
    harness.connect().send(f"GET {target} HTTP/1.1\r\nHost: kvd\r\n\r\n")
    assert harness.upstream.last.request.target == sent


def test_client_host_header_is_forwarded(harness):
    harness.connect().send("GET http://other:1/a HTTP/1.1\r\nHost: kvd\r\n\r\n")
    assert dict(harness.upstream.last.request.fields)[b"Host"] == b"other:1"
    harness.connect().send("GET /a HTTP/1.0\r\n\r\n")
    assert b"Host" not in dict(harness.upstream.last.request.fields)


@pytest.mark.parametrize("status", [200, 404, 500, 503])
def test_first_response_from_a_member_is_relayed_regardless_of_its_status(
    harness, read, status
):
    client = harness.send("GET /v2/keys/a")
    harness.upstream.last.respond(
        status, b"body", ((b"Content-Length", b"4"), (b"X-Etcd-Index", b"7")), length=4
    )
    (response,) = read(client.output)
    assert response.status == status
    assert response.headers == [
        ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
        ("Access-Control-Allow-Origin", "*"),
        ("Content-Length", "4"),
        ("X-Etcd-Index", "7"),
    ]
    assert response.body == b"body"
    assert len(harness.upstream.requests) == 1
    assert client.end == "open"


@pytest.mark.parametrize(("status", "phrase"), [(200, b"OK"), (299, b"Unknown")])
def test_response_without_a_reason_phrase_is_relayed(harness, status, phrase):
    client = harness.send("GET /v2/keys/a")
    date = (b"Date", b"then")
    harness.upstream.last.respond(status, b"body", (date,), length=4, phrase=b"")
    output = client.output
    assert output.startswith(b"HTTP/1.1 %d %b\r\n" % (status, phrase))
    assert output.count(b"Date: ") == 1


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"])
def test_any_method_fails_over_after_a_connection_failure(harness, method):
    harness.send(f"{method} /v2/keys/a")
    harness.upstream.last.fail(RequestNotSentError("refused"))
    harness.upstream.last.fail(RequestNotSentError("refused"))
    assert [pending.url for pending in harness.upstream.requests] == [ONE, TWO, THREE]
    assert {pending.request for pending in harness.upstream.requests} == {
        harness.upstream.last.request
    }
    assert harness.endpoints.available() == (THREE,)


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_read_request_fails_over_to_the_next_member_if_the_response_is_lost(
    harness, read, method
):
    client = harness.send(f"{method} /v2/keys/a")
    harness.upstream.last.fail(ResponseLostError("reset"))
    assert harness.endpoints.available() == (TWO, THREE)
    harness.upstream.last.respond(200, b"", length=0)
    assert read(client.output, [method])[0].status == 200
    assert [pending.url for pending in harness.upstream.requests] == [ONE, TWO]


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE", "PATCH", "get"])
def test_write_that_may_have_taken_effect_is_never_retried(harness, read, method):
    # etcd's client retried writes that are not idempotent (etcd #18424).
    client = harness.send(f"{method} /v2/keys/a")
    harness.upstream.last.fail(ResponseLostError("reset"))
    (response,) = read(client.output)
    assert response.status == 502
    assert message(response) == (
        "httpproxy: unable to get response from 1 endpoint(s); the request may have "
        "taken effect"
    )
    assert len(harness.upstream.requests) == 1
    assert harness.endpoints.available() == (TWO, THREE)


def test_no_available_endpoint_gives_503(make_harness):
    response = make_harness().fetch("GET /v2/keys/a")
    assert response.status == 503
    assert message(response) == "httpproxy: zero endpoints currently available"
    assert response["Content-Type"] == "application/json"


def test_proxy_returns_502_when_all_members_fail_and_503_for_the_next_request(
    harness, read
):
    client = harness.send("PUT /v2/keys/a")
    for _ in range(3):
        harness.upstream.last.fail(RequestNotSentError("refused"))
    (response,) = read(client.output)
    assert response.status == 502
    assert message(response) == "httpproxy: unable to get response from 3 endpoint(s)"
    assert harness.fetch("PUT /v2/keys/a").status == 503


def test_client_disconnect_cancels_the_forwarded_request(harness):
    client = harness.send("GET /v2/keys/a")
    client.lose()
    assert harness.upstream.last.cancelled
    assert len(harness.upstream.requests) == 1
    assert harness.endpoints.available() == (ONE, TWO, THREE)


def test_client_half_close_cancels_a_forwarded_request_that_has_no_response_yet(
    harness,
):
    client = harness.connect().send("GET /a HTTP/1.1\r\nHost: kvd\r\n\r\n" * 2)
    client.protocol.readConnectionLost()
    assert [pending.cancelled for pending in harness.upstream.requests] == [True]
    assert client.end == "closed"
    client.lose()
    assert not harness.site.connections


def test_client_half_close_stops_a_partly_relayed_response(harness):
    client = harness.send("GET /a")
    source = harness.upstream.last.respond(length=9)
    source.receiver.send_chunk(b"half")
    client.protocol.readConnectionLost()
    assert client.end == "closed"
    client.lose()
    assert source.output == ["drop"]


# -- bodies ----------------------------------------------------------------------------


def test_request_body_is_read_completely_before_forwarding(harness):
    client = harness.connect().send(
        f"PUT /a HTTP/1.1\r\nHost: k\r\n{FORM}Transfer-Encoding: chunked\r\n\r\n"
    )
    client.send("5\r\nvalue\r\n")
    assert not harness.upstream.requests
    client.send("2\r\n=1\r\n0\r\n\r\n")
    request = harness.upstream.last.request
    assert request.body == b"value=1"
    assert b"Transfer-Encoding" not in dict(request.fields)


def test_body_of_a_get_request_is_forwarded(harness):
    harness.send("GET /v2/keys/a", b"abc")
    assert harness.upstream.last.request.body == b"abc"


def test_unreadable_request_body_gives_500(harness, read):
    client = harness.connect().send(
        "PUT /a HTTP/1.1\r\nHost: k\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"
    )
    (response,) = read(client.output)
    assert response.status == 500
    assert message(response) == (
        "httpproxy: failed to read request body: malformed chunked encoding"
    )
    assert response["Connection"] == "close"
    assert not harness.upstream.requests


@pytest.mark.parametrize("chunked", [False, True])
def test_oversized_body_gives_413_and_is_not_forwarded(make_harness, read, chunked):
    harness = make_harness(ONE, max_v2_request_bytes=1024)
    if chunked:
        data = f"Transfer-Encoding: chunked\r\n\r\n401\r\n{'a' * 1025}\r\n"
    else:
        data = "Content-Length: 1025\r\n\r\n"
    client = harness.connect().send(f"PUT /a HTTP/1.1\r\nHost: k\r\n{data}")
    (response,) = read(client.output)
    assert response.status == 413
    assert message(response) == "httpproxy: request body too large"
    assert not harness.upstream.requests


def test_body_exactly_at_the_limit_is_forwarded(make_harness):
    harness = make_harness(ONE, max_v2_request_bytes=1024)
    harness.send("PUT /a", b"a" * 1024)
    assert len(harness.upstream.last.request.body) == 1024


def test_total_size_of_pending_request_bodies_is_limited(make_harness, read):
    harness = make_harness(ONE, outbox_bytes_max=2000)
    clients = [harness.send("PUT /a", b"a" * 1000) for _ in range(3)]
    assert len(harness.upstream.requests) == 2
    (response,) = read(clients[2].output)
    assert response.status == 503
    assert message(response) == "httpproxy: too many request bodies"
    # A response or a client disconnect frees capacity.
    harness.upstream.requests[0].respond(200, b"", length=0)
    clients[1].lose()
    assert harness.upstream.requests[1].cancelled
    for _ in range(2):
        harness.send("PUT /a", b"a" * 1000)
    assert len(harness.upstream.requests) == 4
    assert harness.fetch("PUT /a", b"a").status == 503


def test_one_client_cannot_use_all_memory_available_for_request_bodies(make_harness):
    harness = make_harness(ONE, outbox_bytes_max=2000)
    lock = b"POST /v3/lock/lock HTTP/1.1\r\nHost: kvd\r\nContent-Length: 500\r\n\r\n"
    for _ in range(4):
        Client(harness, "10.0.0.8").send(lock + b"a" * 500)
    assert len(harness.upstream.requests) == 2
    Client(harness, "10.0.0.9").send(lock + b"a" * 500)
    assert len(harness.upstream.requests) == 3
    # A read uses no capacity.
    Client(harness, "10.0.0.8").send(b"GET /v2/keys/a HTTP/1.1\r\nHost: kvd\r\n\r\n")
    assert len(harness.upstream.requests) == 4


def test_expect_header_gets_100_continue(harness):
    client = harness.connect().send(
        "PUT /a HTTP/1.1\r\nHost: k\r\nExpect: 100-continue\r\nContent-Length: "
        "3\r\n\r\n"
    )
    assert client.output == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send("abc")
    assert harness.upstream.last.request.body == b"abc"
    assert b"Expect" not in dict(harness.upstream.last.request.fields)


# -- streamed responses ----------------------------------------------------------------

WATCH = "GET /v2/keys/a?wait=true&stream=true"


def test_headers_and_chunks_are_relayed_as_they_arrive(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond(fields=((b"X-Etcd-Index", b"7"),))
    head = client.output
    assert head.startswith(b"HTTP/1.1 200 OK\r\n")
    assert head.endswith(b"X-Etcd-Index: 7\r\nTransfer-Encoding: chunked\r\n\r\n")
    for _ in range(2):
        source.receiver.send_chunk(b'{"action":"set"}\n')
        assert client.output == b'11\r\n{"action":"set"}\n\r\n'
    source.receiver.send_chunk(b"")
    assert client.output == b""
    source.receiver.ended()
    assert client.output == b"0\r\n\r\n"
    assert client.end == "open"
    harness.upstream.requests.clear()
    client.send("GET /b HTTP/1.1\r\nHost: k\r\n\r\n")
    assert harness.upstream.last.request.target == b"/b"


def test_slow_client_pauses_reading_from_the_member(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond()
    client.wire.capacity = 0
    source.receiver.send_chunk(b"1\n")
    assert source.output == ["pause"]
    client.wire.client_reads()
    assert source.output == ["pause", "resume"]


def test_proxy_does_not_start_reading_a_response_while_its_client_is_not_reading(
    harness,
):
    client = harness.connect()
    client.send("GET /a HTTP/1.1\r\nHost: k\r\n\r\n")
    client.protocol.pauseProducing()
    source = harness.upstream.last.respond(200, None)
    assert source.output == ["pause"]


def test_client_disconnect_closes_the_watch_on_the_member(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond()
    client.lose()
    assert source.output == ["drop"]
    source.receiver.send_chunk(b"late\n")
    source.receiver.ended()
    source.receiver.broken("late")


def test_client_half_close_ends_a_relayed_watch_cleanly(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond()
    assert client.output
    client.protocol.readConnectionLost()
    assert source.output == ["drop"]
    assert client.output == b"0\r\n\r\n"
    assert client.end == "closed"


def test_member_disconnect_during_a_watch_aborts_the_client_connection(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond()
    source.receiver.send_chunk(b"1\n")
    assert client.output
    source.receiver.broken("reset")
    assert client.output == b""  # no final chunk, which would signal success
    assert client.end == "aborted"


def test_response_with_a_known_length_is_not_chunked(harness):
    client = harness.send("GET /a")
    source = harness.upstream.last.respond(
        fields=((b"Content-Length", b"4"),), length=4
    )
    assert client.output.endswith(b"Content-Length: 4\r\n\r\n")
    source.receiver.send_chunk(b"ab")
    source.receiver.send_chunk(b"cd")
    source.receiver.ended()
    assert client.output == b"abcd"
    assert client.end == "open"


@pytest.mark.parametrize("fields", [(), ((b"Content-Length", b"84"),)])
def test_head_response_has_no_body(harness, fields):
    client = harness.send("HEAD /a")
    harness.upstream.last.respond(200, b"", fields, length=0)
    head = client.output
    assert head.count(b"\r\n\r\n") == 1
    assert head.endswith(b"\r\n\r\n")
    assert b"Transfer-Encoding" not in head
    assert (b"Content-Length: 84\r\n" in head) == bool(fields)
    assert client.end == "open"


def test_http_1_0_body_of_unknown_length_closes_the_connection(harness):
    client = harness.connect().send("GET /a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    source = harness.upstream.last.respond()
    assert client.output.startswith(b"HTTP/1.0 200 OK\r\n")
    source.receiver.send_chunk(b"abc")
    source.receiver.ended()
    assert client.output == b"abc"
    assert client.end == "closed"


def test_http_1_0_response_with_a_length_keeps_the_connection_open(harness):
    client = harness.connect().send("GET /a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    harness.upstream.last.respond(200, b"abc", ((b"Content-Length", b"3"),), length=3)
    assert client.output.endswith(
        b"Content-Length: 3\r\nConnection: keep-alive\r\n\r\nabc"
    )
    assert client.end == "open"


def test_connection_close_request_header_is_echoed_and_closes_the_connection(harness):
    client = harness.send("GET /a\r\nConnection: close\r\n")
    harness.upstream.last.respond(200, b"abc", ((b"Content-Length", b"3"),), length=3)
    assert client.output.endswith(b"Content-Length: 3\r\nConnection: close\r\n\r\nabc")
    assert client.end == "closed"


# -- proxy shutdown --------------------------------------------------------------------


def test_shutdown_closes_watches_and_finishes_other_responses(harness, read):
    watching, reading = harness.send(WATCH), harness.send("GET /big")
    watched = harness.upstream.requests[0].respond()
    read_from = harness.upstream.requests[1].respond()
    watched.receiver.send_chunk(b"1\n")
    read_from.receiver.send_chunk(b"1\n")
    assert watching.output
    assert reading.output
    done = []
    harness.site.drain(5.0).addCallback(done.append)
    assert watching.output == b"0\r\n\r\n"
    assert watching.end == "closed"
    assert watched.output == ["drop"]
    assert reading.end == "open"
    read_from.receiver.send_chunk(b"2\n")
    read_from.receiver.ended()
    assert reading.output == b"2\r\n2\n\r\n0\r\n\r\n"
    assert reading.end == "closed"
    for client in (watching, reading):
        client.lose()
    assert done == [None]


def test_shutdown_closes_web_ui_event_streams(harness):
    client = harness.send("GET /ui/api/stream")
    source = harness.upstream.last.respond(
        fields=((b"Content-Type", b"text/event-stream"),)
    )
    source.receiver.send_chunk(b"event: figures\ndata: 1\n\n")
    assert client.output
    harness.site.drain(5.0)
    assert client.output == b"0\r\n\r\n"
    assert client.end == "closed"
    client.lose()


def test_shutdown_waits_until_a_partly_relayed_watch_event_is_complete(harness):
    client = harness.send(WATCH)
    source = harness.upstream.last.respond()
    source.receiver.send_chunk(b'{"action":')
    assert client.output
    harness.site.drain(5.0)
    assert client.output == b""
    source.receiver.send_chunk(b'"set"}\n')
    assert client.output == b'7\r\n"set"}\n\r\n0\r\n\r\n'
    assert source.output == ["drop"]
    assert client.end == "closed"
    client.lose()
    harness.clock.advance(5)


def test_shutdown_aborts_responses_that_do_not_finish(harness):
    client = harness.send("GET /big")
    harness.upstream.last.respond().receiver.send_chunk(b"1")
    harness.site.drain(5.0)
    harness.clock.advance(5)
    assert client.end == "aborted"


def test_watch_whose_headers_arrive_during_shutdown_is_ended_cleanly(harness):
    client = harness.send(WATCH)
    harness.site.drain(5.0)
    harness.upstream.last.respond()
    assert client.output.endswith(b"0\r\n\r\n")
    assert client.end == "closed"
    client.lose()
    harness.clock.advance(5)


@pytest.mark.parametrize("target", ["/{}", "/v2/keys/a?{}"])
@pytest.mark.parametrize("unit", ["ä", "a", "#", "%zz"])
def test_hostile_request_target_does_not_stall_the_proxy(make_harness, target, unit):
    long = unit * (1_048_000 // len(unit.encode()))
    head = f"GET {target.format(long)} HTTP/1.1\r\nHost: kvd\r\n\r\n"

    def run(iteration: IterationRunner) -> None:
        client = make_harness(ONE).connect()
        iteration(lambda: client.send(head))
        assert client.output or client.port.upstream.requests

    assert longest_iteration_ms(run) < ITERATION_MAX_MS
