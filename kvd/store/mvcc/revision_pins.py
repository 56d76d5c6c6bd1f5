"""Holds of readers on old revisions; interpreted always, for native objects have no weak references."""

from __future__ import annotations

from weakref import WeakValueDictionary


class RevisionPin:
    """
    Keeps the keys readable as they were at a revision, for as long as this object exists.

    So a reader that goes through a store in steps may be dropped at any of them, without a
    call that releases the revision.
    """


class RevisionPins:
    """All holds on a store."""

    def __init__(self) -> None:
        # Readers of one revision share a hold: each write may ask for the oldest.
        self._pins: WeakValueDictionary[int, RevisionPin] = WeakValueDictionary()

    def add(self, revision: int) -> RevisionPin:
        """Hold a revision."""
        pin = self._pins.get(revision)
        if pin is None:
            pin = self._pins[revision] = RevisionPin()
        return pin

    def __len__(self) -> int:
        return len(self._pins)

    def oldest(self) -> int | None:
        """The oldest revision that is held; None: there is none."""
        return min(self._pins, default=None)
