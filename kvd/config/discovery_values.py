"""Parsers for the values of the discovery options."""

import ipaddress
import re
from typing import Any, Final
from urllib.parse import urlsplit

from kvd.config.values import (
    ValueType,
    split_list,
)

_LABEL: Final = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_DOMAIN: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*\.?", re.ASCII)
# A DNS name has at most 253 characters. Leave space for the SRV prefix, such as
# ``_etcd-server-ssl._tcp``.
_DOMAIN_MAX: Final = 200
_SUFFIX: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,40}[A-Za-z0-9])?", re.ASCII)
_PRINTABLE: Final = re.compile(r"[!-~]*", re.ASCII)
_URL_MAX: Final = 2048
_DNS_PORT: Final = 53
_SERVERS_MAX: Final = 10


class DiscoveryUrl(ValueType):
    """Parses the ``discovery`` URL, ``http://host/path/TOKEN``, which may be empty."""

    metavar = "URL"

    def parse(self, text: str) -> str:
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
    Parses an HTTP proxy URL, which may be empty.

    Both ``http://host:port`` and ``host:port`` are accepted, as in etcd.
    """

    metavar = "URL"

    def parse(self, text: str) -> str:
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
    """Parses a DNS domain, which may be empty. A final dot makes it absolute."""

    metavar = "DOMAIN"

    def parse(self, text: str) -> str:
        if text and not (_DOMAIN.fullmatch(text) and len(text) <= _DOMAIN_MAX):
            raise ValueError("expected a DNS domain, such as example.com")
        return text


class SrvSuffix(ValueType):
    """Parses the suffix that follows ``_etcd-server-`` in an SRV record's name."""

    metavar = "NAME"

    def parse(self, text: str) -> str:
        if text and not _SUFFIX.fullmatch(text):
            raise ValueError("expected at most 42 letters, digits and hyphens")
        return text


class NameServers(ValueType):
    """Parses a list of name servers, ``address:port,...``. The default port is 53."""

    metavar = "ADDRESSES"

    def parse(self, text: str) -> tuple[tuple[str, int], ...]:
        items = split_list(text)
        if len(items) > _SERVERS_MAX:
            raise ValueError(f"expected at most {_SERVERS_MAX} name servers")
        return tuple(_parse_name_server(item) for item in items)

    def format(self, value: Any) -> str:  # noqa: ANN401 -- the result of parse()
        return ",".join(f"{host}:{port}" for host, port in value)


def _parse_name_server(text: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{text}")
        address = ipaddress.IPv4Address(parts.hostname or "")
        port = _DNS_PORT if parts.port is None else parts.port
    except ValueError:
        port = 0
    if not port or parts.netloc != text or "@" in text:
        raise ValueError(
            "expected IPv4 addresses of name servers, such as 10.0.0.2 or 10.0.0.2:53, "
            f'not "{text}"'
        )
    return str(address), port


def _check_url(url: str, expected: str) -> None:
    """
    Raise ValueError unless ``url`` is a valid HTTP or HTTPS URL without credentials.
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
        # Reject credentials in the URL. The password would appear in every member's
        # server log, and would be hashed into the member IDs.
        raise ValueError(
            f"expected a URL like {expected}, without a user name or password"
        )
