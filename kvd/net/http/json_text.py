"""Encodes JSON text exactly as Go does, either at once or in chunks."""

from codecs import getincrementaldecoder
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from json.encoder import encode_basestring as _plain_quote

from kvd.errors import Cause
from kvd.net.admission.scheduler import STEP_BYTES

_incremental_decoder = getincrementaldecoder("utf-8")
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 -- naive on purpose: printed with Z
# The number of bytes of a long string that are JSON-escaped at a time. It is small
# because each byte can expand to six, and the last chunk stays in memory while a client
# is not reading.
_ESCAPED_BYTES = 8 << 10
# Maximum number of short strings to join into one output chunk, which bounds the time
# that a chunk takes to encode.
_CHUNK_TEXTS_MAX = 256
# Characters that Go escapes although JSON does not require it.
_ESCAPES = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}


def quoted(text: str) -> str:
    """
    Return a string as a quoted JSON literal.

    Surrogates, which represent bytes that are not valid UTF-8, are left for
    :func:`encode` to replace.
    """
    if (
        '"' not in text
        and "\\" not in text
        and "<" not in text
        and ">" not in text
        and "&" not in text
        # isprintable() is false for control characters, U+2028 and U+2029
        and text.isprintable()
    ):
        return f'"{text}"'
    out = _plain_quote(text)
    if len(text) > STEP_BYTES:
        # Escape in chunks, because a single wide character makes Python store the
        # entire string, including its escapes, with wide characters.
        return f'"{"".join(escape_in_chunks(text))}"'
    if "\b" in text or "\f" in text:
        # Go has no short escapes for backspace and form feed. An escaped backslash
        # followed by "b" or "f" looks like one, so it is temporarily replaced with NUL,
        # which can no longer occur in the text.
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
        # Let the codec replace all surrogates with "?", which is fast. NUL cannot occur
        # in the document, so it temporarily stands in for real question marks.
        marked = document.replace("?", "\0").encode("utf-8", "replace")
        return marked.replace(b"?", b"\\ufffd").replace(b"\0", b"?")


def message_json(message: str) -> bytes:
    """Encode a ``{"message": ...}`` error body, without a trailing newline."""
    return encode(f'{{"message":{quoted(message)}}}')


def rfc3339_nano(time_ns: int, *, offset_seconds: int = 0) -> str:
    """
    Format a timestamp like Go's ``time.RFC3339Nano``, without trailing zeros.

    :param offset_seconds: the time zone's offset east of UTC, shown in whole minutes.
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
    """
    Join strings into encoded chunks of about ``STEP_BYTES``.

    An empty string ends the current chunk early.
    """
    joined: list[str] = []
    left = STEP_BYTES
    for text in texts:
        joined.append(text)
        left -= len(text)
        if left <= 0 or len(joined) == _CHUNK_TEXTS_MAX or not text:
            text = ""  # noqa: PLW2901 -- free it while the response is paused
            yield _take_chunk(joined)
            left = STEP_BYTES
    yield _take_chunk(joined)


def _take_chunk(texts: list[str]) -> bytes:
    """Encode the strings, and empty the list so that a paused response frees them."""
    chunk = encode("".join(texts))
    texts.clear()
    return chunk


def escape_in_chunks(data: str | bytes | memoryview | Cause) -> Iterator[str]:
    """Yield the JSON-escaped form of a string in chunks, without the quotes."""
    decode = _incremental_decoder("surrogateescape").decode
    for part in data if isinstance(data, tuple) else (data,):
        for at in range(0, len(part), _ESCAPED_BYTES):
            chunk = part[at : at + _ESCAPED_BYTES]
            # The incremental decoder handles a character split across two chunks.
            text = chunk if isinstance(chunk, str) else decode(chunk)
            yield quoted(text)[1:-1]
    left = decode(b"", final=True)
    if left:
        yield quoted(left)[1:-1]
