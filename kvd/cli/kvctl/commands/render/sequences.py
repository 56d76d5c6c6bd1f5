"""
Rejects the text of a JSON list where a template reads a sequence.

``kvctl apply`` stores a list as such text, and Python would take it for a list of
characters. A template that means the characters says so with the filter ``string``.
"""

import json
import re
from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from kvd.cli.kvctl.errors import CommandError

FILTER_NAMES: Final = frozenset(
    "batch count first groupby join last length list map max min reject rejectattr "  # noqa: SIM905
    "reverse select selectattr slice sort sum unique".split()
)
"""The filters that read a sequence."""
_IS_TEXT: Final = (
    "the value is text, not a list; add | from_json, or | string for its characters"
)
_SEPARATORS: Final = " \t\r\n,;|"
_BETWEEN_LISTS: Final = re.compile(rf"\][{_SEPARATORS}]*+\[")


class Characters(str):
    """Text that is meant as text, although it spells a list."""

    __slots__ = ()


def as_sequence[T](value: T) -> T:
    """Return a value, unless it is the text of a list."""
    if _spells_lists(value):
        raise CommandError(_IS_TEXT)
    return value


class _JoinedLists:
    """Text from whose ends a slice may cut separators, but nothing else."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __getitem__(self, part: slice) -> str:
        result = self._text[part]
        if result.strip(_SEPARATORS) != self._text.strip(_SEPARATORS):
            raise CommandError(_IS_TEXT)
        return result


def as_sliced(value: object) -> object:
    """Like :func:`as_sequence`, but joined lists may have a separator cut off."""
    if _spells_a_list(value):
        raise CommandError(_IS_TEXT)
    if isinstance(value, str) and _spells_lists(value):
        return _JoinedLists(value)
    return value


def add(left: Any, right: object) -> object:  # noqa: ANN401 -- any value of a template
    """Implement ``+``, which would turn the texts of two lists into text of no list."""
    if _spells_a_list(left) and _spells_a_list(right):
        raise CommandError(_IS_TEXT)
    return left + right


def on_sequences(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a filter or method whose first argument is a sequence."""
    own = int(hasattr(function, "jinja_pass_arg"))

    @wraps(function)
    def call(*args: object, **options: object) -> object:
        if len(args) > own:
            as_sequence(args[own])
        return function(*args, **options)

    return call


def as_characters(string: Callable[[object], str]) -> Callable[[object], str]:
    """Wrap the filter ``string``, so that its result is never taken for a list."""

    @wraps(string)
    def call(value: object) -> str:
        result = string(value)
        return Characters(result) if _spells_lists(result) else result

    return call


def _spells_lists(value: object) -> bool:
    """Return whether this is the text of a list, or of several that were joined."""
    if not isinstance(value, str) or isinstance(value, Characters):
        return False
    lists = value.strip(_SEPARATORS)
    if not (lists.startswith("[") and lists.endswith("]")):
        return False
    # The replacement also keeps a JSON string valid.
    return _spells_a_list(f"[{_BETWEEN_LISTS.sub('],[', lists)}]")


def _spells_a_list(value: object) -> bool:
    if not isinstance(value, str) or isinstance(value, Characters):
        return False
    if not value.lstrip().startswith("["):
        return False
    try:
        json.loads(value)
    except ValueError, RecursionError:
        return False
    return True
