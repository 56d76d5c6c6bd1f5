"""Tests for splitting the URLs in a member's record."""

from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.base.gocompat.url_parts import split_url


@pytest.mark.parametrize(
    "url",
    [
        "http://10.0.0.1:2380",
        "HTTPS://A.Example:65535",
        "http://[FD::1]:0",
        "http://[FE80::5%25Eth0]:1",
        "http://[::1]",
        "http://a/b:1",
        "http://a:1?u@b:2",
        "http://a:1#u@b:2",
        "http://:",
        "unix://a:1",
        "unix:///run/kvd.sock",
        "a",
    ],
)
def test_ordinary_url_is_split_as_by_urlsplit(url):
    parts = urlsplit(url)
    expected = (parts.scheme, parts.netloc, parts.hostname or "", parts.port)
    assert split_url(url) == expected


@pytest.mark.parametrize(
    ("url", "host", "port"),
    [
        ("http://a:65536", "a", None),
        ("http://[10.0.0.1]:2380", "10.0.0.1", 2380),
        ("http://[]:1", "", 1),
        ("http://[fe80::1%25e%20n]:1", "fe80::1%25e%20n", 1),
    ],
)
def test_url_that_urlsplit_rejects_keeps_its_usable_parts(url, host, port):
    assert split_url(url) == ("http", url.removeprefix("http://"), host, port)


def test_credentials_are_not_part_of_a_split_url():
    assert split_url("http://user:se@cret@a:1") == ("http", "a:1", "a", 1)


@given(st.text("ab1:/[]@%?#-\N{SUPERSCRIPT TWO}"))
def test_any_text_can_be_split(text):
    assert split_url(f"http://{text}").address in text
