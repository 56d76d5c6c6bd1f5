"""
Pins that keep old revisions readable while a reader needs them.

This module is never compiled, because mypyc classes do not support weak references.
"""

from __future__ import annotations

from weakref import WeakValueDictionary


class RevisionPin:
    """
    Keeps one revision readable for as long as this object is alive.

    An incremental reader can therefore be abandoned at any step without cleanup.
    """


class RevisionPins:
    """The set of live revision pins on one store."""

    def __init__(self) -> None:
        # Readers of a revision share one pin, which keeps oldest() cheap for writes.
        self._pins: WeakValueDictionary[int, RevisionPin] = WeakValueDictionary()

    def add(self, revision: int) -> RevisionPin:
        """Pin a revision until the returned object is freed."""
        pin = self._pins.get(revision)
        if pin is None:
            pin = self._pins[revision] = RevisionPin()
        return pin

    def __len__(self) -> int:
        return len(self._pins)

    def oldest(self) -> int | None:
        """Return the oldest pinned revision, or None if there is none."""
        return min(self._pins, default=None)
