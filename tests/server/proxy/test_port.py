"""Requests that the proxy serves itself, checked in the same order as in etcd."""

from __future__ import annotations

import pytest

from tests.server.proxy.conftest import ONE, TWO

ORIGIN = "Access-Control-Allow-Origin"


def test_local_proxy_path_lists_the_endpoints(house, make_house):
    response = make_house(ONE, TWO).ask("GET /v2/config/local/proxy")
    assert response.status == 200
    assert response.body == f'{{"endpoints":["{ONE}","{TWO}"]}}\n'.encode()
    assert response["Content-Type"] == "text/plain; charset=utf-8"
    assert response[ORIGIN] == "*"
    house.endpoints.replace([])
    assert house.ask("GET /v2/config/local/proxy").body == b'{"endpoints":[]}\n'


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE", "HEAD"])
def test_local_proxy_path_rejects_writes(house, method):
    response = house.ask(f"{method} /v2/config/local/proxy")
    assert response.status == 405
    assert response["Allow"] == "GET"
    assert not house.upstream.asked


@pytest.mark.parametrize("path", ["/v2/config/local/proxy/", "/v2/config/local/log"])
def test_other_paths_are_forwarded(house, path):
    house.send(f"GET {path}")
    assert house.upstream.last.question.target == path.encode()


@pytest.mark.parametrize("path", ["/v2/keys/a", "/nowhere", "/v2/config/local/proxy"])
def test_options_request_is_served_by_the_proxy(house, path):
    response = house.ask(f"OPTIONS {path}")
    assert (response.status, response.body) == (200, b"")
    assert response[ORIGIN] == "*"
    assert not house.upstream.asked


def test_options_asterisk_is_served_by_the_proxy(house):
    response = house.ask("OPTIONS *")
    assert response.status == 200
    assert response[ORIGIN] is None


@pytest.mark.parametrize("method", ["GET", "PUT", "OPTIONS"])
def test_unclean_path_is_redirected_before_other_checks(make_house, method):
    for mode in ("on", "readonly"):
        house = make_house(ONE, proxy=mode)
        response = house.ask(f"{method} /v2//keys/a?x=1")
        assert response.status == 301
        assert response["Location"] == "/v2/keys/a?x=1"
        assert response[ORIGIN] is None
        assert not house.upstream.asked


def test_connect_method_is_rejected(house, read):
    client = house.connect().send("CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n")
    (response,) = read(client.said)
    assert response.status == 404
    assert response[ORIGIN] is None
    assert not house.upstream.asked


@pytest.mark.parametrize("method", ["HEAD", "PUT", "POST", "DELETE", "OPTIONS", "get"])
def test_read_only_proxy_rejects_everything_but_get(make_house, method):
    house = make_house(ONE, proxy="readonly")
    for path in ("/v2/keys/a", "/v2/config/local/proxy"):
        response = house.ask(f"{method} {path}")
        assert (response.status, response.body) == (501, b"")
        assert [name for name, _ in response.headers if name != "Content-Length"] == [
            "Date"
        ]
        assert (response["Content-Length"] is None) == (method == "HEAD")
    assert not house.upstream.asked


def test_read_only_proxy_forwards_get(make_house):
    house = make_house(ONE, proxy="readonly")
    house.send("GET /v2/keys/a")
    assert house.upstream.last.url == ONE


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "OPTIONS"])
def test_proxy_serves_its_own_metrics_for_any_method_and_mode(make_house, method):
    for mode in ("on", "readonly"):
        house = make_house(ONE, proxy=mode)
        response = house.ask(f"{method} /metrics")
        assert response.status == 200
        assert response.body == (b"" if method == "HEAD" else b"# the page\n")
        assert response["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
        assert response[ORIGIN] is None
        assert not house.upstream.asked


def test_cors_headers_come_from_the_proxy_not_the_member(make_house, read):
    house = make_house(ONE, cors=("http://a.example",))
    for origin, reported in (("http://a.example", True), ("http://b.example", False)):
        client = house.send(f"GET /a\r\nOrigin: {origin}\r\n")
        house.upstream.last.answer(200, b"", length=0)
        (response,) = read(client.said)
        assert response[ORIGIN] == (origin if reported else None)


def test_same_origin_response_gets_no_cors_headers(make_house, read):
    house = make_house(ONE, cors=("*",))
    client = house.send("GET /ui/api/me\r\nOrigin: http://b.example\r\n")
    fields = ((b"Cross-Origin-Resource-Policy", b"same-origin"),)
    house.upstream.last.answer(200, b"", fields, length=0)
    (response,) = read(client.said)
    assert response.headers == [
        ("Content-Length", "0"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
    ]


def test_cross_origin_write_requires_an_allowed_origin(make_house):
    """A proxy cannot check passwords, and an etcd behind it does not check origins."""
    house = make_house(ONE, cors=("*", "http://a.example"))
    for method in ("PUT", "POST", "DELETE"):
        head = f"{method} /v2/keys/a\r\nAuthorization: Basic eA==\r\nOrigin: http://"
        assert house.ask(f"{head}b.example\r\n").status == 403
        assert not house.upstream.asked
        house.send(f"{head}a.example\r\n")
        assert house.upstream.asked.pop().question.method == method.encode()
    house.send("GET /v2/keys/a\r\nOrigin: http://b.example\r\n")
    assert house.upstream.asked


def test_web_ui_files_are_served_locally_and_its_api_is_forwarded(house, make_house):
    browser = "GET /\r\nAccept: text/html\r\n"
    assert house.ask(browser)["Location"] == "ui/"
    page = house.ask("GET /ui/")
    assert page.body.startswith(b"<!doctype html>")
    assert page["Content-Security-Policy"]
    assert not house.upstream.asked
    house.send("GET /ui/api/me")
    assert house.upstream.asked.pop().question.target == b"/ui/api/me"
    house = make_house(ONE, ui="off")
    house.send(browser)
    house.send("GET /ui/")
    assert len(house.upstream.asked) == 2


def test_host_outside_the_whitelist_is_rejected(make_house):
    house = make_house(ONE, host_whitelist=("elsewhere",))
    assert house.ask("GET /v2/keys/a").status == 421
    assert not house.upstream.asked


def test_connection_limit_also_applies_to_watches(make_house, read):
    house = make_house(ONE, connections_max=1)
    first = house.send("GET /v2/keys/a?wait=true")
    house.upstream.last.answer()
    assert first.said
    second = house.send("GET /v2/keys/a?wait=true")
    assert second.said.startswith(b"HTTP/1.1 503 Service Unavailable\r\n")
    assert len(house.upstream.asked) == 1
    second.lose()
    first.lose()
    house.send("GET /v2/keys/a?wait=true")
    assert len(house.upstream.asked) == 2


@pytest.mark.parametrize(
    ("options", "head", "status"),
    [
        ({"header_bytes_max": 1024}, f"GET /a\r\nA: {'a' * 1024}\r\n", 431),
        ({"header_count_max": 8}, "GET /a\r\n" + "A: a\r\n" * 8, 431),
        ({"request_line_bytes_max": 256}, f"GET /{'a' * 256}", 431),
    ],
)
def test_member_request_limits_also_apply_to_the_proxy(
    make_house, options, head, status
):
    house = make_house(ONE, **options)
    client = house.send(head)
    assert client.said.startswith(b"HTTP/1.1 %d " % status)
    assert not house.upstream.asked


def test_header_timeout_gives_408(make_house):
    house = make_house(ONE, header_timeout=1000)
    client = house.connect().send("GET /a HTTP/1.1\r\n")
    house.clock.pump([1, 1])
    assert client.said.startswith(b"HTTP/1.1 408 Request Timeout\r\n")
