"""
The client URLs of members, as the library, kvctl and the server parse them.

This module is sans-IO and imports only the standard library, because kvctl must start
quickly.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import quote

CLIENT_PORT: Final = 2379
"""The port of an endpoint that is given without a scheme and a port."""
_URL_PATTERN: Final = re.compile(
    r"(?:(?P<scheme>[A-Za-z]++)://|//)?"
    r"(?P<host>[\w.~-]*+|\[[0-9a-fA-F:.]+(?:%[\w.~-]+)?\])"
    r"(?::(?P<port>[0-9]{0,10}))?"
    r"(?P<path>/(?!/)[^?#]*+)?"
)
# Resolvers also accept the short forms of an IPv4 address, such as 127.1.
_LOOPBACK_HOST: Final = re.compile(r"localhost|127(?:\.[0-9]{1,8}){1,3}|0(?:\.0){0,3}")
_DEFAULT_PORTS: Final = {"http": 80, "https": 443, "unix": 80, "unixs": 443}
_API_PATHS: Final = ("/v2", "/v2/keys", "/v3")
# Other loopback addresses, such as 127.0.0.2, can each have a member of their own.
_LOCALHOST_ALIASES: Final = frozenset({"127.0.0.1", "::1", "0.0.0.0", "::"})  # noqa: S104 -- only compared


class Endpoint(NamedTuple):
    """
    The client URL of a member, or of a load balancer in front of several.

    :ivar url: the URL as it was given. A bare host gets a scheme and a port.
    :ivar scheme: ``http``, ``https``, ``unix`` or ``unixs``.
    :ivar host: the host in ASCII, without brackets. An IPv6 address may end with ``%``
        and its zone. Only the host of a Unix socket can be empty.
    :ivar path: the URL's path, without a trailing slash.
    """

    url: str
    scheme: str
    host: str
    port: int
    path: str = ""

    @property
    def secure(self) -> bool:
        """True if connections use TLS."""
        return self.scheme in {"https", "unixs"}

    @property
    def server_name(self) -> str:
        """The name for TLS and the Host header, without a zone or a trailing dot."""
        return self.host.partition("%")[0].rstrip(".") or "localhost"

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
    def is_loopback(self) -> bool:
        """
        True if the URL leads every client to its own machine.

        So do a Unix socket and a wildcard address. Host names are not resolved.
        """
        name = self.server_name.lower()
        if self.socket_path or name.endswith(".localhost"):  # RFC 6761 6.3
            return True
        try:
            address = ip_address(name)
        except ValueError:
            return _LOOPBACK_HOST.fullmatch(name) is not None
        address = getattr(address, "ipv4_mapped", None) or address
        return address.is_loopback or address.is_unspecified

    @property
    def prefix(self) -> str:
        """The percent-encoded path that is prepended to every request target."""
        return "" if self.socket_path else quote(self.path, safe="/%:!$&'()*+,;=")


def is_mounted(configured: Iterable[Endpoint]) -> bool:
    """
    Return whether an endpoint has a path, so that it is a site or a reverse proxy.

    The login may depend on it, and the members' own ports would bypass it.
    """
    return any(endpoint.prefix for endpoint in configured)


def is_loopback_url(url: str) -> bool:
    """Return :attr:`Endpoint.is_loopback` for a URL, or False if it is invalid."""
    try:
        return parse_endpoint(url).is_loopback
    except ValueError:
        return False


def is_remote_loopback(advertised: str, configured: Iterable[str]) -> bool:
    """
    Return whether an advertised URL seems to be the loopback URL of another machine.

    Such a URL would reach whatever runs on this machine, such as an unrelated store.

    :param configured: the URLs through which the client has reached the cluster.
    """
    return is_loopback_url(advertised) and not any(map(is_loopback_url, configured))


def may_discover(advertised: Endpoint, configured: Sequence[Endpoint]) -> bool:
    """
    Return whether a client may send requests, and its password, to an advertised URL.

    If all configured endpoints use TLS, a member must not make the client send
    credentials in clear text.
    """
    if is_mounted(configured):
        return False
    if is_remote_loopback(advertised.url, (endpoint.url for endpoint in configured)):
        return False
    return advertised.secure or not all(endpoint.secure for endpoint in configured)


def parse_endpoint(text: str, *, has_tls: bool = False) -> Endpoint:
    """
    Parse ``[scheme://]host[:port][/path]``.

    A bare host means port 2379. A URL without a port has its scheme's usual port, as
    in any other program, because it is likely to name a load balancer.

    :param has_tls: the user gave TLS settings. A missing scheme then means ``https``
        instead of ``http``, so that credentials are not sent in clear text.
    :raises ValueError: the URL is invalid. The message never contains a password.
    """
    text = text.strip()
    expected = "expected http[s]://host:port[/path]"
    if "@" in text or "?" in text:
        raise ValueError(
            f"an endpoint must not contain credentials or a query: {expected}, with "
            "the user name and password given separately"
        )
    invalid = ValueError(f"invalid endpoint {text!r}: {expected}")
    match = _URL_PATTERN.fullmatch(text)
    if match is None:
        raise invalid
    scheme = (match["scheme"] or ("https" if has_tls else "http")).lower()
    if scheme not in _DEFAULT_PORTS:
        raise invalid
    port = match["port"] or (_DEFAULT_PORTS[scheme] if match["scheme"] else CLIENT_PORT)
    completed = f"{scheme}://{match['host']}:{port}{match['path'] or ''}"
    endpoint = Endpoint(
        text if match["scheme"] else completed,
        scheme,
        # In a URL, the "%" before an IPv6 zone is written as "%25" (RFC 6874).
        match["host"].strip("[]").replace("%25", "%"),
        int(port),
        (match["path"] or "").rstrip("/"),
    )
    if endpoint.socket_path:
        return endpoint
    is_bare_port = text.isdecimal()
    if is_bare_port or not endpoint.host or not 0 < endpoint.port < 1 << 16:
        raise invalid
    if endpoint.path.endswith(_API_PATHS):
        raise ValueError(f"remove the API's own path (/v2 or /v3) from {text!r}")
    try:
        return endpoint._replace(host=endpoint.host.encode("idna").decode("ascii"))
    except UnicodeError:
        raise invalid from None


def is_among(url: str, urls: Iterable[str]) -> bool:
    """Return whether a URL is one of ``urls``, in any spelling."""
    return _address(url) in map(_address, urls)


@lru_cache(maxsize=1024)
def _address(url: str) -> str:
    """Return a text that is the same for different spellings of a URL."""
    try:
        endpoint = parse_endpoint(url)
    except ValueError:
        return url
    host = endpoint.server_name.lower()
    if host in _LOCALHOST_ALIASES:
        host = "localhost"
    return endpoint.socket_path or f"{host}:{endpoint.port}{endpoint.prefix}"
