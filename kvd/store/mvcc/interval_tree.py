"""
An interval tree, which efficiently finds the key ranges that contain a key.

Clients may watch 100,000 ranges, and every change must be matched against them.
"""

from typing import Final

from kvd.store.mvcc.intervals import Interval, contains


class _Node:
    """
    A node of a treap of intervals: a search tree by ``order`` and a heap by ``rank``.

    :ivar rank: the interval's hash, a random priority that clients cannot predict.
    :ivar end: the highest interval end in this subtree, or None if one is unbounded.
    """

    __slots__ = ("end", "key_range", "left", "order", "rank", "right")

    def __init__(self, key_range: Interval) -> None:
        self.key_range: Final = key_range
        self.order: Final = _sort_key(key_range)
        self.rank: Final = hash(key_range)
        self.left: _Node | None = None
        self.right: _Node | None = None
        _, self.end = key_range

    def update_max_end(self) -> None:
        """Recompute the highest interval end in this subtree after a child changed."""
        _, end = self.key_range
        for side in (self.left, self.right):
            if side is not None and end is not None:
                end = None if side.end is None else max(end, side.end)
        self.end = end


class IntervalTree:
    """A set of key intervals with logarithmic insertion, removal and lookup."""

    def __init__(self) -> None:
        self._root: _Node | None = None

    def add(self, key_range: Interval) -> None:
        """Add an interval, which must not be in the tree yet."""
        self._root = _add(self._root, _Node(key_range))

    def remove(self, key_range: Interval) -> None:
        """Remove an interval, which must be in the tree."""
        self._root = _remove(self._root, _sort_key(key_range))

    def intervals_containing(self, key: bytes) -> list[Interval]:
        """Return all intervals that contain a key."""
        found: list[Interval] = []
        _collect_intervals_containing(self._root, key, found)
        return found


def _sort_key(key_range: Interval) -> tuple[bytes, bool, bytes]:
    start, end = key_range
    return start, end is None, end or b""


def _collect_intervals_containing(
    node: _Node | None, key: bytes, found: list[Interval]
) -> None:
    while node is not None and (node.end is None or key < node.end):
        _collect_intervals_containing(node.left, key, found)
        start, _ = node.key_range
        if key < start:
            return
        if contains(node.key_range, key):
            found.append(node.key_range)
        node = node.right


def _add(node: _Node | None, new: _Node) -> _Node:
    if node is None:
        return new
    if new.rank > node.rank:
        new.left, new.right = _split_tree(node, new.order)
        new.update_max_end()
        return new
    if new.order < node.order:
        node.left = _add(node.left, new)
    else:
        node.right = _add(node.right, new)
    node.update_max_end()
    return node


def _split_tree(
    node: _Node | None, order: tuple[bytes, bool, bytes]
) -> tuple[_Node | None, _Node | None]:
    """Split a tree into the nodes that sort before ``order``, and all other nodes."""
    if node is None:
        return None, None
    if node.order < order:
        node.right, above = _split_tree(node.right, order)
        node.update_max_end()
        return node, above
    below, node.left = _split_tree(node.left, order)
    node.update_max_end()
    return below, node


def _remove(node: _Node | None, order: tuple[bytes, bool, bytes]) -> _Node | None:
    if node is None:
        return None
    if node.order == order:
        return _join_trees(node.left, node.right)
    if order < node.order:
        node.left = _remove(node.left, order)
    else:
        node.right = _remove(node.right, order)
    node.update_max_end()
    return node


def _join_trees(below: _Node | None, above: _Node | None) -> _Node | None:
    """Merge two trees, where every node of ``below`` precedes those of ``above``."""
    if below is None:
        return above
    if above is None:
        return below
    if below.rank > above.rank:
        below.right = _join_trees(below.right, above)
        below.update_max_end()
        return below
    above.left = _join_trees(below, above.left)
    above.update_max_end()
    return above
