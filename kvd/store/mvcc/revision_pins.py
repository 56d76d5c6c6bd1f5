"""Holds of readers on old revisions; interpreted always, for native objects have no weak references."""

from __future__ import annotations

from weakref import WeakValueDictionary


class Hold:
    """
    Keeps the keys readable as they were at a revision, for as long as this object exists.

    So a reader that goes through a store in steps may be dropped at any of them, without a
    call that releases the revision.
    """


class Holds:
    """All holds on a store."""

    def __init__(self) -> None:
        # Readers of one revision share a hold: each write may ask for the oldest.
        self._holds: WeakValueDictionary[int, Hold] = WeakValueDictionary()

    def add(self, revision: int) -> Hold:
        """Hold a revision."""
        hold = self._holds.get(revision)
        if hold is None:
            hold = self._holds[revision] = Hold()
        return hold

    def __len__(self) -> int:
        return len(self._holds)

    def oldest(self) -> int | None:
        """The oldest revision that is held; None: there is none."""
        return min(self._holds, default=None)
