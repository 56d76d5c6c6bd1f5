"""Tests for detecting cross-origin requests from ``Origin``, ``Host`` and ``cors``."""

import pytest

from kvd.net.http.screening import OriginPolicy

NAMED = "https://console.example"


@pytest.mark.parametrize(
    ("origin", "host", "foreign"),
    [
        ("", "kvd:2379", False),  # not a browser
        ("http://kvd:2379", "kvd:2379", False),
        ("http://KVD:2379", "Kvd:2379", False),
        ("http://[::1]:2379", "[::1]:2379", False),
        ("https://kvd", "kvd", False),
        ("https://kvd", "kvd:443", False),  # as some proxies write it
        ("http://kvd", "kvd:80", False),
        (NAMED, "kvd:2379", False),
        ("http://kvd", "kvd:443", True),
        ("http://kvd", "kvd:2379", True),
        ("http://kvd:2380", "kvd:2379", True),
        ("http://kvd:2379.evil.example", "kvd:2379", True),
        ("http://evil.example", "kvd:2379", True),
        ("http://console.example", "kvd:2379", True),
        ("moz-extension://4f3c", "kvd:2379", True),
        ("null", "kvd:2379", True),
        ("null", "null", True),
        ("http://", "", True),
        ("*", "kvd:2379", True),
    ],
)
def test_origin_must_match_the_host_or_be_listed_in_cors(origin, host, foreign):
    origins = OriginPolicy(("*", NAMED))
    assert origins.is_cross_origin(origin.encode(), host.encode(), ()) is foreign


@pytest.mark.parametrize(
    ("output", "foreign"),
    [("same-origin", False), ("same-site", True), ("cross-site", True), ("none", True)],
)
def test_sec_fetch_site_header_takes_precedence_over_comparing_origin_and_host(
    output, foreign
):
    """The header can be trusted because scripts cannot set ``Sec-`` headers."""
    fields = ((b"host", b"10.0.0.1:2379"), (b"sec-fetch-site", output.encode()))
    origin = b"https://console.example"
    assert OriginPolicy(()).is_cross_origin(origin, b"10.0.0.1:2379", fields) is foreign


def test_http_page_is_cross_origin_to_same_host_over_https():
    fields = ((b"sec-fetch-site", b"cross-site"),)
    assert OriginPolicy(()).is_cross_origin(b"http://kvd", b"kvd", fields)
