"""Counts the keys in the v2 and v3 stores for the web UI."""

from collections.abc import Generator, Iterator
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred

from kvd.base.class_logger import ClassLogger
from kvd.frontend.admin.member_context import MemberContext
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.v2.tree import Directory, expand_directory_chain

CACHE_SECONDS: Final = 60.0
STEP_NAMES: Final = 8_192
_DIRECTORY_NAMES: Final = 8
"""
When the v2 keys are counted, visiting one directory takes about as long as counting
this many keys.
"""


class KeyCounter:
    """
    Counts the keys of the v2 and the v3 store.

    A v2 directory knows only its direct children, so counting walks the whole tree. A
    tree of up to a few thousand keys is recounted on every call. A larger one is
    counted over several reactor iterations, at most once a minute.
    """

    _log = ClassLogger()

    def __init__(self, member: MemberContext) -> None:
        self._v2 = member.v2
        self._v3 = member.v3
        self._clock = member.clock
        self._scheduler = member.admission.scheduler
        self._keys: int | None = None
        self._counted = float("-inf")

    def count(self) -> int | None:
        """
        Return the total number of keys, or None until the first count has finished.

        For a large v2 tree, the result may be up to a minute old.
        """
        now = self._clock.seconds()
        if now - self._counted >= CACHE_SECONDS:
            counting = self._scheduler.run_generator(self._count_v2_keys())
            if isinstance(counting, Deferred):
                self._counted = now
                counting.addErrback(
                    partial(
                        self._log.failure, "error while counting keys for the web UI"
                    )
                )
        if self._keys is None:
            return None
        return self._keys + self._v3.count(EVERYTHING)

    def _count_v2_keys(self) -> Generator[None]:
        """Count the v2 keys in a frozen view of the tree, excluding directories."""
        top = self._v2.find("/")
        self._v2.freeze()
        keys = looked_at = 0
        inside = [_iter_key_counts(top)] if isinstance(top, Directory) else []
        while inside:
            found = next(inside[-1], None)
            if found is None:
                inside.pop()
            elif isinstance(found, Directory):
                inside.append(_iter_key_counts(found))
                looked_at += _DIRECTORY_NAMES
            else:
                keys += found
                looked_at += found
            if looked_at >= STEP_NAMES:
                looked_at = 0
                yield
        self._keys = keys


def _iter_key_counts(directory: Directory) -> Iterator[int | Directory]:
    """
    For each batch of a v2 directory's children, yield the number of keys in the batch,
    and then its subdirectories.
    """
    for part in directory.child_dicts():
        nodes = [
            expand_directory_chain(node)
            for node in part.values()
            if not isinstance(node, bytes)
        ]
        directories = [node for node in nodes if isinstance(node, Directory)]
        yield len(part) - len(directories)
        yield from directories
