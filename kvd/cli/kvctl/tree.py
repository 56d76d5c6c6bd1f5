"""Draws keys and directories as a tree."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.command import Context

_VALUE_CHARACTERS_MAX: Final = 60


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


class TreeStyle(NamedTuple):
    """
    The characters that draw a tree's branches, and the ellipsis for truncated values.

    The four branch strings have the same width.
    """

    branch: str
    last: str
    through: str
    nothing: str
    more: str


UTF8: Final = TreeStyle("├── ", "└── ", "│   ", "    ", "…")
ASCII: Final = TreeStyle("|-- ", "`-- ", "|   ", "    ", "...")


def style_for_locale(environ: Mapping[str, str]) -> TreeStyle:
    """Return the Unicode tree style if the POSIX locale uses UTF-8, or else ASCII."""
    for name in ("LC_ALL", "LC_CTYPE", "LANG"):
        if environ.get(name):
            encoding = environ[name].partition(".")[2].partition("@")[0]
            is_utf8 = encoding.lower().replace("-", "") == "utf8"
            return UTF8 if is_utf8 else ASCII
    return ASCII


def print_tree(context: Context, node: TreeNode) -> None:
    """Print a node's descendants as a tree, with values if ``--values`` is given."""
    style = style_for_locale(context.environ)
    for line in draw_tree(node, style, values=context.is_set("values")):
        context.print_lines(line)


def draw_tree(
    node: TreeNode, style: TreeStyle, *, values: bool = False
) -> Iterator[str]:
    """
    Yield the lines of a tree diagram of a node and its descendants.

    :param values: True to also show the start of each value.
    """
    yield _node_label(node.key or "/", node, style, values=values)
    stack = [(child, "", last) for child, last in _children_reversed(node)]
    while stack:
        child, indent, last = stack.pop()
        name = child.key.rpartition("/")[2]
        branch = style.last if last else style.branch
        yield indent + branch + _node_label(name, child, style, values=values)
        below = indent + (style.nothing if last else style.through)
        stack.extend(
            (grandchild, below, end) for grandchild, end in _children_reversed(child)
        )


def _children_reversed(node: TreeNode) -> list[tuple[TreeNode, bool]]:
    """
    Return (child, is the last child) pairs for a node, in reverse order for a stack.
    """
    nodes = node.nodes or ()
    return [(child, position == 0) for position, child in enumerate(reversed(nodes))]


def _node_label(name: str, node: TreeNode, style: TreeStyle, *, values: bool) -> str:
    shown = printable(name)
    if node.is_dir and not shown.endswith("/"):
        shown += "/"
    if not values or (node.is_dir and not node.value):
        return shown
    return f"{shown} = {truncate_value(node.value, style)}"


def truncate_value(value: str, style: TreeStyle) -> str:
    """Escape and truncate a value so that it fits on one line."""
    shown = printable(value)
    if len(shown) <= _VALUE_CHARACTERS_MAX:
        return shown
    return shown[:_VALUE_CHARACTERS_MAX] + style.more
