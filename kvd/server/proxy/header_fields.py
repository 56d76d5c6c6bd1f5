"""Header fields of forwarded requests and responses."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final, TypeAlias

from kvd.base.gocompat import strings

# A position in a header field.
_NAME: Final = 0

Fields: TypeAlias = tuple[tuple[bytes, bytes], ...]

# Hop-by-hop fields, which are never forwarded (RFC 9110 7.6.1, and etcd's list).
_HOP_BY_HOP: Final = frozenset(
    {
        b"connection",
        b"keep-alive",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"trailers",
        b"transfer-encoding",
        b"upgrade",
    }
)
# Request fields that the proxy drops or regenerates after reading the whole body.
_REGENERATED: Final = frozenset(
    {b"content-length", b"expect", b"host", b"x-forwarded-for"}
)
# The proxy sets its own CORS fields, and drops those of the member's response.
_CORS_FIELDS: Final = frozenset(
    {
        b"access-control-allow-headers",
        b"access-control-allow-methods",
        b"access-control-allow-origin",
    }
)
_NAME_CACHE_SIZE: Final = 1024  # The size of the LRU cache of capitalized header names.
_FORWARDED: Final = b"X-Forwarded-For"


def request_fields(
    fields: Iterable[tuple[bytes, bytes]], *, client: str, host: bytes | None
) -> Fields:
    """
    Return the header fields to send to a member for a client's request.

    :param fields: the client's header fields, with lowercase names.
    :param client: the client's address, which is added to ``X-Forwarded-For``.
    :param host: the requested host, or None if an HTTP/1.0 client sent none.
    """
    received = tuple(fields)
    sent = _end_to_end_fields(received, _REGENERATED)
    route = [value for name, value in received if name == b"x-forwarded-for"]
    if client:
        route.append(client.encode("ascii"))
    if route:
        sent.append((_FORWARDED, b", ".join(route)))
    if host is not None:
        sent.append((b"Host", host))
    return tuple(sent)


def response_fields(
    fields: Iterable[tuple[bytes, bytes]], *, length: int | None
) -> Fields:
    """
    Return the header fields to send to the client for a member's response.

    CORS fields are omitted. The rest are sorted by name, as Go's HTTP server does.

    :param length: the ``Content-Length`` to set, or None to leave it unchanged.
    """
    received = [(name.lower(), value) for name, value in fields]
    kept = _end_to_end_fields(received, _CORS_FIELDS)
    if length is not None:
        kept = [field for field in kept if field[_NAME] != b"Content-Length"]
        kept.append((b"Content-Length", b"%d" % length))
    return tuple(sorted(kept, key=lambda field: field[_NAME]))


def _end_to_end_fields(
    fields: Sequence[tuple[bytes, bytes]], also_dropped: frozenset[bytes]
) -> list[tuple[bytes, bytes]]:
    """Drop hop-by-hop fields, including those that ``Connection`` names."""
    options = b",".join(value for name, value in fields if name == b"connection")
    named = {option.strip(b" \t").lower() for option in options.split(b",")}
    dropped = _HOP_BY_HOP | also_dropped | named
    return [
        (spelled, value)
        for name, value in fields
        if name not in dropped and (spelled := _canonical_name(name))
    ]


@lru_cache(_NAME_CACHE_SIZE)
def _canonical_name(name: bytes) -> bytes:
    """
    Capitalize a header name as Go does, such as ``Www-Authenticate``.

    Return empty bytes if the name is invalid.
    """
    if not strings.is_http_token(name):
        return b""
    return b"-".join(part.capitalize() for part in name.split(b"-"))
