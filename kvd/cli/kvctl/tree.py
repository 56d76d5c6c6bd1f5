"""Draws keys and directories as a tree."""

from __future__ import annotations

import locale
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.command import Context

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions, RenderResult

_VALUE_CHARACTERS_MAX: Final = 60
_WIDTH: Final = 1 << 30  # No name is ever cropped.
_ASCII_GUIDES: Final = ("    ", "|   ", "|-- ", "`-- ")  # those of tree(1)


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


class _Label(NamedTuple):
    """A line that rich neither parses nor wraps."""

    text: str

    def __rich_console__(self, _console: Console, _: ConsoleOptions) -> RenderResult:
        from rich.segment import Segment  # noqa: PLC0415 -- slow import

        yield Segment(self.text)


def print_tree(context: Context, node: TreeNode) -> None:
    """Print a node's descendants as a tree, with values if ``--values`` is given."""
    for line in draw_tree(node, locale.getencoding(), values=context.is_set("values")):
        context.print_lines(line)


def draw_tree(node: TreeNode, encoding: str, *, values: bool = False) -> Iterator[str]:
    """
    Yield the lines of a tree diagram of a node and its descendants.

    :param encoding: that of the locale. The branches are ASCII unless it is Unicode.
    :param values: True to also show the start of each value.
    """
    from rich.console import Console  # noqa: PLC0415 -- slow import
    from rich.segment import Segment  # noqa: PLC0415
    from rich.tree import Tree  # noqa: PLC0415

    tree = Tree(_node_label(node.key or "/", node, values=values))
    tree.ASCII_GUIDES = _ASCII_GUIDES
    pending = [(tree, node)]
    while pending:
        branch, parent = pending.pop()
        for child in parent.nodes or ():
            label = _node_label(child.key.rpartition("/")[2], child, values=values)
            pending.append((branch.add(label), child))
    console = Console(width=_WIDTH)
    options = console.options
    options.encoding = encoding.lower()
    for line in Segment.split_lines(console.render(tree, options)):
        yield "".join(segment.text for segment in line)


def _node_label(name: str, node: TreeNode, *, values: bool) -> _Label:
    shown = printable(name)
    if node.is_dir and not shown.endswith("/"):
        shown += "/"
    if values and (node.value or not node.is_dir):
        shown += f" = {truncate_value(node.value)}"
    return _Label(shown)


def truncate_value(value: str) -> str:
    """Escape and truncate a value so that it fits on one line."""
    shown = printable(value)
    if len(shown) <= _VALUE_CHARACTERS_MAX:
        return shown
    return f"{shown[:_VALUE_CHARACTERS_MAX]}..."
