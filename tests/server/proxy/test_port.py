"""Requests that the proxy serves itself, checked in the same order as in etcd."""

from __future__ import annotations

import pytest

from tests.server.proxy.conftest import ONE, TWO

ORIGIN = "Access-Control-Allow-Origin"


def test_proxy_config_endpoint_lists_the_member_endpoints(harness, make_harness):
    response = make_harness(ONE, TWO).fetch("GET /v2/config/local/proxy")
    assert response.status == 200
    assert response.body == f'{{"endpoints":["{ONE}","{TWO}"]}}\n'.encode()
    assert response["Content-Type"] == "text/plain; charset=utf-8"
    assert response[ORIGIN] == "*"
    harness.endpoints.replace([])
    assert harness.fetch("GET /v2/config/local/proxy").body == b'{"endpoints":[]}\n'


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE", "HEAD"])
def test_proxy_config_endpoint_rejects_writes(harness, method):
    response = harness.fetch(f"{method} /v2/config/local/proxy")
    assert response.status == 405
    assert response["Allow"] == "GET"
    assert not harness.upstream.requests


@pytest.mark.parametrize("path", ["/v2/config/local/proxy/", "/v2/config/local/log"])
def test_paths_that_the_proxy_does_not_serve_itself_are_forwarded(harness, path):
    harness.send(f"GET {path}")
    assert harness.upstream.last.request.target == path.encode()


@pytest.mark.parametrize("path", ["/v2/keys/a", "/nowhere", "/v2/config/local/proxy"])
def test_options_request_is_served_by_the_proxy(harness, path):
    response = harness.fetch(f"OPTIONS {path}")
    assert (response.status, response.body) == (200, b"")
    assert response[ORIGIN] == "*"
    assert not harness.upstream.requests


def test_options_request_with_an_asterisk_target_is_served_by_the_proxy(harness):
    response = harness.fetch("OPTIONS *")
    assert response.status == 200
    assert response[ORIGIN] is None


@pytest.mark.parametrize("method", ["GET", "PUT", "OPTIONS"])
def test_path_with_a_double_slash_is_redirected_even_by_a_read_only_proxy(
    make_harness, method
):
    for mode in ("on", "readonly"):
        harness = make_harness(ONE, proxy=mode)
        response = harness.fetch(f"{method} /v2//keys/a?x=1")
        assert response.status == 301
        assert response["Location"] == "/v2/keys/a?x=1"
        assert response[ORIGIN] is None
        assert not harness.upstream.requests


def test_connect_method_is_rejected(harness, read):
    client = harness.connect().send("CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n")
    (response,) = read(client.output)
    assert response.status == 404
    assert response[ORIGIN] is None
    assert not harness.upstream.requests


@pytest.mark.parametrize("method", ["HEAD", "PUT", "POST", "DELETE", "OPTIONS", "get"])
def test_read_only_proxy_rejects_everything_but_get(make_harness, method):
    harness = make_harness(ONE, proxy="readonly")
    for path in ("/v2/keys/a", "/v2/config/local/proxy"):
        response = harness.fetch(f"{method} {path}")
        assert (response.status, response.body) == (501, b"")
        assert [name for name, _ in response.headers if name != "Content-Length"] == [
            "Date"
        ]
        assert (response["Content-Length"] is None) == (method == "HEAD")
    assert not harness.upstream.requests


def test_read_only_proxy_forwards_get(make_harness):
    harness = make_harness(ONE, proxy="readonly")
    harness.send("GET /v2/keys/a")
    assert harness.upstream.last.url == ONE


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "OPTIONS"])
def test_proxy_serves_its_own_metrics_for_any_http_method_and_in_read_only_mode(
    make_harness, method
):
    for mode in ("on", "readonly"):
        harness = make_harness(ONE, proxy=mode)
        response = harness.fetch(f"{method} /metrics")
        assert response.status == 200
        assert response.body == (b"" if method == "HEAD" else b"# the page\n")
        assert response["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
        assert response[ORIGIN] is None
        assert not harness.upstream.requests


def test_cors_headers_come_from_the_proxy_not_the_member(make_harness, read):
    harness = make_harness(ONE, cors=("http://a.example",))
    for origin, reported in (("http://a.example", True), ("http://b.example", False)):
        client = harness.send(f"GET /a\r\nOrigin: {origin}\r\n")
        harness.upstream.last.respond(200, b"", length=0)
        (response,) = read(client.output)
        assert response[ORIGIN] == (origin if reported else None)


def test_same_origin_response_gets_no_cors_headers(make_harness, read):
    harness = make_harness(ONE, cors=("*",))
    client = harness.send("GET /ui/api/me\r\nOrigin: http://b.example\r\n")
    fields = ((b"Cross-Origin-Resource-Policy", b"same-origin"),)
    harness.upstream.last.respond(200, b"", fields, length=0)
    (response,) = read(client.output)
    assert response.headers == [
        ("Content-Length", "0"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
    ]


def test_cross_origin_write_requires_an_allowed_origin(make_harness):
    """A proxy cannot check passwords, and an etcd behind it does not check origins."""
    harness = make_harness(ONE, cors=("*", "http://a.example"))
    for method in ("PUT", "POST", "DELETE"):
        head = f"{method} /v2/keys/a\r\nAuthorization: Basic eA==\r\nOrigin: http://"
        assert harness.fetch(f"{head}b.example\r\n").status == 403
        assert not harness.upstream.requests
        harness.send(f"{head}a.example\r\n")
        assert harness.upstream.requests.pop().request.method == method.encode()
    harness.send("GET /v2/keys/a\r\nOrigin: http://b.example\r\n")
    assert harness.upstream.requests


def test_web_ui_files_are_served_locally_and_its_api_is_forwarded(
    harness, make_harness
):
    browser = "GET /\r\nAccept: text/html\r\n"
    assert harness.fetch(browser)["Location"] == "ui/"
    page = harness.fetch("GET /ui/")
    assert page.body.startswith(b"<!doctype html>")
    assert page["Content-Security-Policy"]
    assert not harness.upstream.requests
    harness.send("GET /ui/api/me")
    assert harness.upstream.requests.pop().request.target == b"/ui/api/me"
    harness = make_harness(ONE, ui="off")
    harness.send(browser)
    harness.send("GET /ui/")
    assert len(harness.upstream.requests) == 2


def test_host_outside_the_whitelist_is_rejected(make_harness):
    harness = make_harness(ONE, host_whitelist=("elsewhere",))
    assert harness.fetch("GET /v2/keys/a").status == 421
    assert not harness.upstream.requests


def test_connection_limit_also_applies_to_watches(make_harness, read):
    harness = make_harness(ONE, connections_max=1)
    first = harness.send("GET /v2/keys/a?wait=true")
    harness.upstream.last.respond()
    assert first.output
    second = harness.send("GET /v2/keys/a?wait=true")
    assert second.output.startswith(b"HTTP/1.1 503 Service Unavailable\r\n")
    assert len(harness.upstream.requests) == 1
    second.lose()
    first.lose()
    harness.send("GET /v2/keys/a?wait=true")
    assert len(harness.upstream.requests) == 2


@pytest.mark.parametrize(
    ("options", "head", "status"),
    [
        ({"header_bytes_max": 1024}, f"GET /a\r\nA: {'a' * 1024}\r\n", 431),
        ({"header_count_max": 8}, "GET /a\r\n" + "A: a\r\n" * 8, 431),
        ({"request_line_bytes_max": 256}, f"GET /{'a' * 256}", 431),
    ],
)
def test_proxy_enforces_the_same_request_limits_as_a_member(
    make_harness, options, head, status
):
    harness = make_harness(ONE, **options)
    client = harness.send(head)
    assert client.output.startswith(b"HTTP/1.1 %d " % status)
    assert not harness.upstream.requests


def test_header_timeout_gives_408(make_harness):
    harness = make_harness(ONE, header_timeout=1000)
    client = harness.connect().send("GET /a HTTP/1.1\r\n")
    harness.clock.pump([1, 1])
    assert client.output.startswith(b"HTTP/1.1 408 Request Timeout\r\n")
