"""
Names and values of keys in the page's JSON: values as text where they are text, else their
first bytes.
"""

from __future__ import annotations

from bisect import bisect_right
from codecs import utf_8_decode
from collections.abc import Iterable
from itertools import accumulate, islice
from typing import Final

from kvd.store.v2.text import Value

TEXT_BYTES_MAX: Final = 1 << 20
"""Maximum size of a text that is shown whole."""

PREVIEW_CHARACTERS: Final = 80
HEAD_BYTES: Final = 256
_NAMES_SIZE_MAX: Final = 256 << 10
_CHARACTER_BYTES_MAX: Final = 4
# Tab and the two line ends are text; whatever has others is better shown as bytes.
_CONTROLS: Final = bytes({*range(0x20), 0x7F} - {0x09, 0x0A, 0x0D})


def as_text(value: Value, *, is_cut: bool = False) -> str | None:
    """Decode a value, or its beginning without a character that was cut; None: it is no text."""
    data = bytes(value)
    if len(data.translate(None, _CONTROLS)) < len(data):
        return None
    try:
        return utf_8_decode(data, "strict", not is_cut)[0]
    except UnicodeDecodeError:
        return None


def _decode_prefix(value: Value, characters: int) -> str | None:
    """Decode the beginning of a value; None: it is no text."""
    size = _CHARACTER_BYTES_MAX * (characters + 1)
    text = as_text(value[:size], is_cut=len(value) > size)
    return None if text is None else text[:characters]


def value_preview_json(value: Value) -> dict[str, object]:
    """Show the first characters of a value, as a row of a list has them."""
    text = _decode_prefix(value, PREVIEW_CHARACTERS)
    shown: dict[str, object] = {"size": len(value), "text": text is not None}
    return shown if text is None else {**shown, "value": text}


def full_value_json(value: Value) -> dict[str, object]:
    """Show a value: all of it if it is text and not too long, else its first bytes."""
    is_long = len(value) > TEXT_BYTES_MAX
    text = _decode_prefix(value, PREVIEW_CHARACTERS) if is_long else as_text(value)
    shown: dict[str, object] = {"size": len(value), "text": text is not None}
    if is_long or text is None:
        return {**shown, "head": bytes(value[:HEAD_BYTES]).hex()}
    return {**shown, "value": text}


def count_names_that_fit(sizes: Iterable[int], limit: int) -> int:
    """
    Count the names that an answer has room for: fewer than ``limit`` if they are long.

    :param sizes: sizes of the names; there is room for the first, whatever it has.
    """
    ends = list(accumulate(islice(sizes, limit)))
    return min(bisect_right(ends, _NAMES_SIZE_MAX) + 1, len(ends))
