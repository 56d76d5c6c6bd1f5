"""
Finds the heavy prefixes of a stream of sorted keys, in bounded memory.

The candidates are the points at which keys diverge: the nodes of their radix tree. Any
separator therefore works, or none. Sorted keys walk that tree depth first, so only the
path to the latest key is kept, with the totals at the time that each node was entered.
When the walk leaves a node, the difference to the current totals is the node's usage.
The totals only grow, so a node that is light by then can be forgotten.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

SHARE_MIN: Final = 0.03
"""A prefix is heavy if it has more than this part of the bytes, keys or writes."""
PREFIX_BYTES_MAX: Final = 256
"""Longer keys are cut to this size, to bound the tree's depth, and end with dots."""

_CANDIDATES_MIN: Final = 1000  # Light candidates are dropped once there are this many.
_UP_TO_LAST_SEPARATOR: Final = re.compile(rb".*[^0-9A-Za-z\x80-\xff]", re.DOTALL)


class Usage(NamedTuple):
    """
    What a key, or all keys with a prefix, take up.

    :ivar writes: the sum of the keys' v3 versions, or 0 for v2 keys.
    """

    prefix: bytes
    size_bytes: int
    keys: int = 1
    writes: int = 0

    def is_heavy(self, total: Usage) -> bool:
        """Return whether this exceeds ``SHARE_MIN`` of the total in any respect."""
        return (
            self.size_bytes > SHARE_MIN * total.size_bytes
            or self.keys > SHARE_MIN * total.keys
            or self.writes > SHARE_MIN * total.writes
        )


class Row(NamedTuple):
    """A line of the report. ``depth`` is 0 for the total, and 1 for its parts."""

    depth: int
    usage: Usage


class _Node(NamedTuple):
    usage: Usage
    children: list[_Node]


def rank_prefixes(keys: Iterable[Usage]) -> list[Row]:
    """
    Return the total, and below each prefix its heavy parts, the largest first.

    :param keys: one item for each key. Those that share a prefix must be adjacent.
    """
    total, heavy = _find_heavy_nodes(keys)
    root = _Node(total, [])
    path = [root]
    # A prefix sorts before its extensions, and before the key of the same name.
    for usage in sorted(heavy, key=lambda usage: (usage.prefix, -usage.keys)):
        while len(path) > 1 and not _contains(path[-1].usage, usage):
            path.pop()
        node = _Node(usage, [])
        path[-1].children.append(node)
        path.append(node)
    return list(_rows(_Node(total, list(_telling_children(root))), 0))


def _contains(outer: Usage, inner: Usage) -> bool:
    return outer.keys > 1 and inner.prefix.startswith(outer.prefix)


def _common_prefix_length(first: bytes, second: bytes) -> int:
    length = min(len(first), len(second))
    difference = int.from_bytes(first[:length]) ^ int.from_bytes(second[:length])
    return length - (difference.bit_length() + 7) // 8


def _find_heavy_nodes(keys: Iterable[Usage]) -> tuple[Usage, list[Usage]]:
    """Return the total, and the heavy nodes of the radix tree, including its leaves."""
    # Each node on the path has its prefix's length, and the three totals before it.
    # With named tuples for these, the walk would take three times as long.
    path = [(0, 0, 0, 0)]
    size = count = writes = 0
    # Lower bounds for a heavy node, from the totals at the latest pruning.
    size_min = count_min = writes_min = 0
    last = b""
    candidates: list[Usage] = []
    prune_at = _CANDIDATES_MIN
    # The empty key at the end leaves every node.
    for name, key_size, key_count, key_writes in chain(keys, [Usage(b"", 0, 0)]):
        if is_cut := len(name) > PREFIX_BYTES_MAX:
            name = name[:PREFIX_BYTES_MAX] + b"..."  # noqa: PLW2901
        # Keys that differ only after the cut stay in one leaf.
        is_same_leaf = is_cut and name == last
        shared = _common_prefix_length(last, name) + is_same_leaf
        while path[-1][0] > shared:
            length, size_before, count_before, writes_before = path.pop()
            if path[-1][0] < shared:  # The new key splits an edge.
                path.append((shared, size_before, count_before, writes_before))
            if (
                size - size_before > size_min
                or count - count_before > count_min
                or writes - writes_before > writes_min
            ):
                used = size - size_before, count - count_before, writes - writes_before
                candidates.append(Usage(last[:length], *used))
        if len(candidates) >= prune_at:
            total = Usage(b"", size, count, writes)
            candidates = [usage for usage in candidates if usage.is_heavy(total)]
            size_min, count_min, writes_min = (int(SHARE_MIN * it) for it in total[1:])
            prune_at = 2 * len(candidates) + _CANDIDATES_MIN
        # A leaf is one byte longer than its key, to differ from that key as a prefix.
        if not is_same_leaf:
            path.append((len(name) + 1, size, count, writes))
        last = name
        size, count, writes = size + key_size, count + key_count, writes + key_writes
    total = Usage(b"", size, count, writes)
    return total, [usage for usage in candidates if usage.is_heavy(total)]


def _telling_children(parent: _Node) -> Iterator[_Node]:
    """
    Yield the descendants that tell the reader something, with names to match.

    IDs and counters divide a prefix evenly by their next character. Such nodes are
    skipped, unless one of them has most of its parent's bytes.
    """
    start = len(parent.usage.prefix)
    for child in parent.children:
        usage, below = child.usage, list(_telling_children(child))
        if usage.keys == 1:
            yield child
        elif separated := _UP_TO_LAST_SEPARATOR.match(usage.prefix, start):
            # No keys diverge within an edge, so the shorter name has the same keys.
            yield _Node(usage._replace(prefix=usage.prefix[: separated.end()]), below)
        elif (
            len(usage.prefix) > start + 1
            or usage.size_bytes > parent.usage.size_bytes * 0.75
        ):
            yield _Node(usage, below)
        else:
            yield from below


def _rows(node: _Node, depth: int) -> Iterator[Row]:
    yield Row(depth, node.usage)
    for child in sorted(node.children, key=lambda child: -child.usage.size_bytes):
        yield from _rows(child, depth + 1)
