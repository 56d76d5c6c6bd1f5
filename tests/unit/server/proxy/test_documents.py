"""JSON that the proxy reads."""

import pytest

from kvd.server.proxy.documents import (
    BYTES_MAX,
    MemberUrls,
    decode_members,
    decode_peer_urls,
    encode_peer_urls,
)
from tests.support.stack import TOO_DEEP, call_on_fixed_stack


def test_peer_url_file_uses_the_etcd_format():
    urls = ("http://127.0.0.1:2380", "http://[::1]:2380")
    data = b'{"PeerURLs":["http://127.0.0.1:2380","http://[::1]:2380"]}'
    assert encode_peer_urls(urls) == data
    assert decode_peer_urls(data) == urls
    assert decode_peer_urls(b' {"PeerURLs": []}\n') == ()


@pytest.mark.parametrize(
    ("data", "output"),
    [
        (b"", "Expecting value"),
        (b"\xff", "utf-8"),
        (b"[]", "PeerURLs"),
        (b"{}", "PeerURLs"),
        (b'{"PeerURLs":"http://a:1"}', "PeerURLs"),
        (b'{"PeerURLs":[1]}', "PeerURLs"),
        (b'{"PeerURLs":["ftp://a:1"]}', "URL scheme"),
        (b"[" * TOO_DEEP, "nested too deeply"),
        (b" " * (BYTES_MAX + 1), "larger than"),
    ],
)
def test_invalid_peer_url_file_is_rejected_with_a_reason(data, output):
    with pytest.raises(ValueError, match=output):
        call_on_fixed_stack(decode_peer_urls, data)


def test_etcd_member_list_is_decoded():
    data = (
        b'[{"id":4434235373138524259,"peerURLs":["http://a:2380","http://b:2380"],'
        b'"name":"m","clientURLs":["http://a:2379"]},'
        b'{"id":1,"peerURLs":["http://c:2380"],"name":""}]'
    )
    assert decode_members(data) == MemberUrls(
        ("http://a:2380", "http://b:2380", "http://c:2380"), ("http://a:2379",)
    )


@pytest.mark.parametrize("data", [b"{}", b"[1]", b"[{}]", b'[{"peerURLs":[{}]}]'])
def test_invalid_member_list_is_rejected(data):
    with pytest.raises(ValueError, match="expected"):
        decode_members(data)
