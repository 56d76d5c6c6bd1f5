"""
Splits the URLs in a member's record.

The members API accepts what etcd accepts, which includes ``http://a:99999`` and
``http://[10.0.0.1]:2380``. Python's ``urlsplit`` raises ``ValueError`` for both. A
record outlives restarts and is part of every backup, so one mistyped URL would keep
stopping whatever reads it. Use :func:`split_url` for any URL that comes from a record.

This module is separate from :mod:`kvd.base.gocompat.urls`, so that kvctl starts
quickly.
"""

from typing import Final, NamedTuple

_PORT_MAX: Final = 65535


class UrlParts(NamedTuple):
    """
    The parts of a URL that say where to connect. A missing part is empty.

    :ivar scheme: in lower case.
    :ivar address: the host and the port as they are written, without credentials.
    :ivar host: without brackets, and in lower case up to an IPv6 zone.
    :ivar port: None unless it is a number from 0 to 65535.
    """

    scheme: str
    address: str
    host: str
    port: int | None


def split_url(url: str) -> UrlParts:
    """Split ``scheme://[user@]host[:port]`` (RFC 3986 3.2). This never fails."""
    scheme, separator, authority = url.partition("://")
    for delimiter in "/?#":
        authority = authority.partition(delimiter)[0]
    address = authority.rpartition("@")[2]
    if address.startswith("["):
        host, _, rest = address[1:].partition("]")
        port = rest.removeprefix(":")
    else:
        host, _, port = address.partition(":")
    name, percent, zone = host.partition("%")
    return UrlParts(
        scheme=scheme.lower() if separator else "",
        address=address,
        host=name.lower() + percent + zone,
        port=_parse_port(port),
    )


def _parse_port(text: str) -> int | None:
    try:
        port = int(text)
    except ValueError:
        return None
    return port if 0 <= port <= _PORT_MAX else None
