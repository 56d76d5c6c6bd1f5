"""
Intervals of keys, in a tree that finds those with a key without a look at the others.

A client may watch a hundred thousand of them, and every change is looked up.
"""

from __future__ import annotations

from typing import Final

from kvd.store.mvcc.intervals import Interval, contains


class _Node:
    """
    An interval in the tree.

    ::

        left: lower ones  <  order  <  right: higher ones       (a search tree)
        ranks of both     <=  rank                              (a heap: it is balanced)

    :ivar rank: a hash, which is as good as random, and which clients cannot foresee.
    :ivar end: the highest end of an interval here and below; None: one has no end.
    """

    __slots__ = ("end", "left", "order", "rank", "right", "within")

    def __init__(self, within: Interval) -> None:
        self.within: Final = within
        self.order: Final = _order(within)
        self.rank: Final = hash(within)
        self.left: _Node | None = None
        self.right: _Node | None = None
        self.end = within[1]

    def update(self) -> None:
        """Compute ``end`` again, after one of both sides has changed."""
        end = self.within[1]
        for side in (self.left, self.right):
            if side is not None and end is not None:
                end = None if side.end is None else max(end, side.end)
        self.end = end


class IntervalTree:
    """A set of intervals; to add, remove or find one takes the logarithm of their number."""

    def __init__(self) -> None:
        self._root: _Node | None = None

    def add(self, within: Interval) -> None:
        """Add an interval that is not there."""
        self._root = _add(self._root, _Node(within))

    def remove(self, within: Interval) -> None:
        """Remove an interval that is there."""
        self._root = _remove(self._root, _order(within))

    def containing(self, key: bytes) -> list[Interval]:
        """The intervals that a key lies in."""
        found: list[Interval] = []
        _find(self._root, key, found)
        return found


def _order(within: Interval) -> tuple[bytes, bool, bytes]:
    least, end = within
    return least, end is None, end or b""


def _find(node: _Node | None, key: bytes, found: list[Interval]) -> None:
    while node is not None and (node.end is None or key < node.end):
        _find(node.left, key, found)
        if key < node.within[0]:
            return
        if contains(node.within, key):
            found.append(node.within)
        node = node.right


def _add(node: _Node | None, new: _Node) -> _Node:
    if node is None:
        return new
    if new.rank > node.rank:
        new.left, new.right = _split(node, new.order)
        new.update()
        return new
    if new.order < node.order:
        node.left = _add(node.left, new)
    else:
        node.right = _add(node.right, new)
    node.update()
    return node


def _split(
    node: _Node | None, order: tuple[bytes, bool, bytes]
) -> tuple[_Node | None, _Node | None]:
    """Take a tree apart, into those below a place and those above."""
    if node is None:
        return None, None
    if node.order < order:
        node.right, above = _split(node.right, order)
        node.update()
        return node, above
    below, node.left = _split(node.left, order)
    node.update()
    return below, node


def _remove(node: _Node | None, order: tuple[bytes, bool, bytes]) -> _Node | None:
    if node is None:
        return None
    if node.order == order:
        return _join(node.left, node.right)
    if order < node.order:
        node.left = _remove(node.left, order)
    else:
        node.right = _remove(node.right, order)
    node.update()
    return node


def _join(below: _Node | None, above: _Node | None) -> _Node | None:
    """Put two trees together, of which one is wholly below the other."""
    if below is None:
        return above
    if above is None:
        return below
    if below.rank > above.rank:
        below.right = _join(below.right, above)
        below.update()
        return below
    above.left = _join(below, above.left)
    above.update()
    return above
