"""Tests for the port's HTTP routes when they are requested over HTTP/2."""

import json

import pytest
from OpenSSL import SSL
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.features.metrics_port import MetricsPort
from kvd.net.http.common_responses import EMPTY
from kvd.net.http2.frames import PREFACE
from kvd.net.tls.contexts import _select_protocol
from kvd.net.tls.rejections import VerifiedConnection
from tests.support.client_port import Wire
from tests.unit.net.http2.client import Http2Client

FORM = [("content-type", "application/x-www-form-urlencoded")]


@pytest.fixture
def client(port):
    return Http2Client(port)


def test_v2_key_can_be_written_and_read_over_http2(client):
    written = client.fetch("PUT", "/v2/keys/a", b"value=1", FORM)
    assert written.status == 201
    assert written.ended
    assert json.loads(written.body)["node"]["value"] == "1"
    read = client.fetch("GET", "/v2/keys/a?quorum=true")
    assert json.loads(read.body)["node"]["value"] == "1"
    assert read.head["x-etcd-index"] == "1"
    assert read.head["content-length"] == str(len(read.body))
    assert read.head["date"] == "Tue, 14 Nov 2023 22:13:20 GMT"
    assert not {"connection", "transfer-encoding"} & set(read.head)


def test_head_response_has_no_body(client):
    response = client.fetch("HEAD", "/v2/keys/")
    assert response.status == 200
    assert response.ended
    assert not response.body


def test_long_poll_responds_when_the_key_changes(client):
    stream = client.begin(
        [
            (":method", "GET"),
            (":scheme", "http"),
            (":path", "/v2/keys/a?wait=true"),
            (":authority", "kvd"),
        ],
        last=True,
    )
    client.settle()
    assert not client.responses[stream].ended
    client.fetch("PUT", "/v2/keys/a", b"value=1", FORM)
    assert client.responses[stream].ended
    assert json.loads(client.responses[stream].body)["action"] == "set"


def test_resetting_the_stream_cancels_its_watch(client, port):
    stream = client.begin(
        [
            (":method", "GET"),
            (":scheme", "http"),
            (":path", "/v2/keys/a?wait=true&stream=true"),
            (":authority", "kvd"),
        ],
        last=True,
    )
    client.settle()
    for value in (b"value=1", b"value=2"):
        client.fetch("PUT", "/v2/keys/a", value, FORM)
    assert client.responses[stream].body.count(b'"action":"set"') == 2
    assert port.site.calls
    client.h2.reset_stream(stream)
    client.iterate()
    assert not port.site.calls


def test_request_body_is_ignored_if_the_route_does_not_use_one(client):
    response = client.fetch("GET", "/version", b"x" * 100_000)
    assert response.status == 200
    assert response.ended


def test_oversized_form_is_rejected_before_it_is_complete(make_port):
    client = Http2Client(make_port(max_v2_request_bytes=100_000))
    response = client.fetch("PUT", "/v2/keys/a", b"value=" + b"x" * 200_000, FORM)
    assert response.status == 400
    assert response.ended


def test_host_not_in_whitelist_gets_421(make_port):
    client = Http2Client(make_port(host_whitelist=("elsewhere",)))
    assert client.fetch("GET", "/version").status == 421


@pytest.mark.parametrize(
    "host",
    [
        [],  # allowed by RFC 9113 8.3.1, and used by HAProxy's health check
        [(":authority", "")],
        [(":authority", "a/b c")],  # etcd does not validate it in HTTP/2
        [("host", "kvd")],
    ],
)
def test_http2_request_needs_no_authority(make_port, host):
    head = [(":method", "GET"), (":scheme", "http"), (":path", "/health"), *host]
    for hosts, status in (((), 200), (("kvd",), 200 if "kvd" in str(host) else 421)):
        client = Http2Client(make_port(host_whitelist=hosts))
        client.h2.config.validate_outbound_headers = False
        stream = client.begin(head, last=True)
        client.settle()
        assert client.responses[stream].status == status


def test_http1_still_requires_host_after_http2_request_without_one(port):
    client = Http2Client(port)
    client.h2.config.validate_outbound_headers = False
    client.begin(
        [(":method", "GET"), (":scheme", "http"), (":path", "/version"), ("a", "b")],
        last=True,
    )
    rejected = port.connect().send("GET /version HTTP/1.1\r\na: b\r\n\r\n")
    assert rejected.output.startswith(b"HTTP/1.1 400 ")


def test_allowed_origin_gets_cors_headers_over_http2(make_port):
    client = Http2Client(make_port(cors=("http://a",)))
    response = client.fetch("GET", "/version", fields=[("origin", "http://a")])
    assert response.head["access-control-allow-origin"] == "http://a"


def test_expect_100_continue_gets_an_interim_response(client):
    fields = [
        (":method", "PUT"),
        (":scheme", "http"),
        (":path", "/v2/keys/a"),
        (":authority", "kvd"),
        *FORM,
        ("expect", "100-continue"),
    ]
    stream = client.begin(fields)
    assert client.responses[stream].header_blocks == [{":status": "100"}]
    client.send(stream, b"value=1", last=True)
    client.settle()
    assert client.responses[stream].header_blocks[1][":status"] == "201"
    # As in etcd, only HTTP/1 rejects other expectations.
    other = client.begin([*fields[:-1], ("expect", "something")])
    client.send(other, b"value=1", last=True)
    client.settle()
    assert client.responses[other].status == 200


def test_watches_do_not_use_up_a_limit_that_other_requests_need(make_port):
    client = Http2Client(make_port(connections_max=1))
    watch = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/v2/keys/a?wait=true"),
        (":authority", "kvd"),
    ]
    client.begin(watch, last=True)
    client.settle()
    assert client.fetch("GET", "/health").status == 200


def test_overdue_request_body_gets_408(make_port):
    port = make_port(body_timeout=5000)
    client = Http2Client(port)
    stream = client.begin(
        [
            (":method", "PUT"),
            (":scheme", "http"),
            (":path", "/v2/keys/a"),
            (":authority", "kvd"),
            *FORM,
        ]
    )
    for _ in range(12):
        port.clock.advance(1)
    client.iterate()
    assert client.responses[stream].status == 408
    assert client.fetch("GET", "/version").status == 200


def test_port_without_http2_support_closes_a_connection_that_sends_the_preface():
    port = MetricsPort(
        config=Config(),
        handler=lambda _request: EMPTY,
        clock=Clock(),
        wall_time_ns=lambda: 0,
    )
    port.start_serving()
    wire = Wire()
    connection = port.buildProtocol(IPv4Address("TCP", "", 1))
    connection.makeConnection(wire)
    connection.dataReceived(PREFACE)
    assert (bytes(wire.written), wire.end) == (b"", "closed")


def test_alpn_selects_a_protocol_that_the_port_supports():
    context = SSL.Context(SSL.TLS_METHOD)
    for speaks_http2, offered, chosen in (
        (True, [b"http/1.1", b"h2"], b"h2"),
        (False, [b"h2", b"http/1.1"], b"http/1.1"),
        (True, [b"http/1.1"], b"http/1.1"),
        (False, [b"h2"], SSL.NO_OVERLAPPING_PROTOCOLS),
    ):
        connection = VerifiedConnection(context, speaks_http2=speaks_http2)
        assert _select_protocol(connection, offered) == chosen
