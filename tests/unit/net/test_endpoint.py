"""The syntax of endpoints, and which advertised ones a client may use."""

import pytest

from kvd.net.endpoint import may_discover, parse_endpoint


@pytest.mark.parametrize("text", ["a:1", "//a:1", "10.0.0.1:2379", "[::1]:1", "a"])
def test_missing_scheme_follows_the_tls_settings(text):
    assert parse_endpoint(text).scheme == "http"
    assert parse_endpoint(text, has_tls=True).scheme == "https"


@pytest.mark.parametrize(
    "text",
    ["u:secret@a", "ftp://:secret@a", "http://u:1/secret@a", "a?password=secret"],
)
def test_rejected_endpoint_is_not_echoed_with_its_password(text):
    with pytest.raises(ValueError, match="credentials") as caught:
        parse_endpoint(text)
    assert "secret" not in str(caught.value)


def test_bare_port_is_not_taken_for_a_host():
    with pytest.raises(ValueError, match="host:port"):
        parse_endpoint("2379")


def test_unix_endpoint_names_a_file():
    assert parse_endpoint("unix://a:0").socket_path == "a:0"
    assert parse_endpoint("unixs:///run/v3").socket_path == "/run/v3"
    assert parse_endpoint("unixs:///run/v3").server_name == "localhost"


@pytest.mark.parametrize(
    "url",
    [
        *("127.0.0.1", "127.8.9.10", "127.1", "0.0.0.0:1", "unix:///run/kvd"),
        *("localhost", "LocalHost.", "kvd.localhost"),
        *("[::1]", "[0:0:0:0:0:0:0:1]", "[::]", "[::ffff:127.0.0.1]"),
    ],
)
def test_loopback_url_is_discovered_only_through_a_loopback_endpoint(url):
    loopback, remote, local = map(parse_endpoint, (url, "10.0.0.1", "127.0.0.1:1"))
    assert not may_discover(loopback, [remote])
    assert may_discover(loopback, [remote, local])
    assert may_discover(local, [loopback])
    assert may_discover(remote, [loopback])


@pytest.mark.parametrize(
    "host", ["127.example", "127.0.0.1.example", "localhost.example", "[fe80::1%25lo]"]
)
def test_host_that_only_resembles_loopback_is_discovered(host):
    assert may_discover(parse_endpoint(host), [parse_endpoint("10.0.0.1")])
