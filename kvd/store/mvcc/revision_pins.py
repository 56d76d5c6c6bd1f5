"""
Pins that keep old revisions readable while a reader needs them.

This module is never compiled, because mypyc classes do not support weak references.
"""

from __future__ import annotations

from weakref import WeakValueDictionary


class RevisionPin:
    """
    Keeps one revision readable, despite compaction, while this object is alive.

    A generator that holds a pin can therefore be abandoned at any point without
    cleanup.
    """


class RevisionPins:
    """Tracks which revisions of one store are pinned by reads in progress."""

    def __init__(self) -> None:
        # Readers of the same revision share one pin object, which keeps this dict
        # small. That matters because oldest() scans the dict after writes.
        self._pins: WeakValueDictionary[int, RevisionPin] = WeakValueDictionary()

    def add(self, revision: int) -> RevisionPin:
        """Keep a revision readable for as long as the returned object is referenced."""
        pin = self._pins.get(revision)
        if pin is None:
            pin = self._pins[revision] = RevisionPin()
        return pin

    def __len__(self) -> int:
        return len(self._pins)

    def oldest(self) -> int | None:
        """Return the oldest pinned revision, or None if there is none."""
        return min(self._pins, default=None)
