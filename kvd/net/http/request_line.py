"""Parses HTTP request lines, and builds redirects to normalized paths."""

import re
from html import escape
from typing import ClassVar, Final, NamedTuple

from kvd.base.gocompat import strings
from kvd.base.utf8 import to_bytes, to_text
from kvd.base.value_class import ValueClass
from kvd.net.http.headers import (
    BAD_REQUEST,
    HEADERS_TOO_LARGE,
    BadRequestError,
    NotHttpError,
)

_VERSION = re.compile(rb"HTTP/([0-9])\.([0-9])")
_CONTROL = bytes((*range(0x21), 0x7F))
_ABSOLUTE = re.compile(rb"[A-Za-z][A-Za-z0-9+.\-]*:")
_PORT = re.compile(rb"(?::[0-9]*)?")
_IN_HEADER = [chr(byte) if byte < 0x80 else f"%{byte:02x}" for byte in range(256)]
# maximum size of the path and query of a request that is redirected
_REDIRECTED_BYTES_MAX = 64 << 10

# The HTTP methods that the fast request line parser accepts. Any other method takes the
# fully validating slow path.
_METHODS: Final = {
    method.encode(): method
    for method in ("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH")
}
CONNECT = "CONNECT"

_HTTP2: Final = b"PRI * HTTP/2.0"


class Http2PrefaceError(NotHttpError):
    """
    Raised if the first line is the HTTP/2 connection preface (RFC 9113 3.4).

    :ivar read: the first half of the preface, which the HTTP/1 parser has consumed.
    """

    read: ClassVar[bytes] = _HTTP2 + b"\r\n\r\n"


class RequestLine(ValueClass):
    """
    A parsed HTTP request line.

    :ivar path: the path, decoded with ``surrogateescape`` but not yet normalized.
    :ivar clean: true if the path is already known to be normalized.
    :ivar query: the raw query string, decoded with ``surrogateescape``.
    :ivar host: the host of an absolute-form target, which overrides the ``Host``
        header.
    :ivar prefix: the percent-encoded path prefix that an enclosing site has consumed.
    """

    __slots__ = (
        "method",
        "path",
        "query",
        "is_http10",
        "clean",
        "host",
        "prefix",
    )

    def __init__(
        self,
        method: str,
        path: str,
        query: str,
        is_http10: bool,
        clean: bool,
        host: bytes | None = None,
        prefix: bytes = b"",
    ) -> None:
        self.method: Final = method
        self.path: Final = path
        self.query: Final = query
        self.is_http10: Final = is_http10
        self.clean: Final = clean
        self.host: Final = host
        self.prefix: Final = prefix


def parse_typical_request_line(line: bytes) -> RequestLine | None:
    """
    Parse a request line that has a common method, a normalized path and HTTP/1.1.

    This is a fast path. It returns None for any other line.
    """
    words = line.split(b" ")
    if len(words) == 3 and words[2] == b"HTTP/1.1":
        method = _METHODS.get(words[0])
        target = words[1]
        if method and target.startswith(b"/") and target.isascii():
            text = target.decode("ascii")
            path, _, query = text.partition("?")
            if (
                "%" not in path
                and "//" not in path
                and "/." not in path
                and text.isprintable()
            ):
                return RequestLine(method, path, query, False, True)
    return None


def looks_like_http(line: bytes) -> bool:
    """Return whether a line looks like an HTTP/1 request line or the HTTP/2 preface."""
    words = line.split(b" ", 2)
    version = _VERSION.fullmatch(words[2]) if len(words) == 3 else None
    return version is not None and (version[1] == b"1" or line == _HTTP2)


def parse_request_line(line: bytes, *, first: bool) -> RequestLine:
    """
    Parse and validate any request line.

    :param line: the line, without its line ending.
    :param first: true for the first request on a connection.
    :raises BadRequestError: the line is malformed.
    """
    common = parse_typical_request_line(line)
    if common is not None:
        return common
    if first and line == _HTTP2:
        raise Http2PrefaceError
    if first and not looks_like_http(line):
        raise NotHttpError
    words = line.split(b" ", 2)
    if len(words) != 3 or not strings.is_http_token(words[0]):
        raise BadRequestError(BAD_REQUEST)
    version = _VERSION.fullmatch(words[2])
    if version is None:
        raise BadRequestError(BAD_REQUEST)
    method = words[0].decode("ascii")
    path, query, host = _parse_target(words[1], method)
    if version[1] != b"1":
        raise BadRequestError(
            "505 HTTP Version Not Supported: unsupported protocol version"
        )
    return RequestLine(
        method,
        to_text(path),
        to_text(query),
        version[2] == b"0",
        False,
        host,
    )


def _parse_target(target: bytes, method: str) -> tuple[bytes, bytes, bytes | None]:
    """Split a request target into its decoded path, raw query and host."""
    if not target or len(target.translate(None, _CONTROL)) < len(target):
        raise BadRequestError(BAD_REQUEST)
    if target == b"*":
        return b"*", b"", None
    if method == CONNECT and not target.startswith(b"/"):
        target = b"http://" + target
    rest, _, query = target.partition(b"?")
    host = None
    if not rest.startswith(b"/"):
        scheme = _ABSOLUTE.match(rest)
        if scheme is None:
            raise BadRequestError(BAD_REQUEST)
        rest = rest[scheme.end() :]
        if not rest.startswith(b"/"):
            return b"", query, None
        if rest.startswith(b"//"):
            host, slash, rest = rest[2:].partition(b"/")
            rest = slash + rest
            host = _parse_authority(host)
    try:
        return strings.unescape(rest), query, host
    except strings.BadEscapeError as error:
        raise BadRequestError(BAD_REQUEST) from error


def _parse_authority(authority: bytes) -> bytes:
    host = authority.rpartition(b"@")[2]
    if host.startswith(b"["):
        name, bracket, port = host.partition(b"]")
        name += bracket
    else:
        name, colon, port = host.partition(b":")
        port = colon + port
        bracket = b"]"
    if not bracket or not _PORT.fullmatch(port):
        raise BadRequestError(BAD_REQUEST)
    try:
        strings.unescape(name)
    except strings.BadEscapeError as error:
        raise BadRequestError(BAD_REQUEST) from error
    return host


class Redirect(NamedTuple):
    """A redirect to the normalized form of a path."""

    location: bytes  # the value of the Location header
    body: bytes  # the HTML body, sent only for GET


def redirect(path: bytes, query: str, prefix: bytes = b"") -> Redirect | None:
    """
    Return a redirect to the normalized path, or None if it is already normalized.

    :param prefix: see :class:`RequestLine`.
    :raises BadRequestError: a redirect is needed, but the path and query exceed 64 KiB.
    """
    if strings.is_clean_path(path):
        return None
    if len(path) + len(query) > _REDIRECTED_BYTES_MAX:
        raise BadRequestError(HEADERS_TOO_LARGE)
    raw = prefix + strings.escape_path(strings.clean_path(path)).encode("ascii")
    if query:
        raw += b"?" + to_bytes(query)
    text = raw.decode("latin-1")
    # Go escapes quotes in HTML as decimal character references.
    shown = escape(text).replace("&quot;", "&#34;").replace("&#x27;", "&#39;")
    return Redirect(
        text.translate(_IN_HEADER).encode("ascii"),
        b'<a href="%b">Moved Permanently</a>.\n\n' % shown.encode("latin-1"),
    )
