"""The types of options that say where other founders are found."""

from __future__ import annotations

import ipaddress
import re
from typing import Final
from urllib.parse import urlsplit

from kvd.server.options.values import ValueType

_LABEL: Final = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_DOMAIN: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*\.?", re.ASCII)
# Maximum length of a domain; with its SRV prefix it fits into a DNS name's 253 characters.
_DOMAIN_MAX: Final = 200
_SUFFIX: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,40}[A-Za-z0-9])?", re.ASCII)
_PRINTABLE: Final = re.compile(r"[!-~]*", re.ASCII)
_URL_MAX: Final = 2048
_DNS_PORT: Final = 53
_SERVERS_MAX: Final = 10


class DiscoveryUrl(ValueType):
    """The type of ``discovery``: ``http://host/path/TOKEN``; empty for none."""

    metavar = "URL"

    def read(self, text: str) -> str:
        if text:
            _check_url(text, "http://host/v2/keys/_etcd/registry/TOKEN")
            parts = urlsplit(text)
            if not parts.path.strip("/") or parts.query or parts.fragment:
                raise ValueError(
                    "expected a discovery URL like "
                    "http://host/v2/keys/_etcd/registry/TOKEN, with a token and no "
                    "query or fragment"
                )
        return text


class ProxyUrl(ValueType):
    """
    The type of a proxy's URL: ``http://host:port`` or, as for etcd, ``host:port``;
    empty for none.
    """

    metavar = "URL"

    def read(self, text: str) -> str:
        if not text:
            return text
        url = text if text.startswith(("http://", "https://")) else f"http://{text}"
        _check_url(url, "http://host:port")
        parts = urlsplit(url)
        if parts.scheme != "http":
            raise ValueError(
                "https connections to a proxy are not supported; use an http proxy URL"
            )
        if parts.path.strip("/") or parts.query or parts.fragment:
            raise ValueError(
                "expected a proxy URL like http://host:port, with no path or query"
            )
        return url


class Domain(ValueType):
    """The type of a DNS domain; empty for none."""

    metavar = "DOMAIN"

    def read(self, text: str) -> str:
        if text and not (_DOMAIN.fullmatch(text) and len(text) <= _DOMAIN_MAX):
            raise ValueError("expected a DNS domain, such as example.com")
        return text.removesuffix(".")


class SrvSuffix(ValueType):
    """The type of the text behind ``_etcd-server-`` in the name of an SRV record."""

    metavar = "NAME"

    def read(self, text: str) -> str:
        if text and not _SUFFIX.fullmatch(text):
            raise ValueError("expected at most 42 letters, digits and hyphens")
        return text


class NameServers(ValueType):
    """
    The type of a list of name servers: ``address:port,...``; the port is 53 when there
    is none.
    """

    metavar = "ADDRESSES"

    def read(self, text: str) -> tuple[tuple[str, int], ...]:
        items = [item.strip() for item in text.split(",") if item.strip()]
        if len(items) > _SERVERS_MAX:
            raise ValueError(f"expected at most {_SERVERS_MAX} name servers")
        return tuple(_parse_name_server(item) for item in items)


def _parse_name_server(text: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{text}")
        address = ipaddress.IPv4Address(parts.hostname or "")
        port = _DNS_PORT if parts.port is None else parts.port
    except ValueError:
        port = 0
    if not port or parts.netloc != text or "@" in text:
        raise ValueError(
            f"expected IPv4 addresses of name servers, such as 10.0.0.2 or 10.0.0.2:53, "
            f'not "{text}"'
        )
    return str(address), port


def _check_url(url: str, expected: str) -> None:
    """
    Check a URL.

    :raises ValueError: it is none that we could ask.
    """
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ValueError(f"expected a URL like {expected}: {error}") from None
    if (
        parts.scheme not in {"http", "https"}
        or not host
        or port == 0
        or not _PRINTABLE.fullmatch(url)
        or len(url) > _URL_MAX
    ):
        raise ValueError(f"expected a URL like {expected}")
    if "@" in parts.netloc:
        # The password would be in the log of every member, and go into every member's id.
        raise ValueError(
            f"expected a URL like {expected}, without a user name or password"
        )
