"""Tests that endpoint URLs are parsed as Go and etcdctl parse them."""

from __future__ import annotations

import pytest

from kvd.cli.kvctl.endpoint import escape_path, parse_endpoint


@pytest.mark.parametrize(
    ("text", "url", "place"),
    [
        ("http://h:1", "http://h:1", ("http", "h", 1)),
        ("HTTPS://h", "HTTPS://h", ("https", "h", 443)),
        ("http://h:", "http://h:", ("http", "h", 80)),
        ("http://[::1]:5", "http://[::1]:5", ("http", "::1", 5)),
        *(
            (url, url, ("http", "fe80::1%eth0", 5))
            for url in ("http://[fe80::1%25eth0]:5", "http://[fe80::1%eth0]:5")
        ),
        ("http://m1.example.:5", "http://m1.example.:5", ("http", "m1.example", 5)),
        ("//h:1", "http://h:1", ("http", "h", 1)),
        ("h", "http://h", ("http", "h", 80)),
        ("", "http://", ("http", "", 80)),
        ("http://", "http://", ("http", "", 80)),
        ("h:1", "h:1", ("h", "", 0)),  # Go treats "h" as the scheme
        ("ftp://h:1", "ftp://h:1", ("ftp", "h", 1)),
    ],
)
def test_endpoint_is_parsed_into_scheme_host_and_port(text, url, place):
    endpoint = parse_endpoint(text)
    assert endpoint.url == url
    assert (endpoint.scheme, endpoint.host, endpoint.port) == place


_USER = "an endpoint URL must not contain credentials; use --username"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("127.0.0.1:2", "endpoint 127.0.0.1:2: expected scheme://host:port"),
        (":1", "endpoint :1: expected scheme://host:port"),
        ("http://h:x", "endpoint http://h:x: expected scheme://host:port"),
        ("http://a b", "endpoint http://a b: expected scheme://host:port"),
        ("http://u:p@h:1", _USER),
        ("https://u:p@h:1/?q", _USER),
        ("http://h:1?q", "endpoint http://h:1?q: expected scheme://host:port"),
        ("http://ü:1", "endpoint http://ü:1: expected scheme://host:port"),
    ],
)
def test_malformed_endpoint_is_rejected(text, problem):
    with pytest.raises(ValueError) as caught:
        parse_endpoint(text)
    assert str(caught.value) == problem


def test_endpoint_may_have_a_path_prefix():
    assert parse_endpoint("http://h:1/etcd/").prefix == "/etcd"
    assert parse_endpoint("http://h:1/").prefix == ""


def test_unix_socket_endpoint_accepts_host_port_or_absolute_path():
    assert parse_endpoint("unix://localhost:2379").socket_path == "localhost:2379"
    absolute = parse_endpoint("unix:///run/kvd.sock")
    assert absolute.socket_path == "/run/kvd.sock"
    assert absolute.prefix == ""
    assert parse_endpoint("http://h:1").socket_path == ""


@pytest.mark.parametrize(
    ("path", "target"),
    [
        ("/v2/keys/a", "/v2/keys/a"),
        ("/v2/keys/a/", "/v2/keys/a/"),
        ("/v2/keys//a/./b/../c", "/v2/keys/a/c"),
        ("/v2/keys/a b?c#d%", "/v2/keys/a%20b%3Fc%23d%25"),
        ("/v2/keys/€", "/v2/keys/%E2%82%AC"),
        ("/v2/keys/\udcff", "/v2/keys/%FF"),  # an invalid UTF-8 byte
        ("/v2/keys/!*'()$&+,;=@", "/v2/keys/%21%2A%27%28%29$&+,;=@"),
    ],
)
def test_a_path_is_cleaned_and_escaped_as_go_does(path, target):
    assert escape_path(path) == target
