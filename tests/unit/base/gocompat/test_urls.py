"""Tests for URL comparison, and for peer URL validation against etcd 3.4.23's."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.base.gocompat.urls import (
    BadUrlError,
    normalize_ip,
    normalize_peer_urls,
    parse_address,
)
from tests.unit.base.gocompat.urls_helpers import INVALID_URLS, VALID_URLS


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


@pytest.mark.parametrize("url", [shown for _, shown in VALID_URLS], ids=ascii)
def test_every_accepted_peer_url_can_be_compared(url):
    assert parse_address(url) != parse_address("http://10.0.0.1:2380")


@pytest.mark.parametrize(
    ("host", "address"),
    [("localhost", "127.0.0.1"), ("fd:0::1", "fd::1"), ("a.example", ""), ("", "")],
)
def test_normalize_ip_maps_localhost_to_loopback_and_other_host_names_to_empty(
    host, address
):
    assert normalize_ip(host) == address
