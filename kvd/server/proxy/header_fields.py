"""Header fields of forwarded requests and responses."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final, TypeAlias

from kvd.base.gocompat import strings

Fields: TypeAlias = tuple[tuple[bytes, bytes], ...]

# What concerns one connection only (RFC 9110 7.6.1, and etcd's list).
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
# Made anew for a request whose body has come completely.
_REGENERATED: Final = frozenset(
    {b"content-length", b"expect", b"host", b"x-forwarded-for"}
)
# What we say ourselves of an answer.
_CORS_FIELDS: Final = frozenset(
    {
        b"access-control-allow-headers",
        b"access-control-allow-methods",
        b"access-control-allow-origin",
    }
)
_NAME_CACHE_SIZE: Final = 1024  # whose spelling is remembered
_FORWARDED: Final = b"X-Forwarded-For"


def request_fields(
    fields: Iterable[tuple[bytes, bytes]], *, client: str, host: bytes | None
) -> Fields:
    """
    Header fields of a request to a member.

    :param fields: the client's, with lower-case names.
    :param client: its address, which is added to ``X-Forwarded-For``.
    :param host: None where an HTTP/1.0 client named none.
    """
    received = tuple(fields)
    unwanted = _HOP_BY_HOP | _REGENERATED | _connection_options(received)
    sent = [
        (spelled, value)
        for name, value in received
        if name not in unwanted and (spelled := _canonical_name(name))
    ]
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
    Header fields of a response to a client, but for CORS: in the order of the names, as
    Go's server.

    :param length: length of the body, where the response has to state it.
    """
    received = [(name.lower(), value) for name, value in fields]
    unwanted = _HOP_BY_HOP | _CORS_FIELDS | _connection_options(received)
    kept = [
        (spelled, value)
        for name, value in received
        if name not in unwanted and (spelled := _canonical_name(name))
    ]
    if length is not None:
        kept = [field for field in kept if field[0] != b"Content-Length"]
        kept.append((b"Content-Length", b"%d" % length))
    return tuple(sorted(kept, key=lambda field: field[0]))


def _connection_options(fields: Iterable[tuple[bytes, bytes]]) -> frozenset[bytes]:
    """Names of the fields that ``Connection`` limits to one connection."""
    return frozenset(
        token.strip(b" \t").lower()
        for name, value in fields
        if name == b"connection"
        for token in value.split(b",")
    )


@lru_cache(_NAME_CACHE_SIZE)
def _canonical_name(name: bytes) -> bytes:
    """
    Spell a name as Go does: ``X-Etcd-Index``, and also ``Www-Authenticate``.

    Empty for what is no name.
    """
    if not strings.is_token(name):
        return b""
    return b"-".join(part.capitalize() for part in name.split(b"-"))
