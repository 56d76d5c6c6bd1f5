"""Tests for detecting cross-origin requests from ``Origin``, ``Host`` and ``cors``."""

import pytest

from kvd.config import Config
from kvd.net.http.exchange import ClientIdentity
from kvd.net.http.screening import Exposure, Screen, Screening

NAMED = "https://console.example"


def is_foreign(origin, host, site="", cors=()):
    fields = {b"origin": origin.encode()} if origin else {}
    if site:
        fields[b"sec-fetch-site"] = site.encode()
    screen = Screen(Config(cors=cors))
    verdict = screen.check(ClientIdentity(), host.encode(), fields, Exposure.NONE)
    return verdict is Screening.CROSS_ORIGIN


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
    assert is_foreign(origin, host, cors=("*", NAMED)) is foreign


@pytest.mark.parametrize(
    ("output", "foreign"),
    [("same-origin", False), ("same-site", True), ("cross-site", True), ("none", True)],
)
def test_sec_fetch_site_header_takes_precedence_over_comparing_origin_and_host(
    output, foreign
):
    """The header can be trusted because scripts cannot set ``Sec-`` headers."""
    assert is_foreign(NAMED, "10.0.0.1:2379", output) is foreign


def test_http_page_is_cross_origin_to_same_host_over_https():
    assert is_foreign("http://kvd", "kvd", "cross-site")
