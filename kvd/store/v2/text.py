"""Converts v2 keys and values between text and their stored bytes."""

from typing import Final

from kvd.base.utf8 import to_bytes

type Value = bytes | memoryview
"""The value of a v2 key. A long one is a memoryview, to avoid copying it."""

LONG_BYTES: Final = 64 << 10
"""Values of at least this size are referenced by a memoryview instead of copied."""


def slice_value(data: bytes, first: int, last: int) -> Value:
    """
    Slice a value from encoded data: a copy if it is short, otherwise a memoryview.
    """
    if last - first < LONG_BYTES:
        return data[first:last]
    return memoryview(data)[first:last]


def as_bytes(value: str | Value) -> Value:
    """Return a value as bytes, encoding it if it is text."""
    return encode_text(value) if isinstance(value, str) else value


def encode_text(text: str) -> bytes:
    """
    Encode text as UTF-8 with ``surrogateescape``, without ever failing.

    A lone surrogate that does not represent an escaped byte is encoded as three bytes.
    """
    try:
        return to_bytes(text)
    except UnicodeEncodeError:
        return b"".join(
            letter.encode(
                "utf-8",
                "surrogateescape"
                if 0xDC80 <= ord(letter) <= 0xDCFF
                else "surrogatepass",
            )
            for letter in text
        )
