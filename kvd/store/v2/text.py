"""
Converts keys and values: text in memory, bytes in the log, on the disk and in the tree.
"""

from __future__ import annotations

from typing import Final, TypeAlias

Value: TypeAlias = bytes | memoryview
"""The value of a file. A long one is a view of the bytes that the tree or the log holds."""

LONG_BYTES: Final = 64 << 10
"""Size from which a value is not copied, but is a view of the bytes that contain it."""


def value_at(data: bytes, first: int, last: int) -> Value:
    """Cut a value out of encoded data; a view costs more than a copy of few bytes."""
    if last - first < LONG_BYTES:
        return data[first:last]
    return memoryview(data)[first:last]


def as_bytes(value: str | Value) -> Value:
    """Encode a value, which may be given as text."""
    return text_bytes(value) if isinstance(value, str) else value


def text_bytes(text: str) -> bytes:
    """
    Encode a text.

    A lone surrogate that stands for no byte is written as its three bytes, so that
    there is no text without an encoding.
    """
    try:
        return text.encode("utf-8", "surrogateescape")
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
