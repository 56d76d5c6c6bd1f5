"""Pages that may write, by their origin, the host they ask, and the option cors."""

import pytest

from kvd.net.http.origins import OriginPolicy

NAMED = "https://console.example"


@pytest.mark.parametrize(
    ("origin", "host", "foreign"),
    [
        ("", "kvd:2379", False),  # no browser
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
def test_a_page_is_foreign_unless_its_site_is_asked_or_named(origin, host, foreign):
    origins = OriginPolicy(("*", NAMED))
    assert origins.is_cross_origin(origin.encode(), host.encode(), ()) is foreign


@pytest.mark.parametrize(
    ("said", "foreign"),
    [("same-origin", False), ("same-site", True), ("cross-site", True), ("none", True)],
)
def test_the_browser_knows_its_site_behind_a_proxy(said, foreign):
    """Scripts cannot set a field that begins with Sec-."""
    fields = ((b"host", b"10.0.0.1:2379"), (b"sec-fetch-site", said.encode()))
    origin = b"https://console.example"
    assert OriginPolicy(()).is_cross_origin(origin, b"10.0.0.1:2379", fields) is foreign


def test_a_page_without_tls_is_foreign_to_the_same_host_with_it():
    fields = ((b"sec-fetch-site", b"cross-site"),)
    assert OriginPolicy(()).is_cross_origin(b"http://kvd", b"kvd", fields)
