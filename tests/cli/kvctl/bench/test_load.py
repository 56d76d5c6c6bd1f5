"""Tests for the benchmark's load generator, using fake connections."""

from __future__ import annotations

from threading import Barrier, Event, Timer

import pytest

from kvd.cli.kvctl.bench.load import (
    ERRORS_MAX,
    LoadGenerator,
    LoadResult,
    encode_common_headers,
    encode_request,
)
from kvd.cli.kvctl.endpoint import parse_endpoint
from kvd.cli.kvctl.transport import Request

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
GET = Request("GET", "/v2/keys/a")
SECONDS = 30
CREDENTIALS = {"Authorization": "Basic eA=="}
HEADERS = encode_common_headers(parse_endpoint("http://m1"), CREDENTIALS)


class FakeConnection:
    """
    A fake socket connection with scripted responses.

    :param chunks: the chunks that ``recv`` returns. An exception is raised instead.
    """

    def __init__(self, *chunks, refused=None):
        self.chunks = list(chunks)
        self.refused = refused
        self.sent = []
        self.seconds = None
        self.closed = False
        self.sock = self

    def set_timeout(self, seconds):
        self.seconds = seconds

    def connect(self):
        if self.refused is not None:
            raise self.refused

    def sendall(self, data):
        self.sent.append(data)

    def recv(self, _):
        if not self.chunks:
            return b""
        chunk = self.chunks.pop(0)
        if isinstance(chunk, Exception):
            raise chunk
        return chunk

    def close(self):
        self.closed = True


class FakeTransport:
    """
    A fake transport that hands out prepared connections and records the endpoints.
    """

    def credential_headers(self, _request):
        return CREDENTIALS

    def __init__(self, *connections):
        self.connections = list(connections)
        self.endpoints = []

    def new_connection(self, endpoint):
        self.endpoints.append(endpoint.url)
        return self.connections.pop(0)


def run_load(*connections, requests, clients=1, endpoints=("http://m1", "http://m2")):
    transport, result = FakeTransport(*connections), LoadResult()
    parsed = [parse_endpoint(item) for item in endpoints]
    LoadGenerator(transport, parsed, clients, 10.0, iter([GET] * requests), result).run(
        print
    )
    assert all(item.closed for item in connections)
    return result, transport.endpoints


def test_benchmark_client_sends_its_next_request_only_after_the_previous_response():
    connection = FakeConnection(OK[:10], OK[10:], OK)
    result, _ = run_load(connection, requests=2)
    assert connection.sent == [encode_request(GET, HEADERS)] * 2
    assert connection.chunks == []
    assert connection.seconds == 10
    assert (result.latencies.total(), result.errors) == (2, {})
    assert result.elapsed_seconds > 0


def test_chunked_response_is_parsed_when_received_byte_by_byte():
    chunked = OK.replace(b"Content-Length: 2", b"Transfer-Encoding: chunked")
    data = chunked.replace(b"ok", b"2;x=y\r\nok\r\n0\r\n\r\n") + OK
    result, _ = run_load(FakeConnection(*(bytes([item]) for item in data)), requests=2)
    assert (result.latencies.total(), result.errors) == (2, {})


def test_clients_are_spread_over_the_endpoints():
    barrier = Barrier(4)  # stops one client from taking all the requests

    class BarrierConnection(FakeConnection):
        def connect(self):
            barrier.wait(SECONDS)

    result, endpoints = run_load(
        *(BarrierConnection(OK) for _ in range(4)), requests=4, clients=4
    )
    assert result.latencies.total() == 4
    assert sorted(endpoints) == ["http://m1"] * 2 + ["http://m2"] * 2


@pytest.mark.parametrize(
    ("lost", "why"),
    [
        (
            FakeConnection(refused=ConnectionRefusedError(111, "Connection refused")),
            "refused",
        ),
        (FakeConnection(), "the connection was closed"),
        (FakeConnection(TimeoutError("timed out")), "timed out"),
        (FakeConnection(b"SSH-2.0\r\n\r\n"), "HTTP"),
    ],
)
def test_connection_failure_counts_as_error_and_tries_next_endpoint(lost, why):
    result, endpoints = run_load(lost, FakeConnection(OK), requests=2)
    assert endpoints == ["http://m1", "http://m2"]
    assert result.latencies.total() == 1
    assert [why in item for item in result.errors] == [True], result.errors


def test_server_error_is_counted_by_http_status():
    result, _ = run_load(FakeConnection(OK.replace(b"200", b"500"), OK), requests=2)
    assert result.errors == {"status 500": 1}
    assert result.latencies.total() == 1


def test_interrupted_benchmark_stops_sending_requests():
    result = LoadResult()
    connection = FakeConnection(*[OK] * 1000)

    def requests():
        while True:
            yield GET

    def interrupt(_):
        raise KeyboardInterrupt

    load = LoadGenerator(
        FakeTransport(connection),
        [parse_endpoint("http://m1")],
        1,
        10.0,
        requests(),
        result,
    )
    with pytest.raises(KeyboardInterrupt):
        load.run(interrupt)
    assert load._next_request() is None


def test_interrupted_benchmark_waits_for_in_flight_requests():
    result, connection, sent, answered = (
        LoadResult(),
        FakeConnection(),
        Event(),
        Event(),
    )
    connection.recv = lambda _: sent.set() or (answered.wait(SECONDS) and OK)

    def interrupt(_):
        assert sent.wait(SECONDS)
        Timer(0.05, answered.set).start()
        raise KeyboardInterrupt

    endpoints = [parse_endpoint("http://m1")]
    with pytest.raises(KeyboardInterrupt):
        LoadGenerator(
            FakeTransport(connection), endpoints, 1, 10.0, iter([GET]), result
        ).run(interrupt)
    assert result.finished_count == 1


def test_number_of_distinct_error_messages_is_limited():
    result = LoadResult()
    for number in range(ERRORS_MAX + 5):
        result.record_error(f"error {number}")
    result.record_error("error 1")
    assert len(result.errors) == ERRORS_MAX + 1
    assert result.errors["other errors"] == 5
    assert result.errors["error 1"] == 2


def test_encoded_request_has_host_auth_and_content_headers():
    request = Request("PUT", "/v2/keys/a", b"value=1")
    assert encode_request(request, HEADERS) == (
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: m1\r\nUser-Agent: kvctl\r\n"
        b"Authorization: Basic eA==\r\n"
        b"Content-Type: application/x-www-form-urlencoded\r\n"
        b"Content-Length: 7\r\n\r\nvalue=1"
    )
    assert encode_common_headers(parse_endpoint("http://[::1%25lo]:2379"), {}) == (
        b"Host: [::1]:2379\r\nUser-Agent: kvctl\r\n"
    )
    assert encode_common_headers(parse_endpoint("unix:///run/kvd"), {}).startswith(
        b"Host: localhost\r\n"
    )
