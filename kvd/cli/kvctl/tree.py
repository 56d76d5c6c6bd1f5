"""Draws keys and directories as a tree."""

import locale
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.command import Context

_VALUE_CHARACTERS_MAX: Final = 60


class _Branches(NamedTuple):
    """What precedes a child, and what precedes the lines of its descendants."""

    child: str
    last_child: str
    below_child: str
    below_last_child: str = "    "


# These are the branches of tree(1). rich.tree takes 28 times as long to draw them.
_UNICODE: Final = _Branches("├── ", "└── ", "│   ")
_ASCII: Final = _Branches("|-- ", "`-- ", "|   ")


class TreeNode(Protocol):
    """A key or a directory of either API. Only a directory has ``nodes``."""

    @property
    def key(self) -> str: ...
    @property
    def is_dir(self) -> bool: ...
    @property
    def value(self) -> str: ...
    @property
    def nodes(self) -> Sequence[TreeNode] | None: ...


def print_tree(context: Context, node: TreeNode) -> None:
    """Print a node's descendants as a tree, with values if ``--values`` is given."""
    lines = draw_tree(node, locale.getencoding(), values=context.is_set("values"))
    context.streams.print_lines(lines)


def draw_tree(node: TreeNode, encoding: str, *, values: bool = False) -> Iterator[str]:
    """
    Yield the lines of a tree diagram of a node and its descendants.

    :param encoding: that of the locale. The branches are ASCII unless it is Unicode.
    :param values: True to also show the start of each value.
    """
    branches = _UNICODE if encoding.lower().startswith("utf") else _ASCII
    yield _node_label(node.key or "/", node, values=values)
    # Each open directory has its indentation, and its undrawn children in reverse.
    path = [("", list(reversed(node.nodes or ())))]
    while path:
        indent, undrawn = path[-1]
        if not undrawn:
            path.pop()
            continue
        child = undrawn.pop()
        label = _node_label(child.key.rpartition("/")[2], child, values=values)
        yield indent + (branches.child if undrawn else branches.last_child) + label
        if child.nodes:
            indent += branches.below_child if undrawn else branches.below_last_child
            path.append((indent, list(reversed(child.nodes))))


def _node_label(name: str, node: TreeNode, *, values: bool) -> str:
    shown = printable(name)
    if node.is_dir and not shown.endswith("/"):
        shown += "/"
    if values and (node.value or not node.is_dir):
        shown += f" = {truncate_value(node.value)}"
    return shown


def truncate_value(value: str) -> str:
    """Escape and truncate a value so that it fits on one line."""
    shown = printable(value)
    if len(shown) <= _VALUE_CHARACTERS_MAX:
        return shown
    return f"{shown[:_VALUE_CHARACTERS_MAX]}..."
