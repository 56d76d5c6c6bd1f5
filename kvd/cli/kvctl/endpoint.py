"""An endpoint's URL, parsed as Go and etcdctl parse it."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from kvd.base.gocompat import strings

_URL_PATTERN: Final = re.compile(
    r"(?:(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):)?//"
    r"(?P<host>[A-Za-z0-9._~-]*|\[[0-9a-fA-F:.]+(?:%[A-Za-z0-9._~-]+)?\])"
    r"(?::(?P<port>[0-9]*))?"
    r"(?P<path>/[A-Za-z0-9._~/-]*)?"
)
_SCHEME: Final = re.compile("[A-Za-z][A-Za-z0-9+.-]*")
_PORTS: Final = {"http": 80, "https": 443, "unix": 80, "unixs": 443}


class Endpoint(NamedTuple):
    """
    The client URL of one member.

    :ivar url: the URL as it is displayed.
    :ivar scheme: ``http``, ``https``, ``unix``, ``unixs``, or an unsupported scheme.
    :ivar host: the host without brackets or a trailing dot. It may be empty. An IPv6
        address may end with ``%`` and its zone.
    :ivar path: the API's path prefix, without a trailing slash.
    """

    url: str
    scheme: str
    host: str
    port: int
    path: str = ""

    @property
    def secure(self) -> bool:
        return self.scheme in {"https", "unixs"}

    @property
    def server_name(self) -> str:
        """
        The host name for TLS and the Host header, without an IPv6 zone such as
        ``%eth0``.
        """
        return self.host.partition("%")[0]

    @property
    def socket_path(self) -> str:
        """
        The Unix socket path, or an empty string for a TCP endpoint.

        ``unix://host:port`` means the file named ``host:port``, and ``unix:///path``
        means ``/path``.
        """
        if not self.scheme.startswith("unix"):
            return ""
        return f"{self.host}:{self.port}" if self.host else self.path

    @property
    def prefix(self) -> str:
        """The URL path that is prepended to every request target."""
        return "" if self.socket_path else self.path


def parse_endpoint(text: str) -> Endpoint:
    """
    Parse an endpoint URL. The default scheme is http.

    :raises ValueError: if the URL is malformed.
    """
    match = _URL_PATTERN.fullmatch(text)
    if match is None:
        scheme, colon, _ = text.partition(":")
        if not colon:
            text = f"http://{text}"
            match = _URL_PATTERN.fullmatch(text)
        elif _SCHEME.fullmatch(scheme) and scheme.lower() not in _PORTS:
            return Endpoint(text, scheme.lower(), "", 0)
    # The URL may contain a password, so leave it out of the error message.
    if match is None and "@" in text:
        raise ValueError("an endpoint URL must not contain credentials; use --username")
    if match is None:
        raise ValueError(f"endpoint {text}: expected scheme://host:port")
    parts = match.groupdict()
    scheme = (parts["scheme"] or "http").lower()
    return Endpoint(
        text if parts["scheme"] else f"http:{text}",
        scheme,
        # In a URL, the "%" before an IPv6 zone is written as "%25" (RFC 6874).
        parts["host"].strip("[]").rstrip(".").replace("%25", "%"),
        int(parts["port"] or _PORTS.get(scheme, 0)),
        (parts["path"] or "").rstrip("/"),
    )


def escape_path(path: str) -> str:
    """Return a URL path with empty and dot segments removed, percent-encoded."""
    return strings.escape_path(
        strings.clean_path(path.encode("utf-8", "surrogateescape"))
    )
