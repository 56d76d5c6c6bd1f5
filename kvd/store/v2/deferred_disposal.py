"""Frees the memory of removed v2 directories incrementally, to avoid long pauses."""

from collections.abc import Iterator
from typing import Any

from kvd.base.sorted_map import SortedMap
from kvd.store.v2.tree import (
    Directory,
    DirectoryChain,
    StoredNode,
    encoded_node_bytes,
    node_bytes,
)

# The kinds of garbage that a DisposalQueue frees: a removed directory, a dict of a
# directory's children, and the sorted maps that indexed their TTLs.
type Disposable = (
    Directory
    | dict[str, StoredNode]
    | SortedMap[Any, None]
    | Iterator[SortedMap[Any, None]]
)

# The number of removed nodes whose memory is freed after each v2 command. It is
# slightly more than one command can create, so the disposal queue cannot keep growing.
FREED_PER_STEP = 64


class DisposalQueue:
    """
    A queue of removed directories whose memory is freed incrementally.

    Freeing a million keys at once takes 100 ms. Spreading that work over the following
    requests delays none of them noticeably.
    """

    def __init__(self) -> None:
        self._waiting: list[Disposable] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def add(
        self, garbage: Directory | SortedMap[Any, None] | Iterator[SortedMap[Any, None]]
    ) -> None:
        """
        Queue a removed directory, or maps of its keys' TTLs, to be freed gradually.
        """
        self._waiting.append(garbage)

    def free(self, count: int) -> tuple[int, int]:
        """
        Free the memory of about ``count`` removed keys and directories.

        :returns: the bytes that the freed nodes counted against the storage quota,
            and those that they took in a snapshot.
        """
        waiting, freed_bytes, encoded_bytes = self._waiting, 0, 0
        while waiting and count > 0:
            garbage = waiting.pop()
            count -= 1
            if isinstance(garbage, Directory):
                waiting.extend(garbage.child_dicts())
            elif isinstance(garbage, dict):
                waiting.extend(
                    node.last if isinstance(node, DirectoryChain) else node
                    for node in garbage.values()
                    if not isinstance(node, bytes)
                )
                for name, node in garbage.items():
                    freed_bytes += node_bytes(name, node)
                    encoded_bytes += encoded_node_bytes(name, node)
                count -= len(garbage)
            elif isinstance(garbage, SortedMap):
                size = len(garbage)
                if garbage.free_run():
                    waiting.append(garbage)
                count -= size - len(garbage)
            else:
                part = next(garbage, None)
                if part is not None:
                    waiting += (garbage, part)
        return freed_bytes, encoded_bytes
