"""
Parses and validates request headers by the rules of Go's ``net/http``.

A client usually sends identical headers with every request. Each header block is
therefore validated once and cached by its bytes (see ``docs/design/http.rst``).
"""

from __future__ import annotations

import re
from typing import Final

from kvd.base.gocompat import strings
from kvd.base.value_class import ValueClass

HOST: Final = re.compile(rb"[A-Za-z0-9!$%&()*+,\-.:;='\[\]_~]*")
"""Matches a valid HTTP/1 ``Host`` value. HTTP/2 has no such restriction."""

CLIENT_CERTIFICATE_OPTION: Final = "kvd-client-certificate"
"""
A ``Connection`` header option with which a client asks to be authenticated by its TLS
certificate.

Browsers present their certificate on behalf of any page, and proxies on behalf of any
client. Scripts may not set ``Connection`` (Fetch standard, "forbidden request-header"),
and proxies must remove it (RFC 9110 7.6.1), although HAProxy does not.
"""

_NOT_IN_VALUE = bytes((*range(0x09), *range(0x0A, 0x20), 0x7F))
_DIGITS = re.compile(rb"[0-9]+")
_CONTENT_LENGTH_MAX = 2**63 - 1
_CREDENTIALS = b"authorization"
_CREDENTIALS_LINE = re.compile(
    rb"(?:\A|(?<=\r\n))Authorization: ([!-~][ -~]*+)(?<! )(?:\r\n(?![ \t])|\Z)"
)
# Maximum number of comma-separated tokens in all header fields with the same name.
_TOKENS_MAX = 1000
_CACHE_ENTRIES_MAX = 1024
_CACHED_BLOCK_BYTES_MAX = 2048
# Maximum size of a header block that may be cached after its ``Authorization`` line has
# been removed.
_CREDENTIALS_BYTES_MAX = 16384


class BadRequestError(Exception):
    """
    Raised for a malformed or unsupported request. The server responds and closes.

    :ivar status: the status code and reason phrase, which is also the default body.
    """

    def __init__(self, status: str, body: str = "") -> None:
        super().__init__(status)
        self.status = status
        self.body = body or status


class NotHttpError(BadRequestError):
    """Raised if the first line is not HTTP/1. The server closes without responding."""

    def __init__(self) -> None:
        super().__init__("")


BAD_REQUEST = "400 Bad Request"
HEADERS_TOO_LARGE = "431 Request Header Fields Too Large"


class HeaderBlock(ValueClass):
    """
    The parsed and validated header fields of one request.

    :ivar length: the declared body length, or 0 if there is none.
    :ivar keep_alive: whether an HTTP/1.1 connection stays open after the response.
    :ivar keep_alive_http10: whether an HTTP/1.0 client requested keep-alive.
    :ivar has_ambiguous_framing: true if both ``Content-Length`` and
        ``Transfer-Encoding`` are present. The connection is closed after the response.
    :ivar awaits_continue: true if the client is waiting for ``100 Continue``.
    :ivar expects_other: true if ``Expect`` has a value other than ``100-continue``.
    :ivar form: whether the body is a URL-encoded form.
    :ivar form_problem: the error message for an invalid ``Content-Type``, or "".
    :ivar authorization: the client's unverified credentials, which ``repr`` omits.
    """

    __slots__ = (
        "length",
        "chunked",
        "keep_alive",
        "keep_alive_http10",
        "has_ambiguous_framing",
        "awaits_continue",
        "expects_other",
        "host",
        "origin",
        "form",
        "form_problem",
        "fields",
        "authorization",
    )

    def __init__(
        self,
        length: int,
        chunked: bool,
        keep_alive: bool,
        keep_alive_http10: bool,
        has_ambiguous_framing: bool,
        awaits_continue: bool,
        expects_other: bool,
        host: bytes | None,
        origin: bytes,
        form: bool,
        form_problem: str,
        fields: tuple[tuple[bytes, bytes], ...],
        authorization: bytes = b"",
    ) -> None:
        self.length: Final = length
        self.chunked: Final = chunked
        self.keep_alive: Final = keep_alive
        self.keep_alive_http10: Final = keep_alive_http10
        self.has_ambiguous_framing: Final = has_ambiguous_framing
        self.awaits_continue: Final = awaits_continue
        self.expects_other: Final = expects_other
        self.host: Final = host
        self.origin: Final = origin
        self.form: Final = form
        self.form_problem: Final = form_problem
        self.fields: Final = fields
        self.authorization: Final = authorization

    def __repr__(self) -> str:
        return f"HeaderBlock(length={self.length}, {len(self.fields)} fields)"

    def get(self, name: bytes) -> bytes:
        """Return the first value of a header, given its lowercase name, or ``b""``."""
        for field_name, value in self.fields:
            if field_name == name:
                return value
        return b""

    def requests_certificate_auth(self) -> bool:
        """
        Return whether the client asks, in its ``Connection`` header, to be
        authenticated by its TLS certificate.

        A browser or proxy that presents a certificate on behalf of someone else does
        not send this option.
        """
        values = [value for name, value in self.fields if name == b"connection"]
        return CLIENT_CERTIFICATE_OPTION.encode("ascii") in _parse_tokens(values)


class HeaderBlockCache:
    """
    Parses request header blocks, and caches the results by their bytes.

    :ivar known: the cache. It holds only HTTP/1.1 blocks whose lines all end in CRLF.
    """

    def __init__(self, *, count_max: int) -> None:
        self._count_max = count_max
        self.known: dict[bytes, HeaderBlock] = {}

    def parse(self, block: bytes, is_http10: bool) -> HeaderBlock:
        """
        Parse and validate a header block, and cache it if possible.

        :param block: all header lines, without the final line ending.
        :param is_http10: true for HTTP/1.0, which has no transfer codings and needs no
            ``Host``.
        :raises BadRequestError: the block is malformed or has too many fields.
        """
        parsed = _parse_fields(
            _split_fields(block, self._count_max), is_http10=is_http10
        )
        line_feeds = block.count(b"\n")
        usual = not is_http10 and line_feeds == block.count(b"\r\n")
        if usual and len(block) <= _CACHED_BLOCK_BYTES_MAX:
            self._add_to_cache(block, parsed)
        return parsed

    def _add_to_cache(self, block: bytes, parsed: HeaderBlock) -> None:
        if len(self.known) >= _CACHE_ENTRIES_MAX:
            self.known.clear()
        if parsed.authorization:
            block, credentials = _without_credentials(block)
            if not credentials:
                return
            fields = tuple(field for field in parsed.fields if field[0] != _CREDENTIALS)
            if len(fields) != len(parsed.fields) - 1:
                return
            parsed = parsed._replace(authorization=b"", fields=fields)
        self.known[block] = parsed

    def lookup_ignoring_credentials(self, block: bytes) -> HeaderBlock | None:
        """
        Find a header block in the cache, ignoring its ``Authorization`` line.

        Credentials are never stored in the cache, which all connections share.
        """
        if len(block) > _CACHED_BLOCK_BYTES_MAX:
            return None
        rest, credentials = _without_credentials(block)
        known = self.known.get(rest) if credentials else None
        if known is None or len(known.fields) >= self._count_max - 1:
            return None
        return known._replace(
            authorization=credentials,
            fields=(*known.fields, (_CREDENTIALS, credentials)),
        )


def _without_credentials(block: bytes) -> tuple[bytes, bytes]:
    """Split a header block into its other lines and its ``Authorization`` value."""
    if len(block) > _CREDENTIALS_BYTES_MAX or b"Authorization: " not in block:
        return block, b""
    line = _CREDENTIALS_LINE.search(block)
    if line is None:
        return block, b""
    return (block[: line.start()] + block[line.end() :]).removesuffix(b"\r\n"), line[1]


def _split_fields(block: bytes, count_max: int) -> list[tuple[bytes, bytes]]:
    if not block:
        return []
    if block.count(b"\n") >= count_max:
        raise BadRequestError(HEADERS_TOO_LARGE)
    unfolded: list[list[bytes]] = []
    for line in block.split(b"\n"):
        whole = line.removesuffix(b"\r")
        if whole[:1] not in {b" ", b"\t"}:
            unfolded.append([whole])
        elif unfolded:
            unfolded[-1].append(whole)
        else:
            raise BadRequestError(BAD_REQUEST)
    fields = []
    for lines in unfolded:
        # Replace obsolete line folding with a space (RFC 9112 5.2).
        line = b" ".join(filter(None, (part.strip(b" \t") for part in lines)))
        name, colon, value = line.partition(b":")
        if not colon:
            raise BadRequestError(BAD_REQUEST)
        fields.append((name.lower(), value.strip(b" \t")))
    return fields


def _parse_fields(fields: list[tuple[bytes, bytes]], *, is_http10: bool) -> HeaderBlock:
    values: dict[bytes, list[bytes]] = {}
    for name, value in fields:
        values.setdefault(name, []).append(value)
    hosts = values.get(b"host", [])
    if len(hosts) > 1:
        raise BadRequestError(BAD_REQUEST)
    codings = [] if is_http10 else values.get(b"transfer-encoding", [])
    if codings and (len(codings) > 1 or codings[0].lower() != b"chunked"):
        raise BadRequestError("501 Not Implemented", "Unsupported transfer encoding")
    lengths = values.get(b"content-length", [])
    length = 0 if codings else _parse_content_length(lengths)
    if not hosts and not is_http10:
        raise BadRequestError(f"{BAD_REQUEST}: missing required Host header")
    if hosts and not HOST.fullmatch(hosts[0]):
        raise BadRequestError(f"{BAD_REQUEST}: malformed Host header")
    for name, value in fields:
        if name and not strings.is_http_token(name):
            raise BadRequestError(f"{BAD_REQUEST}: invalid header name")
        if len(value.translate(None, _NOT_IN_VALUE)) < len(value):
            raise BadRequestError(f"{BAD_REQUEST}: invalid header value")
    tokens = _parse_tokens(values.get(b"connection", []))
    expects = values.get(b"expect", [])
    continues = b"100-continue" in _parse_tokens(expects)
    form, form_problem = _parse_content_type(values.get(b"content-type", [b""])[0])
    return HeaderBlock(
        length=length,
        chunked=bool(codings),
        keep_alive=b"close" not in tokens,
        keep_alive_http10=b"keep-alive" in tokens and b"close" not in tokens,
        has_ambiguous_framing=bool(lengths and values.get(b"transfer-encoding")),
        awaits_continue=continues,
        expects_other=bool(expects and expects[0]) and not continues,
        host=hosts[0] if hosts else None,
        origin=values.get(b"origin", [b""])[0],
        form=form,
        form_problem=form_problem,
        fields=tuple(fields),
        authorization=values.get(_CREDENTIALS, [b""])[0],
    )


def _parse_content_length(lengths: list[bytes]) -> int:
    if len(set(lengths)) > 1:
        raise BadRequestError(BAD_REQUEST)
    digits = lengths[0] if lengths else b""
    if not digits:
        return 0
    significant = digits.lstrip(b"0") or b"0"
    if (
        not _DIGITS.fullmatch(digits)
        or len(significant) > 19
        or int(significant) > _CONTENT_LENGTH_MAX
    ):
        raise BadRequestError(BAD_REQUEST)
    return int(significant)


def _parse_tokens(values: list[bytes]) -> set[bytes]:
    if sum(value.count(b",") for value in values) >= _TOKENS_MAX:
        raise BadRequestError(HEADERS_TOO_LARGE)
    return {
        token.strip(b" \t").lower() for value in values for token in value.split(b",")
    }


def _parse_content_type(content_type: bytes) -> tuple[bool, str]:
    """Return whether a ``Content-Type`` denotes a form, and its parse error if any."""
    if not content_type:
        return False, ""
    try:
        kind, problem = strings.parse_media_type(content_type)
    except strings.MediaTypeError as error:
        return False, str(error)
    return kind == b"application/x-www-form-urlencoded", problem
