"""Tests for kvctl's endpoint URLs and request paths."""

import pytest

from kvd.cli.kvctl.apis.v2_keys import escape_path
from kvd.net.endpoint import parse_endpoint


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
        ("http://m1.example.:5", "http://m1.example.:5", ("http", "m1.example.", 5)),
        ("//h:1", "http://h:1", ("http", "h", 1)),
        ("h", "http://h:2379", ("http", "h", 2379)),
        ("[::1]/a", "http://[::1]:2379/a", ("http", "::1", 2379)),
        ("h:1", "http://h:1", ("http", "h", 1)),
    ],
)
def test_endpoint_is_parsed_into_scheme_host_and_port(text, url, place):
    endpoint = parse_endpoint(text)
    assert endpoint.url == url
    assert (endpoint.scheme, endpoint.host, endpoint.port) == place


@pytest.mark.parametrize(
    "text",
    [
        ",",
        ":1",
        "http://",
        "ftp://h:1",
        "http://h:x",
        "http://h:65537",
        "http://a b",
        "http://h:1?q",
        "http://u:sesame@h:1",
        "https://u:sesame@h:1/?q",
    ],
)
def test_malformed_endpoint_is_rejected(kvctl, text):
    status, _, err = kvctl("--endpoints", text, "get", "a")
    assert status == 1
    assert "expected http[s]://host:port" in err
    assert "sesame" not in err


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
