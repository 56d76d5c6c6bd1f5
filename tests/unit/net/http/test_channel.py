"""Tests for HTTP/1 connections: pipelining, limits, timeouts and shutdown."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import INegotiated
from zope.interface import alsoProvides

from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http.exchange import Response
from kvd.net.http.port import LAST_REQUEST_SECONDS
from kvd.net.http.request_parser import HEAD_BYTES_MAX

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
HOST = "Host: kvd\r\n"


def get(path: str = "/version", headers: str = "") -> str:
    return f"GET {path} HTTP/1.1\r\n{HOST}{headers}\r\n"


def put(path: str, form: str, headers: str = "") -> str:
    return (
        f"PUT /v2/keys{path} HTTP/1.1\r\n{HOST}{FORM}{headers}"
        f"Content-Length: {len(form)}\r\n\r\n{form}"
    )


# -- pipelines ----------------------------------------------------------------------


def test_blank_line_after_a_post_body_is_ignored_and_starts_no_timeout(port, read):
    client = port.connect().send(put("/a", "value=1").replace("PUT", "POST"))
    port.settle()
    client.send("\r").send("\n")
    assert not port.site.deadlines
    client.send(get())
    assert [response.status for response in read(client.output)] == [201, 200]


def test_pipelined_requests_are_served_in_order_and_see_earlier_writes(port, read):
    client = port.connect()
    client.send(put("/a", "value=1") + get("/v2/keys/a") + put("/a", "value=2"))
    assert len(port.member.proposals) == 1
    port.settle()
    responses = read(client.output)
    assert [a.status for a in responses] == [201, 200, 200]
    assert b'"value":"1"' in responses[1].body
    assert b'"prevNode"' in responses[2].body


def test_responses_of_one_reactor_iteration_are_sent_in_one_socket_write(port):
    client = port.connect().send(get() * 5)
    assert client.wire.writes == 1


def test_pipelined_requests_yield_to_the_reactor_when_the_time_slice_is_used_up(
    port, read
):
    client = port.connect()
    principal = port.admission.principals[0]
    port.cost_seconds = lambda: principal.requests * QUANTUM_SECONDS / 3.5
    client.send(get() * 10)
    assert len(read(client.output)) == 4
    client.send(get())
    assert client.output == b""
    port.clock.advance(0)  # Clock runs both remaining iterations here
    assert len(read(client.output)) == 7
    assert client.wire.writes == 3
    assert client.send(get()).output


def test_no_reactor_call_is_scheduled_after_the_last_pipelined_request(port, read):
    client = port.connect()
    (principal,) = port.admission.principals
    port.cost_seconds = lambda: principal.requests * QUANTUM_SECONDS / 3.5
    client.send(get() * 4)
    assert len(read(client.output)) == 4
    assert not port.clock.getDelayedCalls()


def test_buffered_requests_pause_the_transport_until_processed(port, read):
    client = port.connect().send(put("/a", "value=1"))
    big = put("/b", f"value={'x' * 70_000}")
    client.send(big)
    assert not client.wire.reading
    assert client.send(get()).output == b""
    port.settle()
    assert [a.status for a in read(client.output)] == [201, 201, 200]
    assert client.wire.reading


def test_no_request_starts_while_the_client_is_not_reading(port, read):
    port.request("PUT", "/v2/keys/a", f"value={'x' * 30_000}")
    client = port.connect()
    client.wire.capacity = 1000
    client.send(get("/v2/keys/a?quorum=false") * 4 + put("/b", "value=1"))
    assert len(read(client.output)) == 3  # the first write of over 64 KiB blocked it
    assert not port.member.proposals
    client.send(get() + " " * 70_000)
    assert not client.wire.reading
    client.wire.client_reads()
    assert len(read(client.output)) == 1
    port.settle()
    assert [a.status for a in read(client.output)] == [201, 200]


def test_request_in_progress_still_gets_its_response_while_the_transport_is_paused(
    port,
):
    client = port.connect().send(put("/a", "value=1") + get())
    client.protocol.pauseProducing()
    port.member.iterate()
    assert client.output.count(b"HTTP/1.1") == 1
    client.wire.client_reads()
    assert client.output.count(b"HTTP/1.1") == 1


# -- limits -------------------------------------------------------------------------


def test_long_request_line_is_accepted_up_to_the_size_limit(make_port, read):
    """etcd, in contrast, drops a connection whose first line is this long."""
    port = make_port()
    fits = "x" * (HEAD_BYTES_MAX - len(get("/version?")) + 2 + 2)
    output, end = port.fetch(get(f"/version?{fits}"))
    assert read(output)[0].status == 200
    assert end == "open"
    output, end = port.fetch(get(f"/version?{fits}x"))
    assert output.startswith(b"HTTP/1.1 431 ")
    assert end == "half"


@pytest.mark.parametrize("complete", [True, False])
def test_headers_over_the_size_limit_get_431(make_port, read, complete):
    port = make_port()
    fits = HEAD_BYTES_MAX - len(get("/version", "A: \r\n")) + 2 + 2
    output, _ = port.fetch(get("/version", f"A: {'x' * fits}\r\n"))
    assert read(output)[0].status == 200
    data = get("/version", f"A: {'x' * (fits + 1)}\r\n")
    output, end = port.fetch(data if complete else data[:-2])
    assert output.startswith(b"HTTP/1.1 431 Request Header Fields Too Large\r\n")
    assert end == "half"


def test_unterminated_request_line_gets_431(make_port):
    port = make_port()
    output, _ = port.fetch("x" * (HEAD_BYTES_MAX + 1))
    assert output.startswith(b"HTTP/1.1 431 ")


def test_too_many_header_fields_get_431(make_port, read):
    port = make_port()
    assert read(port.fetch(get("/version", "A: b\r\n" * 499))[0])[0].status == 200
    assert port.fetch(get("/version", "A: b\r\n" * 500))[0].startswith(b"HTTP/1.1 431 ")


def test_body_limit_is_enforced_before_buffering(make_port, read):
    port = make_port(max_v2_request_bytes=1000)
    form = f"value={'x' * 994}"
    assert read(port.fetch(put("/a", form))[0])[0].status == 201
    too_large = (
        b'{"errorCode":210,"message":"Invalid POST form",'
        b'"cause":"http: POST too large","index":0}\n'
    )
    for length in ("1001", str(2**63 - 1)):
        head = put("/a", "").replace("Length: 0", f"Length: {length}")
        client = port.connect().send(head)
        (response,) = read(client.output)
        assert (response.status, response.body) == (400, too_large)
        assert response["Connection"] == "close"
        assert client.end == "half"
        assert client.send("x" * 100_000).output == b""
        assert client.protocol._parser.unparsed_bytes == 0
    head = put("/a", "").replace("Length: 0", f"Length: {2**64}")
    assert port.fetch(head)[0].startswith(b"HTTP/1.1 400 Bad Request\r\n")
    # A chunked body is rejected as soon as it exceeds the limit.
    head = f"PUT /v2/keys/a HTTP/1.1\r\n{HOST}{FORM}Transfer-Encoding: chunked\r\n\r\n"
    client = port.connect().send(head + "3e8\r\n" + form + "\r\n")
    assert client.output == b""
    client.send("1\r\nx")
    (response,) = read(client.output)
    assert (response.status, response.body) == (400, too_large)


def test_large_body_is_awaited_instead_of_rejected_if_the_size_limit_allows_it(
    make_port,
):
    """This control shows that only the limit causes an early response."""
    port = make_port(max_v2_request_bytes=2**62)
    head = put("/a", "").replace("Length: 0", "Length: 1001")
    client = port.connect().send(head)
    assert client.output == b""
    assert client.end == "open"


@pytest.mark.parametrize(
    ("length", "waits"), [(256 << 10, True), ((256 << 10) + 1, False)]
)
def test_unused_request_body_is_discarded_up_to_256_kib(port, read, length, waits):
    client = port.connect().send(get("/version", f"Content-Length: {length}\r\n"))
    if waits:
        assert client.output == b""
        client.send("x" * length)
    (response,) = read(client.output)
    assert response.status == 200
    assert (response["Connection"] == "close") != waits
    assert client.end == ("open" if waits else "half")


def test_get_ignores_its_body(port, read):
    head = get("/v2/keys/", f"Content-Length: {2**40}\r\n")
    client = port.connect().send(head)
    port.settle()
    (response,) = read(client.output)
    assert response.status == 200
    assert response["Connection"] == "close"


def test_connections_beyond_the_limit_get_503(make_port, read):
    port = make_port(connections_max=2)
    first, second = port.connect(), port.connect()
    third = port.connect()
    assert third.output == (
        b"HTTP/1.1 503 Service Unavailable\r\n"
        b"Content-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"
        b"too many connections"
    )
    assert third.end == "half"
    third.lose()
    assert first.send(get()).output
    second.lose()
    assert port.connect().send(get()).output.startswith(b"HTTP/1.1 200")


# -- deadlines ----------------------------------------------------------------------


def test_header_timeout_is_not_extended_by_arriving_bytes(port):
    client = port.connect()
    port.clock.advance(3600)  # idle connections have no timeout by default
    assert client.end == "open"
    for byte in get()[:40]:
        client.send(byte)
        port.clock.pump([1] * 10)
        if client.end != "open":
            break
    assert port.clock.seconds() == pytest.approx(3660, abs=11)
    assert client.output.startswith(b"HTTP/1.1 408 Request Timeout\r\n")
    assert client.end == "half"


def test_slow_client_stays_connected_if_the_header_timeout_is_reset_on_each_byte(
    port, monkeypatch
):
    """This control injects the bug that the previous test detects."""
    site = port.site
    kept = type(site).start_request_timeout

    def expect(connection: object, *, body: bool) -> None:
        site.clear_timeout(connection)
        kept(site, connection, body=body)

    monkeypatch.setattr(site, "start_request_timeout", expect)
    client = port.connect()
    for byte in get()[:20]:
        client.send(byte)
        port.clock.pump([1] * 50)
    assert client.end == "open"


def test_body_timeout_starts_after_the_headers_and_is_never_extended(port):
    client = port.connect().send(put("/a", "value=1")[:20])
    port.clock.pump([1] * 50)
    client.send(put("/a", "value=1")[20:-7])
    for _ in range(5):
        port.clock.pump([1] * 59)
        assert client.end == "open"
        client.send("v")
    port.clock.pump([1] * 10)
    assert client.output.startswith(b"HTTP/1.1 408 Request Timeout\r\n")


def test_read_timeout_is_canceled_once_the_request_is_fully_received(port):
    client = port.connect().send(get()[:20])
    client.send(get()[20:])
    assert client.output
    client.send(put("/a", "value=1")[:-3])
    client.send(put("/a", "value=1")[-3:])
    port.clock.pump([1] * 400)
    assert client.end == "open"
    port.settle()
    assert client.output
    assert not port.site.deadlines


def test_fully_received_request_does_not_time_out_while_its_response_is_slow(port):
    client = port.connect().send(put("/a", "value=1") + get()[:10])
    port.clock.pump([1] * 400)
    assert client.end == "open"
    port.member.iterate()
    assert client.output
    port.clock.pump([1] * 62)
    assert client.output.startswith(b"HTTP/1.1 408")


def test_client_that_never_closes_after_an_error_is_aborted(port):
    client = port.connect().send("GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n")
    assert client.end == "half"
    client.send("more")
    port.clock.pump([1] * 4)
    assert client.end == "aborted"


def test_client_that_closes_after_an_error_is_closed_cleanly(port):
    client = port.connect().send("GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n")
    client.protocol.readConnectionLost()
    assert client.end == "closed"
    client.lose()
    port.clock.pump([1] * 4)
    assert client.end == "closed"


def test_tls_connections_are_not_half_closed(port):
    client = port.connect()
    alsoProvides(client.wire, INegotiated)
    client.send("GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n")
    assert client.end == "closed"


# -- Expect -------------------------------------------------------------------------

EXPECT = "Expect: 100-continue\r\n"


def test_a_client_that_expects_100_continue_gets_it(port, read):
    data = put("/a", "value=1", EXPECT)
    client = port.connect().send(data[:-7])
    assert client.output == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send("value=1")
    port.settle()
    assert read(client.output)[0].status == 201


def test_client_that_sends_body_early_still_gets_100_continue(port, read):
    client = port.connect().send(put("/a", "value=1", EXPECT))
    port.settle()
    assert [a.status for a in read(client.output)] == [100, 201]


def test_100_continue_is_not_sent_if_the_route_ignores_the_request_body(port, read):
    client = port.connect().send(get("/version", EXPECT + "Content-Length: 7\r\n"))
    (response,) = read(client.output)
    assert response.status == 200
    assert response["Connection"] == "close"


def test_oversized_body_is_rejected_without_100_continue(make_port, read):
    port = make_port(max_v2_request_bytes=5)
    client = port.connect().send(put("/a", "value=1", EXPECT)[:-7])
    assert [a.status for a in read(client.output)] == [400]


def test_http_1_0_gets_no_100_continue(port):
    client = port.connect().send(
        put("/a", "value=1", EXPECT).replace("1.1", "1.0")[:-7]
    )
    assert client.output == b""


# -- client disconnects ----------------------------------------------------------------


def test_disconnect_cancels_the_pending_request(port):
    client = port.connect().send(put("/a", "value=1"))
    client.lose()
    assert not port.member.proposals
    port.settle()
    assert client.output == b""
    assert not port.site.connections


def test_abort_cancels_the_pending_request_immediately(port):
    """Otherwise a late response could start a watch that never ends."""
    port.connect().send(put("/a", "value=1"))
    (connection,) = port.site.connections
    connection.abort()
    assert not port.member.proposals


def test_half_closed_client_still_gets_its_responses(port, read):
    client = port.connect().send(put("/a", "value=1") + get())
    client.protocol.readConnectionLost()
    port.settle()
    assert [a.status for a in read(client.output)] == [201, 200]
    assert client.end == "closed"


def test_idle_connection_is_closed_when_client_half_closes(port):
    client = port.connect()
    client.protocol.readConnectionLost()
    assert client.end == "closed"
    client.protocol.writeConnectionLost()
    client.protocol.stopProducing()


@pytest.mark.parametrize(
    ("sent", "status", "cause"),
    [
        (get()[:-2], 400, b"400 Bad Request"),
        (put("/a", "value=1")[:-1], 400, b"unexpected EOF"),
        (get("/version", "Content-Length: 3\r\n"), 200, b"etcdserver"),
        ("GET", 0, b""),
    ],
)
def test_request_cut_off_by_a_half_close_is_answered_if_its_request_line_arrived(
    port, read, sent, status, cause
):
    client = port.connect().send(sent)
    client.protocol.readConnectionLost()
    responses = read(client.output)
    assert [a.status for a in responses] == ([status] if status else [])
    assert all(cause in a.body for a in responses)
    assert client.end != "open"


@pytest.mark.parametrize(
    ("sent", "says_so"),
    [
        (get("/version", "Content-Length: 3\r\n"), True),
        (
            put("/a", "").replace("Content-Length: 0", "Transfer-Encoding: chunked"),
            True,
        ),
        (put("/a", "value=1")[:-1], False),  # etcd omits the header here too
        (get("/version"), False),
    ],
)
def test_response_to_a_truncated_body_sets_connection_close_as_etcd_does(
    port, sent, says_so
):
    client = port.connect().send(sent)
    client.protocol.readConnectionLost()
    port.settle()
    assert (b"\r\nConnection: close\r\n" in client.output) == says_so
    assert client.end == "closed"


# -- member startup and shutdown -------------------------------------------------------


def test_requests_wait_until_the_member_is_ready(make_port, read):
    port = make_port(is_open=False)
    client = port.connect().send(get() + get("/v2/keys?quorum=false"))
    flood = port.connect().send("x" * 70_000)
    port.clock.pump([1] * 100)
    assert client.output == b""
    assert client.end == "open"
    assert not flood.wire.reading
    port.site.start_serving()
    assert [a.status for a in read(client.output)] == [200, 200]
    port.clock.pump([1] * 100)
    assert flood.end == "aborted"  # its request line never ended


def test_requests_allowed_during_startup_are_served_before_the_member_is_ready(
    make_port, read
):
    port = make_port(is_open=False)
    port.site.early = (b"GET /version",)
    client = port.connect().send(get("/version") * 2 + get("/v2/keys") * 2)
    port.settle()
    assert [a.status for a in read(client.output)] == [200, 200]
    half = port.connect().send(get("/version")[:-2])
    port.clock.pump([1] * 100)
    assert (client.output, half.output) == (b"", b"")
    half.send("\r\n")
    port.settle()
    assert [a.status for a in read(half.output)] == [200]
    port.site.start_serving()
    port.settle()
    assert [a.status for a in read(client.output)] == [200, 200]
    assert (client.end, half.end) == ("open", "open")


def test_drain_completes_in_flight_requests_and_closes_the_rest(port, read):
    busy = port.connect().send(put("/a", "value=1") + get())
    idle = port.connect()
    watching = port.connect().send(get("/v2/keys/x?wait=true"))
    gone: list[None] = []
    port.site.drain(5).addCallback(gone.append)
    assert watching.output.endswith(b"\r\n\r\n0\r\n\r\n")
    assert port.site.buildProtocol(None) is None
    port.settle()
    (response,) = read(busy.output)
    assert response.status == 201
    assert response["Connection"] == "close"
    assert busy.end == "half", "a reset could discard the response"
    port.clock.advance(LAST_REQUEST_SECONDS)
    assert (idle.end, watching.end) == ("closed", "closed")
    for client in (idle, watching):
        client.lose()
    assert not gone
    busy.lose()
    assert gone == [None]
    assert not port.clock.getDelayedCalls()


@pytest.mark.parametrize("before", [b"", get(), get("/v2/keys/x?wait=true")])
def test_drain_serves_the_request_that_is_on_its_way(port, read, before):
    client = port.connect().send(before)
    port.site.drain(5)
    port.clock.advance(LAST_REQUEST_SECONDS / 2)
    client.send(put("/a", "value=1"))
    port.settle()
    response = read(client.output)[-1]
    assert (response.status, response["Connection"]) == (201, "close")
    assert client.end == "closed"


@pytest.mark.parametrize("sent", [9, -1])
def test_drain_waits_for_the_rest_of_a_request(port, read, sent):
    request = put("/a", "value=1")
    client = port.connect().send(request[:sent])
    port.site.drain(5)
    port.clock.advance(2 * LAST_REQUEST_SECONDS)
    client.send(request[sent:])
    port.settle()
    (response,) = read(client.output)
    assert (response.status, client.end) == (201, "closed")


def test_drain_aborts_connections_after_its_timeout(port):
    client = port.connect().send(put("/a", "value=1"))
    gone: list[None] = []
    port.site.drain(5).addCallback(gone.append)
    port.clock.advance(5)
    assert client.end == "aborted"
    client.lose()
    assert gone == [None]


def test_graceful_shutdown_without_connections_completes_immediately(port):
    gone: list[None] = []
    port.site.drain(5).addCallback(gone.append)
    assert gone == [None]


# -- internal errors -------------------------------------------------------------------


@pytest.mark.parametrize("later", [False, True])
def test_handler_exception_is_logged_and_returns_500(
    port, read, logged_failures, later
):
    def broken(request: object) -> Deferred:
        if later:
            failing: Deferred = Deferred()
            port.clock.callLater(1, failing.errback, ZeroDivisionError())
            return failing
        raise ZeroDivisionError

    port.site.keys = broken
    client = port.connect().send(get("/v2/keys") + get())
    port.clock.advance(1)
    (response,) = read(client.output)
    assert response.status == 500
    assert client.end == "closed"
    assert [f.type for f in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_error_while_sending_a_response_aborts_the_connection(port, logged_failures):
    waiting: Deferred = Deferred()
    port.site.keys = lambda request: waiting
    client = port.connect().send(get("/v2/keys"))
    waiting.callback(Response(999, b"", b""))
    assert client.end == "aborted"
    assert [f.type for f in logged_failures] == [KeyError]
    logged_failures.clear()
