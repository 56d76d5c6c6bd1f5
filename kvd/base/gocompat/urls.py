"""
Compares and validates URLs as etcd and Go's ``net/url`` do.

Peer URL validation implements only the part of Go's parser that applies to URLs with a
host and a port. URLs with a path are rejected.
"""

import ipaddress
import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from kvd.base.gocompat.url_parts import split_url

# The maximum total length of one member's peer URLs. It is limited because they are
# included in every copy of the member list.
_CHARACTERS_MAX = 4096
# The characters that Go's strings.TrimSpace removes.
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
        # an IPv6 address with an optional zone
        |\[(?:{_IN_HOST}|{_NOT_ASCII}|:)*(?:%25(?:{_IN_HOST}|{_ESCAPE}|:)*)?\]
        ):[0-9]*
    )
    (?P<query>\?[^\x00-\x1f\x7f\ud800-\udfff\#]*)?
    (?:\#(?P<fragment>(?:[^%\ud800-\udfff]|{_ESCAPE})*))?
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)


class UrlAddress(NamedTuple):
    """
    A URL's scheme, host and port. URLs that agree on these reach the same listener.

    :ivar host: a normalized IP address, or an unresolved host name.
    """

    scheme: str
    host: str
    port: int | None


def parse_address(url: str) -> UrlAddress:
    """Extract any URL's scheme, normalized host and port, without a DNS lookup."""
    parts = split_url(url)
    # An IPv6 zone, as in [fe80::5%25eth0], starts with an escaped "%" (RFC 6874).
    host = parts.host.replace("%25", "%", 1)
    return UrlAddress(parts.scheme, normalize_ip(host) or host, parts.port)


def normalize_ip(host: str) -> str:
    """
    Return a host's normalized IP address, or "" if it needs a DNS lookup.

    ``localhost`` is treated as 127.0.0.1.
    """
    if host == "localhost":
        return "127.0.0.1"
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return ""


class BadUrlError(ValueError):
    """Raised for an invalid peer URL. The message is meant for the client."""


def normalize_peer_urls(given: Sequence[str]) -> tuple[str, ...]:
    """
    Validate and sort peer URLs, and format each one as Go does.

    :raises BadUrlError: a URL is invalid, or the list is empty.
    """
    if not given:
        raise BadUrlError("no valid URLs given")
    if sum(map(len, given)) > _CHARACTERS_MAX:
        raise BadUrlError(
            f"the peer URLs are longer than {_CHARACTERS_MAX} characters in total"
        )
    return tuple(sorted((_normalize_peer_url(text) for text in given), key=str.encode))


def _normalize_peer_url(text: str) -> str:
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
    """Re-encode a URL component so that it has only the escapes that it needs."""
    return quote(unquote_to_bytes(part), safe=as_is)
