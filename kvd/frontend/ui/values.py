"""Represents values in the web UI's JSON, as text or as their first bytes in hex."""

from __future__ import annotations

from bisect import bisect_right
from codecs import utf_8_decode
from collections.abc import Iterable
from itertools import accumulate, islice
from typing import Final

from kvd.store.v2.text import Value

TEXT_BYTES_MAX: Final = 1 << 20
"""Maximum size of a text value that is shown in full."""

PREVIEW_CHARACTERS: Final = 80
HEAD_BYTES: Final = 256
_NAMES_SIZE_MAX: Final = 256 << 10
_CHARACTER_BYTES_MAX: Final = 4
# Values with control characters other than tab, LF and CR are shown as binary.
_CONTROLS: Final = bytes({*range(0x20), 0x7F} - {0x09, 0x0A, 0x0D})


def as_text(value: Value, *, is_cut: bool = False) -> str | None:
    """
    Decode a value as UTF-8 text, or return None if it is binary.

    :param is_cut: the value was truncated, so ignore an incomplete last character.
    """
    data = bytes(value)
    if len(data.translate(None, _CONTROLS)) < len(data):
        return None
    try:
        text, _ = utf_8_decode(data, "strict", not is_cut)
    except UnicodeDecodeError:
        return None
    return text


def _decode_prefix(value: Value, characters: int) -> str | None:
    """Decode the first characters of a value, or return None if it is binary."""
    size = _CHARACTER_BYTES_MAX * (characters + 1)
    text = as_text(value[:size], is_cut=len(value) > size)
    return None if text is None else text[:characters]


def value_preview_json(value: Value) -> dict[str, object]:
    """Return a value's size and first characters, for a directory listing."""
    text = _decode_prefix(value, PREVIEW_CHARACTERS)
    shown: dict[str, object] = {"size": len(value), "text": text is not None}
    return shown if text is None else {**shown, "value": text}


def full_value_json(value: Value) -> dict[str, object]:
    """
    Return a value in full if it is text of at most 1 MiB, or else its first bytes.
    """
    is_long = len(value) > TEXT_BYTES_MAX
    text = _decode_prefix(value, PREVIEW_CHARACTERS) if is_long else as_text(value)
    shown: dict[str, object] = {"size": len(value), "text": text is not None}
    if is_long or text is None:
        return {**shown, "head": bytes(value[:HEAD_BYTES]).hex()}
    return {**shown, "value": text}


def count_names_fitting_in_response(sizes: Iterable[int], limit: int) -> int:
    """
    Return how many key names fit into one web UI response: ``limit``, or fewer if they
    are long.

    :param sizes: the sizes of the names. The first name always fits.
    """
    ends = list(accumulate(islice(sizes, limit)))
    return min(bisect_right(ends, _NAMES_SIZE_MAX) + 1, len(ends))
