"""Tests for kvctl's HTTP transport. Integration tests cover it with real members."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPResponse
from io import BufferedReader, BytesIO
from itertools import islice
from unittest.mock import Mock

import pytest

from kvd.cli.kvctl.connection.transport import (
    BlockingConnection,
    BlockingTransport,
    ClientRequest,
    TransportSettings,
    curl_command,
)
from kvd.cli.kvctl.errors import (
    DeadlineExceeded,
    EndpointFailed,
    InvalidResponse,
    command_error,
)
from kvd.net.endpoint import parse_endpoint
from tests.conformance.misbehaving import EVENT, misbehaving_server
from tests.support.polling import WAIT_TIMEOUT_SECONDS


def make_transport(body_bytes_max=100, **options):
    settings = TransportSettings(20.0, dial_seconds=20.0, body_bytes_max=body_bytes_max)
    return BlockingTransport(settings, **options)


def test_request_past_its_deadline_is_not_sent_but_appears_in_debug_output():
    logged = []
    transport = make_transport(debug_log=logged.append, clock=lambda: 10.0)
    with pytest.raises(DeadlineExceeded):
        transport.send(
            parse_endpoint("http://m1:1"), ClientRequest("GET", "/v2/keys/a"), 10.0
        )
    assert logged == ["cURL Command: curl -X GET http://m1:1/v2/keys/a"]


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        (None, ""),
        (b"", " -d ''"),
        (b"value=a+b&ttl=5", " -d 'value=a+b&ttl=5'"),
        (b'{"a":"$(id) `id`"}', """ -d '{"a":"$(id) `id`"}'"""),
        (b'{"user":"ann","password":"sesame"}', ""),
    ],
)
def test_debug_output_shows_the_request_as_a_curl_command(body, shown):
    request = ClientRequest("PUT", "/v2/keys/a", body)
    line = f"cURL Command: curl -X PUT http://m1:1/v2/keys/a{shown}"
    assert curl_command(parse_endpoint("http://m1:1/"), request) == line


def test_debug_output_quotes_a_url_that_a_shell_would_split():
    request = ClientRequest("GET", "/v2/keys/$a;b?c&d")
    line = curl_command(parse_endpoint("http://m1:1"), request)
    assert line.endswith(" 'http://m1:1/v2/keys/$a;b?c&d'")


def test_debug_output_omits_login_password():
    request = ClientRequest("POST", "/v3/auth/authenticate", b'{"password":"sesame"}')
    assert "sesame" not in curl_command(parse_endpoint("http://m1:1"), request)


@pytest.mark.parametrize(("dial_seconds", "expected"), [(1, 1), (9, 9), (90, 60)])
def test_connecting_is_limited_by_the_dial_timeout_and_the_deadline(
    monkeypatch, dial_seconds, expected
):
    timeouts = []

    def time_out(_):
        raise TimeoutError

    monkeypatch.setattr(BlockingConnection, "connect", time_out)
    monkeypatch.setattr(BlockingConnection, "set_timeout", timeouts.append)
    transport = BlockingTransport(
        TransportSettings(2, dial_seconds, 1), clock=lambda: 0
    )
    with pytest.raises(EndpointFailed, match="no connection"):
        transport.send(parse_endpoint("http://m1:1"), ClientRequest("GET", "/"), 60)
    assert timeouts == [expected]


def stream_lines(how, **settings):
    with misbehaving_server() as url:
        request = ClientRequest("GET", f"/{how}", streamed=True)
        yield from (
            make_transport(**settings).send(parse_endpoint(url), request, None).lines
        )


def test_streamed_response_yields_lines_until_connection_is_lost():
    lines = stream_lines("torn", body_bytes_max=1000)
    assert next(lines) == EVENT
    with pytest.raises(EndpointFailed):
        next(lines)


@pytest.mark.parametrize("read_bytes", [1, 7, 1000])
def test_lines_are_split_wherever_reads_end(monkeypatch, read_bytes):
    body = b"HTTP/1.1 200 OK\r\n\r\nfirst\r line\n\n\nb\nthird line\ntorn"
    response = HTTPResponse(Mock(makefile=lambda _: BufferedReader(BytesIO(body))))
    response.begin()
    monkeypatch.setattr("kvd.cli.kvctl.connection.transport._READ_BYTES", read_bytes)
    for method in ("connect", "request"):
        monkeypatch.setattr(BlockingConnection, method, Mock())
    monkeypatch.setattr(BlockingConnection, "getresponse", lambda _: response)
    request = ClientRequest("GET", "/", streamed=True)
    transport = make_transport(body_bytes_max=8 * 12)
    lines = transport.send(parse_endpoint("http://m1:1"), request, None).lines
    assert list(islice(lines, 3)) == [b"first\r line\n", b"b\n", b"third line\n"]
    with pytest.raises(EndpointFailed, match="closed the response stream"):
        next(lines)


def test_stream_that_may_not_idle_times_out():
    request = ClientRequest("GET", "/silent", streamed=True, may_idle=False)
    with misbehaving_server() as url:
        transport = make_transport(clock=lambda: 0.0)
        response = transport.send(parse_endpoint(url), request, 2.0)
        with pytest.raises(EndpointFailed, match="no response"):
            next(response.lines)


def test_response_size_limit_applies_to_each_line_of_a_streamed_response():
    with pytest.raises(InvalidResponse, match="larger than 10 bytes"):
        next(stream_lines("torn", body_bytes_max=80))


def test_redirect_is_reported_and_not_followed():
    transport = make_transport()
    with (
        misbehaving_server() as url,
        pytest.raises(EndpointFailed, match="localhost/whoami"),
    ):
        transport.send(parse_endpoint(url), ClientRequest("GET", "/there"), None)
    transport.close()


@pytest.mark.parametrize("streamed", [False, True])
def test_failed_response_closes_its_socket_without_the_garbage_collector(streamed):
    """After ``Connection: close``, the socket belongs to http.client's response."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as pool,
    ):

        def respond():
            peer, _ = listener.accept()
            peer.recv(1000)
            peer.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + bytes(1000))
            return peer

        accepted = pool.submit(respond)
        endpoint = parse_endpoint(f"http://127.0.0.1:{listener.getsockname()[1]}")
        request = ClientRequest("GET", "/", streamed=streamed)
        with pytest.raises(InvalidResponse) as kept_with_its_frames:
            list(make_transport().send(endpoint, request, None).lines)
        with accepted.result() as peer, suppress(ConnectionResetError):
            peer.settimeout(WAIT_TIMEOUT_SECONDS)
            assert peer.recv(1) == b"", kept_with_its_frames


def test_request_that_times_out_resets_its_connection():
    """A member still serves a write that is followed by an ordinary close."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoint = parse_endpoint(f"http://127.0.0.1:{listener.getsockname()[1]}")
        with pytest.raises(EndpointFailed, match="no response"):
            make_transport(clock=lambda: 0.0).send(
                endpoint, ClientRequest("PUT", "/v2/keys/a"), 0.3
            )
        peer, _ = listener.accept()
        with peer, pytest.raises(ConnectionResetError):
            peer.settimeout(WAIT_TIMEOUT_SECONDS)
            while peer.recv(1000):
                pass


@pytest.mark.parametrize("auth", [None, ("ann", "secret")])
def test_v3_request_without_a_token_declares_a_password(auth):
    transport = make_transport()
    transport.auth = auth
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as pool,
    ):
        endpoint = parse_endpoint(f"http://127.0.0.1:{listener.getsockname()[1]}")
        pool.submit(transport.send, endpoint, ClientRequest("POST", "/v3/kv/put"), None)
        with listener.accept()[0] as peer:
            assert (b"Has-Password: true" in peer.recv(1000)) is (auth is not None)


def test_wrong_port_is_not_suggested_for_an_endpoint_that_has_responded():
    transport = make_transport()

    def hint_after_a_closed_connection():
        with pytest.raises(EndpointFailed) as raised:
            transport.send(endpoint, ClientRequest("GET", "/closes"), None)
        return command_error(raised.value).hint

    with misbehaving_server() as url:
        endpoint = parse_endpoint(url)
        assert "peer port" in hint_after_a_closed_connection()
        transport.send(endpoint, ClientRequest("GET", "/200"), None)
        assert "peer port" not in hint_after_a_closed_connection()
