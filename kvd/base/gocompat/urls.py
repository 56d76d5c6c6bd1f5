"""
URLs as Go's ``net/url`` and etcd see them: where one leads, and whether one of a request
may be a member's.

Of a request's only what can become of a URL with host and port is kept: one with a path
is refused.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlsplit

# Maximum length of one member's peer URLs together; every list of members repeats them all.
_CHARACTERS_MAX = 4096
# What Go's TrimSpace takes for blanks.
_BLANKS = (
    "\t\n\v\f\r \u0085\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)
_IN_HOST = r"""[A-Za-z0-9.~!$&'()*+,;=<>"_-]|[^\x00-\x7f\ud800-\udfff]"""
_ESCAPE = "%[0-9a-fA-F][0-9a-fA-F]"
_NOT_ASCII = "%[89a-fA-F][0-9a-fA-F]"
_PEER_URL = re.compile(
    rf"""
    (?P<scheme>https?|unixs?)://
    (?:(?P<user>(?:[A-Za-z0-9._~:!$&'()*+,;=@-]|{_ESCAPE})*)@)?
    (?P<host>
        (?:(?:{_IN_HOST}|{_NOT_ASCII}|%25)*
        |\[(?:{_IN_HOST}|{_NOT_ASCII}|:)*(?:%25(?:{_IN_HOST}|{_ESCAPE}|:)*)?\]  # with a zone
        ):[0-9]*
    )
    (?P<query>\?[^\x00-\x1f\x7f\ud800-\udfff\#]*)?
    (?:\#(?P<fragment>(?:[^%\ud800-\udfff]|{_ESCAPE})*))?
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)


class UrlAddress(NamedTuple):
    """
    The place to which a URL leads: two URLs with equal ones reach the same port.

    :ivar host: an address in its usual form, or a name, which may have any addresses.
    """

    scheme: str
    host: str
    port: int | None


def parse_address(url: str) -> UrlAddress:
    """
    Find where a URL leads; a name is not looked up.

    :raises ValueError: its port is no number, or its host cannot be one.
    """
    parts = urlsplit(url)
    # A zone, as in [fe80::5%25eth0], begins with an escaped percent sign (RFC 6874).
    host = (parts.hostname or "").replace("%25", "%", 1)
    return UrlAddress(parts.scheme, normalize_ip(host) or host, parts.port)


def normalize_ip(host: str) -> str:
    """
    The address that a host is, in its usual form; empty for a name that has to be looked
    up, as all names have but localhost.
    """
    if host == "localhost":
        return "127.0.0.1"
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return ""


class BadUrlError(ValueError):
    """Raised for what cannot be a member's peer URL; the text tells the client why."""


def peer_urls(given: Sequence[str]) -> tuple[str, ...]:
    """
    Check and sort peer URLs; each is returned as Go prints it.

    :raises BadUrlError: for the first bad one, or because there is none.
    """
    if not given:
        raise BadUrlError("no valid URLs given")
    if sum(map(len, given)) > _CHARACTERS_MAX:
        raise BadUrlError(
            f"the peer URLs are longer than {_CHARACTERS_MAX} characters in total"
        )
    return tuple(sorted((_peer_url(text) for text in given), key=str.encode))


def _peer_url(text: str) -> str:
    text = text.strip(_BLANKS)
    found = _PEER_URL.fullmatch(text)
    if found is None:
        raise BadUrlError(
            "expected a peer URL like http://host:port (scheme http, https, unix or "
            f"unixs, and no path): {text}"
        )
    scheme, user, host, query, fragment = found.groups("")
    if found["user"] is not None:
        parts = [
            _normalize_escapes(part, "$&+,;=") for part in user.split(":", maxsplit=1)
        ]
        user = f"{':'.join(parts)}@"
    host = _normalize_escapes(host, "!$&'()*+,;=:[]<>\"")
    if fragment:
        fragment = f"#{quote(fragment, safe='$&+,/:;=?@!()*[]%')}"
    return f"{scheme.lower()}://{user}{host}{query}{fragment}"


def _normalize_escapes(part: str, as_is: str) -> str:
    """A part of a URL with the escapes that it needs, and no others."""
    return quote(unquote_to_bytes(part), safe=as_is)
