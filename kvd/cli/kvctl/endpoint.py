"""An endpoint's URL, parsed as Go and etcdctl parse it."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from kvd.base.gocompat import strings

_URL_PATTERN: Final = re.compile(
    r"(?:(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):)?//"
    r"(?P<host>[A-Za-z0-9._~-]*|\[[0-9a-fA-F:.]+\])(?::(?P<port>[0-9]*))?"
    r"(?P<path>/[A-Za-z0-9._~/-]*)?"
)
_SCHEME: Final = re.compile("[A-Za-z][A-Za-z0-9+.-]*")
_PORTS: Final = {"http": 80, "https": 443, "unix": 80, "unixs": 443}


class Endpoint(NamedTuple):
    """
    The client URL of one member.

    :ivar url: URL as it is shown.
    :ivar scheme: ``http``, ``https``, ``unix``, ``unixs``, or what was given.
    :ivar host: host without brackets, and without a dot at its end; empty if there is none.
    :ivar path: path below which the API is, without a slash at its end.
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
    def socket_path(self) -> str:
        """
        The path of a Unix socket: of ``unix://host:port`` a file of that name, of
        ``unix:///path`` that one.
        """
        if not self.scheme.startswith("unix"):
            return ""
        return f"{self.host}:{self.port}" if self.host else self.path

    @property
    def prefix(self) -> str:
        """The path of the URL, which stands before every request target."""
        return "" if self.socket_path else self.path


def parse_endpoint(text: str) -> Endpoint:
    """
    Parse an endpoint's URL; without a scheme it is http.

    :raises ValueError: it cannot be read.
    """
    match = _URL_PATTERN.fullmatch(text)
    if match is None:
        scheme, colon, _ = text.partition(":")
        if not colon:
            text = f"http://{text}"
            match = _URL_PATTERN.fullmatch(text)
        elif _SCHEME.fullmatch(scheme) and scheme.lower() not in _PORTS:
            return Endpoint(text, scheme.lower(), "", 0)
    if match is None and "@" in text:  # behind a password, which is not shown
        raise ValueError("an endpoint URL must not contain credentials; use --username")
    if match is None:
        raise ValueError(f"endpoint {text}: expected scheme://host:port")
    parts = match.groupdict()
    scheme = (parts["scheme"] or "http").lower()
    return Endpoint(
        text if parts["scheme"] else f"http:{text}",
        scheme,
        parts["host"].strip("[]").rstrip("."),
        int(parts["port"] or _PORTS.get(scheme, 0)),
        (parts["path"] or "").rstrip("/"),
    )


def escape_path(path: str) -> str:
    """The request target of a path: without empty and dotted segments, escaped."""
    return strings.escape_path(
        strings.clean_path(path.encode("utf-8", "surrogateescape"))
    )
