"""
Rejects a template's comparison of text with the Boolean or number that it may spell.

Every stored value is text, so ``value(KEY) == 10`` would be false whatever the key
holds. The operands are checked when the template runs, because either can be a
variable. Text that spells neither kind, such as ``auto``, is simply not equal.
"""

# ruff: noqa: ANN401 -- a template passes arbitrary values

import operator
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from kvd.base.stored_text import find_bool
from kvd.cli.kvctl.commands.render.sequences import as_sequence
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.documents import spell

type Test = Callable[[Any, Any], bool]

_NUMBER: Final = re.compile(r"\s*+[-+]?[0-9]++(?:\.[0-9]++)?\s*+")


def spells_another_kind(text: str) -> bool:
    """Return whether a text spells a Boolean or a number."""
    return bool(_NUMBER.fullmatch(text)) or find_bool(text) is not None


def _find_mistake(left: object, right: object) -> str | None:
    """Return the error for comparing two values, if one lacks a conversion."""
    text, other = (left, right) if isinstance(left, str) else (right, left)
    if not isinstance(text, str):
        return None
    if isinstance(other, bool):
        if find_bool(text) is not None:
            return "text is compared with a Boolean; add | bool to the text"
    elif isinstance(other, int | float) and _NUMBER.fullmatch(text):
        return "text is compared with a number; add | int or | float to the text"
    return None


def _checked(compare: Test) -> Test:
    def test(left: object, right: object) -> bool:
        if type(left) is not type(right) and (mistake := _find_mistake(left, right)):
            raise CommandError(mistake)
        return compare(left, right)

    return test


def _as_other_kind(value: object) -> object:
    """Return the text of a Boolean or a number, or vice versa. Otherwise None."""
    if isinstance(value, int | float):
        return spell(value)
    if not isinstance(value, str):
        return None
    if _NUMBER.fullmatch(value):
        return float(value)
    return {"true": True, "false": False}.get(value)


def _is_in(value: object, items: Any) -> bool:
    if isinstance(items, str):
        return operator.contains(as_sequence(items), value)
    if isinstance(items, Iterator):
        items = list(items)
    if value in items:
        return True
    # Items of several kinds, such as [1, "1"], can be meant. They are a mistake only
    # if the missing conversion changes the result. A range is slow to search for text.
    other = None if isinstance(items, range) else _as_other_kind(value)
    if other is not None and other in items:
        mistake = _find_mistake(value, other)
    else:
        mistake = None
        for item in items:
            if not (mistake := _find_mistake(value, item)):
                break
    if mistake:
        raise CommandError(mistake)
    return False


OPERATORS: Final[dict[str, Test]] = {
    "eq": _checked(operator.eq),
    "ne": _checked(operator.ne),
    "gt": _checked(operator.gt),
    "gteq": _checked(operator.ge),
    "lt": _checked(operator.lt),
    "lteq": _checked(operator.le),
    "in": _is_in,
    "notin": lambda value, items: not _is_in(value, items),  # codespell:ignore notin
}
"""The comparison operators, by their names in Jinja2's syntax tree."""

TESTS: Final[dict[str, Test]] = {
    **dict.fromkeys(("==", "eq", "equalto"), OPERATORS["eq"]),
    **dict.fromkeys(("!=", "ne"), OPERATORS["ne"]),
    **dict.fromkeys((">", "gt", "greaterthan"), OPERATORS["gt"]),
    **dict.fromkeys((">=", "ge"), OPERATORS["gteq"]),
    **dict.fromkeys(("<", "lt", "lessthan"), OPERATORS["lt"]),
    **dict.fromkeys(("<=", "le"), OPERATORS["lteq"]),
    "in": _is_in,
    "sameas": _checked(operator.is_),
}
"""The replacements for Jinja2's tests that compare."""
