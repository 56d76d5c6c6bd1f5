"""Draws keys and directories as a tree."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from kvd.cli.kvctl.node import Node

_VALUE_CHARACTERS_MAX: Final = 60


class TreeStyle(NamedTuple):
    """The line pieces of a drawing, the first four equally wide."""

    branch: str
    last: str
    through: str
    nothing: str
    more: str


UTF8: Final = TreeStyle("├── ", "└── ", "│   ", "    ", "…")
ASCII: Final = TreeStyle("|-- ", "`-- ", "|   ", "    ", "...")


def style_for_locale(environ: Mapping[str, str]) -> TreeStyle:
    """The style for a locale, found as POSIX does: line characters, or ASCII."""
    for name in ("LC_ALL", "LC_CTYPE", "LANG"):
        if environ.get(name):
            encoding = environ[name].partition(".")[2].partition("@")[0]
            is_utf8 = encoding.lower().replace("-", "") == "utf8"
            return UTF8 if is_utf8 else ASCII
    return ASCII


def draw_tree(node: Node, style: TreeStyle, *, values: bool = False) -> Iterator[str]:
    """
    Draw a node and everything below it, a line each.

    :param values: show them, too: their beginning, on one line.
    """
    yield _label(node.key or "/", node, style, values=values)
    stack = [(child, "", last) for child, last in _children_reversed(node)]
    while stack:
        child, indent, last = stack.pop()
        name = child.key.rpartition("/")[2]
        branch = style.last if last else style.branch
        yield indent + branch + _label(name, child, style, values=values)
        below = indent + (style.nothing if last else style.through)
        stack.extend(
            (grandchild, below, end) for grandchild, end in _children_reversed(child)
        )


def _children_reversed(node: Node) -> list[tuple[Node, bool]]:
    """The children of a node and whether each is the last, backwards."""
    nodes = node.nodes or ()
    return [(child, position == 0) for position, child in enumerate(reversed(nodes))]


def _label(name: str, node: Node, style: TreeStyle, *, values: bool) -> str:
    shown = printable(name)
    if node.is_dir:
        return shown if shown.endswith("/") else f"{shown}/"
    if not values:
        return shown
    return f"{shown} = {truncate_value(node.value, style)}"


def truncate_value(value: str, style: TreeStyle) -> str:
    """The beginning of a value, on one line."""
    shown = printable(value)
    if len(shown) <= _VALUE_CHARACTERS_MAX:
        return shown
    return shown[:_VALUE_CHARACTERS_MAX] + style.more


def printable(text: str) -> str:
    """Make a text harmless for a terminal, on one line: other characters as escapes."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
