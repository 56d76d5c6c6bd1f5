"""The JSON formats of the proxy's peer URL file and of etcd's member list."""

import json
from collections.abc import Iterable
from typing import Final

import attrs

from kvd.config.values import check_url

BYTES_MAX: Final = 1 << 20
_PEER_URLS: Final = "PeerURLs"


@attrs.frozen
class MemberUrls:
    """
    Peer and client URLs of the members of a cluster.

    :ivar client_urls: client URLs of the members that have published any.
    """

    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]


def encode_peer_urls(peer_urls: Iterable[str]) -> bytes:
    """Encode peer URLs for the file ``proxy/cluster`` in the data directory."""
    text = json.dumps({_PEER_URLS: list(peer_urls)}, separators=(",", ":"))
    return text.encode("ascii")


def decode_peer_urls(data: bytes) -> tuple[str, ...]:
    """
    Decode the peer URLs in ``proxy/cluster``, which has the same format in etcd.

    :raises ValueError: the data is invalid.
    """
    document = _parse_json(data)
    urls = _string_list_field(document, _PEER_URLS)
    for url in urls:
        check_url(url, bind=False)
    return urls


def decode_members(data: bytes) -> MemberUrls:
    """
    Decode the member list that etcd serves at ``/members`` on its peer port.

    :raises ValueError: the data is invalid.
    """
    document = _parse_json(data)
    if not isinstance(document, list):
        raise ValueError("expected a JSON list of members")  # noqa: TRY004 -- invalid data
    peer_urls: list[str] = []
    client_urls: list[str] = []
    for member in document:
        peer_urls += _string_list_field(member, "peerURLs")
        client_urls += _string_list_field(member, "clientURLs", required=False)
    return MemberUrls(tuple(peer_urls), tuple(client_urls))


def _parse_json(data: bytes) -> object:
    if len(data) > BYTES_MAX:
        raise ValueError(f"the JSON document is larger than {BYTES_MAX} bytes")
    try:
        return json.loads(data)
    except RecursionError:
        raise ValueError("the JSON document is nested too deeply") from None


def _string_list_field(
    document: object, name: str, *, required: bool = True
) -> tuple[str, ...]:
    found = document.get(name) if isinstance(document, dict) else None
    if found is None and not required and isinstance(document, dict):
        return ()
    if not isinstance(found, list) or not all(isinstance(item, str) for item in found):
        raise ValueError(f'expected {{"{name}":["http://host:port",...]}}')
    return tuple(found)
