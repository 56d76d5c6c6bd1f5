"""Numbers and lists in the sentences of the page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_UNITS: Final = ("bytes", "kB", "MB", "GB", "TB")


def pluralize(value: int, noun: str) -> str:
    """A number of things whose plural has an ``s``, or ``ies`` in place of ``y``."""
    if value == 1:
        return f"1 {noun}"
    plural = f"{noun[:-1]}ies" if noun.endswith("y") else f"{noun}s"
    return f"{value:,} {plural}"


def join_names(names: Sequence[str]) -> str:
    """Names as a part of a sentence: ``a, b and c``."""
    *most, last = names
    return f"{', '.join(most)} and {last}" if most else last


def format_size(value: float) -> str:
    """A size in decimal units with three digits, as the page formats those in tables."""
    for unit in _UNITS:
        if value < 999.5 or unit == _UNITS[-1]:
            break
        value /= 1000
    return f"{value:.3g} {unit}" if value < 999.5 else f"{value:.0f} {unit}"


def format_seconds(value: float) -> str:
    """A duration of a few seconds."""
    return f"{value:.1f} s" if value < 10 else f"{value:.0f} s"


def capitalize_sentence(text: str, names: Sequence[str] = ()) -> str:
    """Begin with a capital letter, unless it begins with the name of a member."""
    if text.startswith(tuple(names)):
        return text
    return text[:1].upper() + text[1:]
