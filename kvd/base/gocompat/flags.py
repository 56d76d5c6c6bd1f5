"""
The flags of a command line, by the rules of Go's ``flag`` package: one dash or two,
``-name=text`` or the next word, and a switch takes no word of its own.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

_DURATION: Final = re.compile(
    r"[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:ns|us|µs|μs|ms|s|m|h))++"
)
_DURATION_PART: Final = re.compile(r"([0-9.]+)([^0-9.]+)")
_UNITS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "µs": 1e-6,
    "μs": 1e-6,
    "ms": 1e-3,
    "s": 1.0,
    "m": 60.0,
    "h": 3600.0,
}
_DURATION_SECONDS_MAX: Final = float(2**63) / 1e9


class FlagError(ValueError):
    """Raised for a flag that cannot be read; in Go's words."""


class NotAFlag(FlagError):
    """Raised for a word that belongs to no flag."""


def undefined_flag_error(name: str, hint: str = "") -> FlagError:
    """The error for a flag that a command does not have."""
    return FlagError(f"flag provided but not defined: -{name}{hint}")


def pop_flag(
    words: list[str], needs_text: Callable[[str], bool]
) -> tuple[str, str | None]:
    """
    Take the first flag off the words: its name, and its text if it has one.

    :param needs_text: tells of a name whether a word follows it; raises
        :func:`undefined_flag_error` for one that is not known.
    :raises FlagError: it cannot be read.
    """
    word = words.pop(0)
    flag = word.removeprefix("-").removeprefix("-")
    if flag == word or not flag:
        raise NotAFlag(f"'{word}' is not a valid flag")
    if flag[0] in "-=":
        raise FlagError(f"bad flag syntax: {word}")
    name, equals, text = flag.partition("=")
    if not needs_text(name) or equals:
        return name, text if equals else None
    if not words:
        raise FlagError(f"flag needs an argument: -{name}")
    return name, words.pop(0)


def duration_seconds(text: str) -> float:
    """
    Parse a duration such as ``1m30s`` or ``250ms``; without a unit only 0.

    :raises ValueError: it is none, or one of more than 292 years.
    """
    if text.lstrip("+-") == "0" and len(text) <= 2:
        return 0.0
    if not _DURATION.fullmatch(text):
        raise ValueError("parse error")
    seconds = sum(
        float(amount) * _UNITS[unit] for amount, unit in _DURATION_PART.findall(text)
    )
    if seconds >= _DURATION_SECONDS_MAX:
        raise ValueError("parse error")
    return -seconds if text[0] == "-" else seconds
