"""JSON text as Go writes it, whole and in pieces."""

from __future__ import annotations

from codecs import getincrementaldecoder
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from json.encoder import encode_basestring as _plain_quote

from kvd.errors import Cause
from kvd.net.http.slices import SLICE_BYTES

_incremental_decoder = getincrementaldecoder("utf-8")
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 -- naive on purpose: printed with Z
# Bytes that are escaped at one time. Each may become six, and the last piece stays in memory for a
# client that does not read.
_ESCAPED_BYTES = 8 << 10
# Maximum number of short texts in one piece; so many take as long as one long text.
_CHUNK_TEXTS_MAX = 256
# Characters that Go escapes beyond what JSON needs.
_ESCAPES = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}


def quoted(text: str) -> str:
    """
    A JSON string with its quotes.

    Surrogates, which stand for bytes that are no UTF-8, are left for :func:`encode`.
    """
    if (
        '"' not in text
        and "\\" not in text
        and "<" not in text
        and ">" not in text
        and "&" not in text
        and text.isprintable()  # neither a control character nor one of _ESCAPES
    ):
        return f'"{text}"'
    out = _plain_quote(text)
    if len(text) > SLICE_BYTES:
        # In pieces: one wide character makes Python store a whole string, escapes too, as wide.
        return f'"{"".join(escape_in_chunks(text))}"'
    if "\b" in text or "\f" in text:
        # Go has no short escapes for these two. An escaped backslash before a letter
        # looks like one, so NUL, of which none is left, stands in for it meanwhile.
        out = out.replace("\\\\", "\0")
        out = out.replace("\\b", "\\u0008").replace("\\f", "\\u000c")
        out = out.replace("\0", "\\\\")
    for char, escape in _ESCAPES.items():
        out = out.replace(char, escape)
    return out


def encode(document: str) -> bytes:
    r"""Encode a JSON document as UTF-8; bytes that were not UTF-8 become ``\ufffd``."""
    try:
        return document.encode()
    except UnicodeEncodeError:
        # No control character is left in the document, so NUL can stand in for "?"
        # while the codec marks all surrogates with one, at its own speed.
        marked = document.replace("?", "\0").encode("utf-8", "replace")
        return marked.replace(b"?", b"\\ufffd").replace(b"\0", b"?")


def message_json(message: str) -> bytes:
    """The JSON of an error of the APIs beside keys; it has no line end."""
    return encode(f'{{"message":{quoted(message)}}}')


def rfc3339_nano(time_ns: int, *, offset_seconds: int = 0) -> str:
    """
    A time with up to nine digits of fraction, without zeros at its end.

    :param offset_seconds: offset of its time zone, east of UTC; whole minutes of it are shown.
    """
    seconds, nanos = divmod(time_ns, 1_000_000_000)
    moment = _EPOCH + timedelta(seconds=seconds + offset_seconds)
    fraction = f".{nanos:09d}".rstrip("0") if nanos else ""
    zone = "Z"
    if offset_seconds:
        hours, minutes = divmod(abs(offset_seconds) // 60, 60)
        zone = f"{'-' if offset_seconds < 0 else '+'}{hours:02d}:{minutes:02d}"
    return f"{moment.isoformat()}{fraction}{zone}"


def join_into_chunks(texts: Iterable[str]) -> Iterator[bytes]:
    """Join texts to pieces of about ``SLICE_BYTES``; an empty one ends a piece."""
    joined: list[str] = []
    left = SLICE_BYTES
    for text in texts:
        joined.append(text)
        left -= len(text)
        if left <= 0 or len(joined) == _CHUNK_TEXTS_MAX or not text:
            yield encode("".join(joined))
            joined.clear()
            left = SLICE_BYTES
    yield encode("".join(joined))


def escape_in_chunks(data: str | bytes | memoryview | Cause) -> Iterator[str]:
    """Escape a text for a JSON string, in pieces and without the quotes."""
    decode = _incremental_decoder("surrogateescape").decode
    for part in data if isinstance(data, tuple) else (data,):
        for at in range(0, len(part), _ESCAPED_BYTES):
            chunk = part[at : at + _ESCAPED_BYTES]
            # A character may be cut into two; its beginning is kept for the next piece.
            text = chunk if isinstance(chunk, str) else decode(chunk)
            yield quoted(text)[1:-1]
    left = decode(b"", final=True)
    if left:
        yield quoted(left)[1:-1]
