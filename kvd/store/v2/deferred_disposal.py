"""Frees the memory of removed directories in small steps."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypeAlias

from kvd.base.sorted_map import SortedMap
from kvd.store.v2.tree import Chain, Directory, Kept

# The objects in the queue, and the containers that they are taken apart into.
Disposable: TypeAlias = (
    Directory | dict[str, Kept] | SortedMap[Any, None] | Iterator[SortedMap[Any, None]]
)

# Members freed for each command: a little more than one command can add to the queue.
FREED_A_STEP = 64


class DisposalQueue:
    """
    Removed directories, whose memory would take long to free at once.

    A million keys take a tenth of a second to free; done bit by bit with the requests
    that follow, it delays none of them.
    """

    def __init__(self) -> None:
        self._waiting: list[Disposable] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def add(
        self, thing: Directory | SortedMap[Any, None] | Iterator[SortedMap[Any, None]]
    ) -> None:
        """Add something that is not used any more; or many, one after the other."""
        self._waiting.append(thing)

    def free(self, count: int = FREED_A_STEP) -> None:
        """Free about ``count`` members, but at least one container."""
        waiting = self._waiting
        while waiting and count > 0:
            thing = waiting.pop()
            count -= 1
            if isinstance(thing, Directory):
                waiting.extend(thing.parts())
            elif isinstance(thing, dict):
                waiting.extend(
                    node.last if isinstance(node, Chain) else node
                    for node in thing.values()
                    if not isinstance(node, bytes)
                )
                count -= len(thing)
            elif isinstance(thing, SortedMap):
                size = len(thing)
                if thing.free_run():
                    waiting.append(thing)
                count -= size - len(thing)
            else:
                part = next(thing, None)
                if part is not None:
                    waiting += (thing, part)
