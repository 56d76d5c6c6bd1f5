"""Formats numbers, sizes and lists for health summaries and cluster events."""

from collections.abc import Sequence

from rich.filesize import decimal


def pluralize(value: int, noun: str) -> str:
    """Format a count with its noun, such as ``1 entry`` or ``2 entries``."""
    if value == 1:
        return f"1 {noun}"
    plural = f"{noun[:-1]}ies" if noun.endswith("y") else f"{noun}s"
    return f"{value:,} {plural}"


def join_names(names: Sequence[str]) -> str:
    """Join names for use in a sentence, as in ``a, b and c``."""
    *limit, last = names
    return f"{', '.join(limit)} and {last}" if limit else last


def format_size(value: float) -> str:
    """Format a byte count in decimal units, such as ``1.5 kB`` or ``64 MB``."""
    return decimal(round(value)).replace(".0 ", " ")


def format_seconds(value: float) -> str:
    """Format a short duration, such as ``1.5 s``."""
    return f"{value:.1f} s" if value < 10 else f"{value:.0f} s"


def capitalize_sentence(text: str, names: Sequence[str] = ()) -> str:
    """Capitalize the first letter, unless the text starts with a member's name."""
    if text.startswith(tuple(names)):
        return text
    return text[:1].upper() + text[1:]
