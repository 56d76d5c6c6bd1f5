"""Go-compatible escaping, quoting, path cleaning and media type parsing."""

import re
from binascii import a2b_qp
from typing import Final, NamedTuple

from kvd.base.utf8 import to_text

_PERCENT = ord("%")
_QUOTED_PRINTABLE = bytes.maketrans(b"%", b"=")
_BAD_ESCAPE = re.compile(rb"%(?![0-9a-fA-F]{2})")
_TOKEN = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_MEDIA_TYPE = re.compile(rb"%b(?:/%b)?" % (_TOKEN.pattern, _TOKEN.pattern))
_SPACE = b" \t\n\v\f\r"
# Matches one Content-Type parameter: its name, its value as a token or a quoted string,
# and trailing whitespace. In a quoted string, a backslash escapes only special
# characters. Each byte can match in only one way, so there is no backtracking.
_MEDIA_PARAMETER = re.compile(
    rb";[ \t\n\v\f\r]*+([!#$%&'*+\-.^_`|~0-9A-Za-z]++)[ \t\n\v\f\r]*+=[ \t\n\v\f\r]*+"
    rb"(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]++"
    rb'|"[^"\\\r\n]*+(?:\\[()<>@,;:\\"/\[\]?=]?+[^"\\\r\n]*+)*+")'
    rb"[ \t\n\v\f\r]*+"
)
_MEDIA_PARAMETERS_MAX = 1000


class _PercentEncoder(NamedTuple):
    """
    Translation tables for percent-encoding all bytes except those in ``as_is``.

    Each table produces one of the three characters of an escape. A byte that needs no
    escape maps to itself in the last table and to NUL in the others. The NULs are then
    deleted, which is safe because a real NUL is always escaped.
    """

    as_is: bytes
    signs: bytes
    high_digits: bytes
    low_digits: bytes

    @classmethod
    def from_safe_bytes(cls, as_is: bytes) -> _PercentEncoder:
        escapes = [
            b"\0\0%c" % byte if byte in as_is else b"%%%02X" % byte
            for byte in range(256)
        ]
        signs, high, low = (bytes(column) for column in zip(*escapes, strict=True))
        return cls(as_is, signs, high, low)

    def escape(self, data: bytes) -> str:
        """
        Percent-encode bytes with table lookups, so that no input is especially slow.
        """
        if not data.translate(None, self.as_is):
            return data.decode("ascii")
        escaped = bytearray(3 * len(data))
        escaped[::3] = data.translate(self.signs)
        escaped[1::3] = data.translate(self.high_digits)
        escaped[2::3] = data.translate(self.low_digits)
        return escaped.translate(None, b"\0").decode("ascii")


_IN_PATH: Final = _PercentEncoder.from_safe_bytes(
    b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.~$&+,/:;=@"
)
_UNCLEAN = (b"//", b"/./", b"/../")
# Maps characters to the letter of their backslash escape, such as newline to "n".
_LETTERS: Final = dict(zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True))


class BadEscapeError(ValueError):
    """Raised for a percent sign without two hexadecimal digits, with Go's message."""


class MediaTypeError(ValueError):
    """Raised for a malformed ``Content-Type`` value."""


def unescape(data: bytes, original: bytes = b"") -> bytes:
    """
    Decode percent escapes in a single pass.

    :param original: the input to quote in an error message, if it differs from
        ``data``.
    :raises BadEscapeError: for the first malformed escape.
    """
    if _PERCENT not in data:
        return data
    # Replace "%" with "=" and use the quoted-printable decoder, which is written in C.
    # It leaves a malformed escape unchanged, so the output's length reveals one. It
    # also drops a "%" before a line ending, so check for that separately.
    escaped = data.replace(b"=", b"%3D")
    decoded = a2b_qp(escaped.translate(_QUOTED_PRINTABLE))
    if (
        len(decoded) == len(escaped) - 2 * escaped.count(b"%")
        and data.find(b"%\n") < 0
        and data.find(b"%\r") < 0
    ):
        return decoded
    bad = _BAD_ESCAPE.search(data)
    at = bad.start() if bad else len(data)
    shown = (original or data)[at : at + 3]
    raise BadEscapeError(f"invalid URL escape {quote(shown)}")


def unescape_query(data: bytes, original: bytes = b"") -> bytes:
    """Percent-decode a query or form value, in which a plus sign means a space."""
    return unescape(data.replace(b"+", b" "), original or data)


def escape_path(path: bytes) -> str:
    """Percent-encode a path as Go's ``url.URL`` does."""
    return _IN_PATH.escape(path)


def quote(data: bytes) -> str:
    """Quote a string like Go's ``strconv.Quote``."""
    out = []
    for char in to_text(data):
        point = ord(char)
        if 0xDC80 <= point <= 0xDCFF:
            out.append(f"\\x{point - 0xDC00:02x}")
        elif char in _LETTERS:
            out.append(f"\\{_LETTERS[char]}")
        elif char.isprintable():
            out.append(char)
        elif point < 0x80:
            out.append(f"\\x{point:02x}")
        elif point < 0x10000:
            out.append(f"\\u{point:04x}")
        else:
            out.append(f"\\U{point:08x}")
    return f'"{"".join(out)}"'


def is_clean_path(path: bytes) -> bool:
    """Return whether :func:`clean_path` would leave a path unchanged."""
    return (
        path.startswith(b"/")
        and not path.endswith((b"/.", b"/.."))
        and not any(part in path for part in _UNCLEAN)
    )


def clean_path(path: bytes) -> bytes:
    """Remove empty, ``.`` and ``..`` segments from a path, keeping a trailing slash."""
    kept: list[bytes] = []
    for segment in path.split(b"/"):
        if segment in {b"", b"."}:
            continue
        if segment == b"..":
            if kept:
                kept.pop()
        else:
            kept.append(segment)
    clean = b"/" + b"/".join(kept)
    return clean + b"/" if kept and path.endswith(b"/") else clean


def format_duration(nanoseconds: int) -> str:
    """Format a duration as Go's ``time.Duration``: ``1m5.489s``, ``12.3ms``, ``0s``."""
    if nanoseconds == 0:
        return "0s"
    sign = "-" if nanoseconds < 0 else ""
    left = abs(nanoseconds)
    for unit, size in (("ns", 1), ("µs", 1_000), ("ms", 1_000_000)):
        if left < size * 1000:
            return f"{sign}{_format_decimal(left, size)}{unit}"
    minutes, left = divmod(left, 60_000_000_000)
    shown = f"{_format_decimal(left, 1_000_000_000)}s"
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{sign}{hours}h{minutes}m{shown}"
    return f"{sign}{minutes}m{shown}" if minutes else f"{sign}{shown}"


def _format_decimal(number: int, size: int) -> str:
    whole, rest = divmod(number, size)
    digits = f"{rest:0{len(str(size)) - 1}d}".rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)


def is_http_token(data: bytes) -> bool:
    """Return whether the bytes are an HTTP token, as methods and header names are."""
    return _TOKEN.fullmatch(data) is not None


def parse_media_type(value: bytes) -> tuple[bytes, str]:
    """
    Parse a ``Content-Type`` value like Go's ``mime.ParseMediaType``.

    :returns: the lowercase media type, and an error message if a parameter is invalid
        or there are more than 1,000. The message is "" otherwise.
    :raises MediaTypeError: the type is malformed, or a parameter name is repeated.
    """
    base, _, _ = value.partition(b";")
    kind = base.strip(_SPACE).lower()
    if not _MEDIA_TYPE.fullmatch(kind):
        raise MediaTypeError("mime: invalid media type")
    seen: set[bytes] = set()
    at = len(base)
    while at < len(value):
        found = _MEDIA_PARAMETER.match(value, at)
        if found is None or len(seen) == _MEDIA_PARAMETERS_MAX:
            if value[at:].rstrip(_SPACE) == b";":
                break
            return kind, "mime: invalid media parameter"
        name = found[1].lower()
        if name in seen:
            raise MediaTypeError("mime: duplicate parameter name")
        seen.add(name)
        at = found.end()
    return kind, ""


def printable(text: str) -> str:
    """Escape control characters, so that text is safe for a terminal or a log."""
    if text.isprintable():
        return text
    return "".join([c if c.isprintable() else ascii(c)[1:-1] for c in text])
