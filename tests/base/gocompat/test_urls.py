"""Tests for URL comparison, and for peer URL validation against etcd 3.4.23's."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.base.gocompat.urls import (
    BadUrlError,
    normalize_ip,
    normalize_peer_urls,
    parse_address,
)

VALID_URLS = [
    ("http://a:1", "http://a:1"),
    ("HTTP://a:1", "http://a:1"),
    ("http://A:1", "http://A:1"),
    (" http://a:1 ", "http://a:1"),
    ("\xa0http://a:1\u2003", "http://a:1"),
    ("http://a:", "http://a:"),
    ("http://:1", "http://:1"),
    ("http://:", "http://:"),
    ("http://[::1]:1", "http://[::1]:1"),
    ("http://[::1%25en0]:1", "http://[::1%25en0]:1"),
    ("http://[fe80::1%25e%20n]:1", "http://[fe80::1%25e%20n]:1"),
    ("http://a%c3%a9:1", "http://a%C3%A9:1"),
    ("http://\xe9:1", "http://%C3%A9:1"),
    ("http://a<b:1", "http://a<b:1"),
    ("http://a:1?q", "http://a:1?q"),
    ("http://a:1?", "http://a:1?"),
    ("http://a:1??", "http://a:1??"),
    ("http://a:1?a=b&c=%zz", "http://a:1?a=b&c=%zz"),
    ("http://a:1#", "http://a:1"),
    ("http://a:1#f", "http://a:1#f"),
    ("http://a:1#f%20g", "http://a:1#f%20g"),
    ("http://a:1#f g", "http://a:1#f%20g"),
    ("http://a:1#a[b]", "http://a:1#a[b]"),
    ("http://a:1?x#y", "http://a:1?x#y"),
    ("http://u@a:1", "http://u@a:1"),
    ("http://u:p@a:1", "http://u:p@a:1"),
    ("http://u:@a:1", "http://u:@a:1"),
    ("http://:p@a:1", "http://:p@a:1"),
    ("http://@a:1", "http://@a:1"),
    ("http://u%40:p%3a@a:1", "http://u%40:p%3A@a:1"),
    ("http://u@v@a:1", "http://u%40v@a:1"),
    ("https://a:1", "https://a:1"),
    ("unix://a:1", "unix://a:1"),
    ("unixs://a:1", "unixs://a:1"),
    ("unix://tmp:", "unix://tmp:"),
    ("http://a:99999999", "http://a:99999999"),
    ("http://a:00", "http://a:00"),
    ("http://\ufffd:1", "http://%EF%BF%BD:1"),
    ("http://[a]:1", "http://[a]:1"),
    ("http://[]:1", "http://[]:1"),
    ("http://a%2525:1", "http://a%2525:1"),
    ("http://a%25:1", "http://a%25:1"),
    ("http://u!$&'()*+,;=:p-_.~@a:1", "http://u%21$&%27%28%29%2A+,;=:p-_.~@a:1"),
    ("http://a!$&'()*+,;=<>\"b:1", "http://a!$&'()*+,;=<>\"b:1"),
    ("http://a:1#\xe9", "http://a:1#%C3%A9"),
    ("http://a:1?\xe9", "http://a:1?\xe9"),
    ("http://a:1#!()*'\"", "http://a:1#!()*%27%22"),
    ("http://u%2fv@a:1", "http://u%2Fv@a:1"),
    ("http://[::1%2541]:1", "http://[::1%2541]:1"),
    ("http://[::1%25%41]:1", "http://[::1%25A]:1"),
]

INVALID_URLS = [
    "%zz",
    "a%",
    "http:%zz",
    "\x1chttp://a:1",
    "http://a:1/",
    "http://a:1/x",
    "http://a",
    "http://",
    "http:",
    "http:a:1",
    "http:/a:1",
    "//a:1",
    "a:1",
    "/a:1",
    "",
    "*",
    ":1",
    "1http://a:1",
    "ht_tp://a:1",
    "http://a:x",
    "http://a:1:2",
    "http://[::1",
    "http://[::1]",
    "http://[::1]x",
    "http://[::1]:1x",
    "http://[::1%en0]:1",
    "http://a%20b:1",
    "http://a%41b:1",
    "http://a b:1",
    "http://a\\b:1",
    "http://a{b:1",
    "http://a^b:1",
    "http://a|b:1",
    "http://a`b:1",
    "http://a%zz:1",
    "http://a%:1",
    "http://a:1#%zz",
    "http://u v@a:1",
    "http://u%zz@a:1",
    "http://u^@a:1",
    "unix:///tmp/x",
    "ftp://a:1",
    "http://a\n:1",
    "http://a\x7f:1",
    "http://a:1/%zz",
    "http://[a]b]:1",
    "http://a[b:1",
    "http://a]b:1",
    'http://u"@a:1',
    "http:///a:1",
    "http:////a:1",
    "///a:1",
    "http://a:1;x",
    "http:?x",
    "http:#x",
    "http://a/b:1",
    "http://a?b:1",
    "mailto:x@y:1",
    "http://%5B::1%5D:1",
    "http://[::1%25%zz]:1",
    "http://[::1%25 x]:1",
    "http://[::1%25/x]:1",
    "http://[%41::1]:1",
]


@pytest.mark.parametrize(("url", "shown"), VALID_URLS, ids=ascii)
def test_peer_url_is_normalized_like_go(url, shown):
    assert normalize_peer_urls([url]) == (shown,)
    assert normalize_peer_urls([shown]) == (shown,)


@pytest.mark.parametrize("url", INVALID_URLS, ids=ascii)
def test_invalid_peer_url_is_rejected_and_named_in_the_error(url):
    with pytest.raises(BadUrlError) as caught:
        normalize_peer_urls(["http://a:1", url, "bad"])
    assert str(caught.value).endswith(f", and no path): {url}")


def test_empty_peer_url_list_is_rejected():
    with pytest.raises(BadUrlError, match=r"^no valid URLs given$"):
        normalize_peer_urls([])


def test_total_length_of_peer_urls_is_limited():
    """Every member list includes all peer URLs, and every member stores that list."""
    capacity = 4096 - len("http://:1")
    assert normalize_peer_urls([f"http://{'a' * capacity}:1"])
    for urls in ([f"http://{'a' * (capacity + 1)}:1"], ["http://a:1"] * 410):
        with pytest.raises(BadUrlError, match="longer than 4096 characters"):
            normalize_peer_urls(urls)


def test_peer_urls_are_sorted_bytewise_and_duplicates_are_kept():
    assert normalize_peer_urls(
        ["http://b:1", "http://a:1", "http://b:1", "HTTP://B:1"]
    ) == (
        "http://B:1",
        "http://a:1",
        "http://b:1",
        "http://b:1",
    )
    astral, bmp = "http://a:1?\U00010000", "http://a:1?\uffff"
    assert normalize_peer_urls([astral, bmp]) == (bmp, astral)


pieces = st.sampled_from("//|[]:@a1?#/ ^\u00e9")
escapes = st.sampled_from(["http://", "%25", "%c3", "%zz", "%"])


@given(st.lists(st.one_of(pieces, escapes)).map("".join))
def test_peer_url_normalization_is_idempotent(text):
    try:
        shown = normalize_peer_urls([f"http://{text}"])
    except BadUrlError:
        return
    assert normalize_peer_urls(shown) == shown


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("http://localhost:1", "http://127.0.0.1:1", True),
        ("http://[fd:0::1]:1", "http://[FD::1]:1", True),
        ("http://A.example:1", "http://a.example:1", True),
        ("http://a.example:1", "http://b.example:1", False),
        ("http://127.0.0.1:1", "http://127.0.0.1:2", False),
        ("http://127.0.0.1:1", "https://127.0.0.1:1", False),
        ("http://[fe80::5%25lo]:1", "http://[FE80:0::5%25lo]:1", True),
        ("http://[fe80::5%25lo]:1", "http://[fe80::5%25eth0]:1", False),
    ],
)
def test_equivalent_urls_parse_to_the_same_scheme_host_and_port(one, other, same):
    assert (parse_address(one) == parse_address(other)) is same


@pytest.mark.parametrize(
    ("host", "address"),
    [("localhost", "127.0.0.1"), ("fd:0::1", "fd::1"), ("a.example", ""), ("", "")],
)
def test_normalize_ip_maps_localhost_to_loopback_and_other_host_names_to_empty(
    host, address
):
    assert normalize_ip(host) == address
