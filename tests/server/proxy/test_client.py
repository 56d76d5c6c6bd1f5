"""The proxy's HTTP client: connection reuse, retries and interrupted responses."""

from __future__ import annotations

import pytest
from twisted.internet.defer import CancelledError

from kvd.net.http_client import HEADER_BYTES_MAX, RequestNotSentError, ResponseLostError
from kvd.server.proxy.client import IDLE_CONNECTIONS_MAX, IDLE_SECONDS, UpstreamRequest
from tests.server.proxy.members import FakeMembers, RecordingOutlet

URL = "http://10.0.0.1:2379"
GET = UpstreamRequest(
    method=b"GET", target=b"/v2/keys/a?x=1", fields=((b"Host", b"kvd"),)
)
PUT = UpstreamRequest(
    method=b"PUT",
    target=b"/v2/keys/a",
    fields=((b"Host", b"kvd"), (b"X-Mine", b"1")),
    body=b"value=1",
)
DELETE = UpstreamRequest(method=b"DELETE", target=b"/v2/keys/a")
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX-Etcd-Index: 7\r\n\r\nok"


def results(deferred):
    """Return a list that receives the Deferred's result when it fires."""
    got = []
    deferred.addBoth(got.append)
    return got


def problem(got):
    (failure,) = got
    return failure.value


def body_of(streamed):
    taken = RecordingOutlet()
    streamed.begin(taken)
    return taken


@pytest.fixture
def members():
    return FakeMembers()


def test_request_is_sent_to_the_member_unchanged(members):
    members.send(URL, GET)
    assert members.last.output() == b"GET /v2/keys/a?x=1 HTTP/1.1\r\nHost: kvd\r\n\r\n"
    members.send(URL, PUT)
    head, _, body = members.last.output().partition(b"\r\n\r\n")
    first, *fields = head.split(b"\r\n")
    assert first == b"PUT /v2/keys/a HTTP/1.1"
    assert sorted(fields) == [b"Content-Length: 7", b"Host: kvd", b"X-Mine: 1"]
    assert body == b"value=1"


def test_missing_host_header_defaults_to_the_member_address(members):
    members.send("http://[::1]:2379", DELETE)
    assert members.dialled == ["http://[::1]:2379"]
    assert b"\r\nHost: [::1]:2379\r\n" in members.last.output()


def test_response_keeps_its_status_headers_and_body(members):
    got = results(members.send(URL, GET))
    members.last.respond(OK)
    (streamed,) = got
    assert (streamed.status, streamed.phrase) == (200, b"OK")
    assert streamed.headers == b"Content-Length: 2\r\nX-Etcd-Index: 7\r\n"
    assert streamed.length == 2
    taken = body_of(streamed)
    assert (taken.chunks, taken.end_seen) == ([b"ok"], "ended")


def test_chunks_are_delivered_as_they_arrive(members):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    (streamed,) = got
    assert (streamed.headers, streamed.length) == (b"", None)
    taken = body_of(streamed)
    members.last.respond(b"2\r\na\n\r\n")
    assert taken.chunks == [b"a\n"]
    members.last.respond(b"2\r\nb\n\r\n0\r\n\r\n")
    assert (taken.chunks, taken.end_seen) == ([b"a\n", b"b\n"], "ended")


def test_response_body_that_is_delimited_by_connection_close_is_complete(members):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.0 200 OK\r\n\r\na")
    taken = body_of(got[0])
    members.last.disconnect()
    assert (taken.chunks, taken.end_seen) == ([b"a"], "ended")


@pytest.mark.parametrize(
    ("method", "head", "fields"),
    [
        (b"HEAD", b"200 OK\r\nContent-Length: 84", b"Content-Length: 84\r\n"),
        (b"HEAD", b"200 OK", b""),
        (b"DELETE", b"204 No Content", b""),
        (b"GET", b"304 Not Modified", b""),
    ],
)
def test_response_without_a_body_finishes_immediately(members, method, head, fields):
    got = results(members.send(URL, UpstreamRequest(method=method, target=b"/")))
    members.last.respond(b"HTTP/1.1 %b\r\n\r\n" % head)
    (streamed,) = got
    assert (streamed.headers, streamed.length) == (fields, 0)
    taken = body_of(streamed)
    assert (taken.chunks, taken.end_seen) == ([], "ended")


def test_zero_content_length_is_preserved(members):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
    assert got[0].headers == b"Content-Length: 0\r\n"
    assert body_of(got[0]).end_seen == "ended"


def test_informational_response_is_skipped(members):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 100 Continue\r\n\r\n")
    assert got == []
    members.last.respond(OK)
    assert got[0].status == 200


# -- connections -----------------------------------------------------------------------


def test_connection_failure_reports_that_the_request_was_not_sent(members):
    members.down.add(URL)
    got = results(members.send(URL, PUT))
    assert isinstance(problem(got), RequestNotSentError)
    assert "refused" in str(problem(got))


def test_tls_handshake_failure_reports_that_the_request_was_not_sent(members):
    members.strange.add(URL)
    assert isinstance(problem(results(members.send(URL, PUT))), RequestNotSentError)


def test_connection_is_reused(members):
    for request in (GET, PUT, GET, DELETE):
        got = results(members.send(URL, request))
        members.last.respond(OK)
        body_of(got[0])
    assert len(members.wires) == 1
    assert members.prepared == [members.last]


def test_extra_bytes_after_a_response_are_not_parsed_as_the_next_response(members):
    got = results(members.send(URL, GET))
    members.last.respond(OK + OK[:9])
    assert body_of(got[0]).end_seen == "ended"
    results(members.send(URL, GET))
    assert len(members.wires) == 2
    assert members.wires[0].end == "closed"


@pytest.mark.parametrize(
    ("start", "unit"),
    [
        (b"HTTP/1.1 200 OK\r\n", b"X-Filler: %b\r\n" % (b"x" * 8000)),
        (b"", b"HTTP/1.1 100 %b\r\n\r\n" % (b"x" * 8000)),
    ],
    ids=["headers", "interim responses"],
)
def test_endless_response_headers_close_the_connection(members, start, unit):
    got = results(members.send(URL, GET))
    members.last.respond(start)
    for _ in range(HEADER_BYTES_MAX // len(unit)):
        members.last.respond(unit)
    assert got == []
    members.last.respond(unit)
    assert isinstance(problem(got), ResponseLostError)
    assert "the response headers are larger than" in str(problem(got))
    assert members.last.end == "closed"


def test_large_response_body_does_not_count_toward_the_header_size_limit(members):
    got = results(members.send(URL, GET))
    size = 2 * HEADER_BYTES_MAX
    members.last.respond(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
    taken = body_of(got[0])
    for _ in range(4):
        members.last.respond(bytes(size // 4))
    assert taken.end_seen == "ended"


def test_header_size_limit_applies_to_each_response_separately(members):
    """Each request is sent while the previous response is still being processed."""
    outcomes = []

    def send_next(outcome):
        outcomes.append(getattr(outcome, "status", outcome))
        if len(outcomes) < 200:
            members.send(URL, PUT).addBoth(send_next)

    members.send(URL, PUT).addBoth(send_next)
    filler = b"x" * (HEADER_BYTES_MAX // 100)
    while len(outcomes) < 200:
        members.last.respond(b"HTTP/1.1 204 No Content\r\nX: %b\r\n\r\n" % filler)
    assert set(outcomes) == {204}
    assert len(members.wires) == 1


def make_pooled_connection(members, question):
    got = results(members.send(URL, question))
    members.last.respond(OK)
    body_of(got[0])
    wire = members.last
    wire.output()
    return wire


def test_read_is_retried_if_the_pooled_connection_was_closed(members):
    wire = make_pooled_connection(members, GET)
    got = results(members.send(URL, GET))
    wire.disconnect()
    assert got == []
    assert len(members.wires) == 2
    assert members.last.output().startswith(b"GET ")
    members.last.respond(OK)
    assert got[0].status == 200


@pytest.mark.parametrize("question", [PUT, DELETE])
def test_write_is_not_retried_if_its_pooled_connection_was_closed_by_the_member(
    members, question
):
    wire = make_pooled_connection(members, question)
    got = results(members.send(URL, question))
    assert wire.output()
    wire.disconnect()
    assert isinstance(problem(got), ResponseLostError)
    assert len(members.wires) == 1


def test_closed_pooled_connection_is_not_reused(members):
    wire = make_pooled_connection(members, PUT)
    wire.disconnect()
    got = results(members.send(URL, PUT))
    assert len(members.wires) == 2
    members.last.respond(OK)
    assert got[0].status == 200


def test_idle_connections_are_limited_in_number_and_age(members):
    pending = [results(members.send(URL, GET)) for _ in range(IDLE_CONNECTIONS_MAX + 5)]
    wires = list(members.wires)
    assert len(wires) == IDLE_CONNECTIONS_MAX + 5
    for wire, got in zip(wires, pending, strict=True):
        wire.respond(OK)
        body_of(got[0])
    ends = [wire.end for wire in wires]
    assert ends == ["closed"] * 5 + ["open"] * IDLE_CONNECTIONS_MAX
    members.clock.advance(IDLE_SECONDS)
    assert {wire.end for wire in wires} == {"closed"}


def test_closing_the_client_closes_its_idle_connections(members):
    got = results(members.send(URL, GET))
    wire = members.last
    members.send(URL, PUT)
    wire.respond(OK)
    body_of(got[0])
    closed = results(members.client.close())
    assert closed == []
    members.clock.advance(0)
    assert closed == [None]
    assert wire.end == "closed"
    assert members.last.end == "open"
    assert not members.clock.getDelayedCalls()


# -- interrupted responses -------------------------------------------------------------


@pytest.mark.parametrize("began", [b"", b"HTTP/1.1 200 OK\r\n"])
def test_disconnect_before_the_response_is_reported_as_a_lost_response(members, began):
    got = results(members.send(URL, GET))
    if began:
        members.last.respond(began)
    members.last.disconnect()
    assert isinstance(problem(got), ResponseLostError)


@pytest.mark.parametrize(
    "data",
    [
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nA: " + b"a" * 20_000,
    ],
)
def test_malformed_response_is_reported_as_a_lost_response(members, data):
    got = results(members.send(URL, GET))
    members.last.respond(data)
    members.clock.advance(0)
    assert isinstance(problem(got), ResponseLostError)
    assert members.last.end != "open"


@pytest.mark.parametrize("line", [b"A: b", b" b", b"\r\nHTTP/1.1 100 Continue"])
def test_unterminated_response_headers_are_reported_as_a_lost_response(members, line):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 100 Continue\r\nA: b\r\n")
    while members.last.end == "open":
        assert not got
        members.last.respond((line + b"\r\n") * 10_000)
    members.clock.advance(0)
    assert isinstance(problem(got), ResponseLostError)


@pytest.mark.parametrize(
    "head", [b"Content-Length: 5\r\n\r\na", b"Transfer-Encoding: chunked\r\n\r\n5\r\na"]
)
def test_truncated_body_from_the_member_aborts_the_forwarded_response(
    members, head, log_lines
):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 200 OK\r\n" + head)
    taken = body_of(got[0])
    members.last.disconnect()
    assert taken.chunks == [b"a"]
    assert taken.end_seen == "broken"
    assert log_lines[-1].startswith(
        "info a member's response was interrupted: the connection was closed"
    )


def test_canceled_request_aborts_its_connection_and_fails_with_cancelled_error(members):
    for request in (GET, PUT):
        pending = members.send(URL, request)
        got = results(pending)
        pending.cancel()
        assert isinstance(problem(got), CancelledError)
        assert members.last.end == "aborted"


def test_canceling_a_connection_attempt_does_not_mark_the_member_as_failed(members):
    members.silent.add(URL)
    pending = members.send(URL, GET)
    got = results(pending)
    pending.cancel()
    assert isinstance(problem(got), CancelledError)


def test_stopping_a_response_body_closes_the_connection_and_delivers_no_more_data(
    members,
):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    taken = RecordingOutlet()
    source = got[0].begin(taken)
    source.stop()
    source.stop()
    assert members.last.end == "closed"
    assert (taken.chunks, taken.end_seen) == ([], "open")


def test_paused_response_body_is_not_read_from_the_member(members):
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    taken = RecordingOutlet()
    source = got[0].begin(taken)
    assert members.last.reading
    taken.is_blocked = True
    members.last.respond(b"1\r\na\r\n")
    assert not members.last.reading
    source.resume()
    assert members.last.reading


# -- read timeout ----------------------------------------------------------------------


def test_no_timer_is_set_for_a_response_if_the_read_timeout_is_disabled(members):
    got = results(members.send(URL, GET))
    assert not members.clock.getDelayedCalls()
    members.last.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    body_of(got[0])
    assert not members.clock.getDelayedCalls()


def test_response_that_does_not_start_in_time_is_reported_as_a_lost_response():
    members = FakeMembers(read_seconds=2.0)
    for request in (GET, PUT):
        got = results(members.send(URL, request))
        members.clock.advance(2.9)
        assert got == []
        members.clock.advance(0.1)
        assert isinstance(problem(got), ResponseLostError)
        assert "no response within 3 s" in str(problem(got))
        assert members.last.end == "aborted"


def test_stalled_response_body_times_out_except_while_the_proxy_applies_backpressure(
    log_lines,
):
    members = FakeMembers(read_seconds=2.0)
    got = results(members.send(URL, GET))
    members.last.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    taken = RecordingOutlet()
    source = got[0].begin(taken)
    for _ in range(3):
        members.clock.advance(1.9)
        members.last.respond(b"1\r\na\r\n")
    taken.is_blocked = True
    members.last.respond(b"1\r\na\r\n")
    members.clock.advance(100)
    assert taken.end_seen == "open"
    source.resume()
    members.clock.advance(1.9)
    assert taken.end_seen == "open"
    members.clock.advance(0.1)
    assert taken.end_seen == "broken"
    assert log_lines[-1] == (
        "info a member's response was interrupted: no data received for 2 s "
        "(proxy-read-timeout)"
    )
    assert members.last.end == "closed"
    members.clock.advance(0)
    assert not members.clock.getDelayedCalls()


def test_finished_body_cancels_the_read_timeout():
    members = FakeMembers(read_seconds=2.0)
    got = results(members.send(URL, GET))
    members.last.respond(OK)
    body_of(got[0])
    assert [call.func.__name__ for call in members.clock.getDelayedCalls()] == [
        "_removeConnection"
    ]
