"""Frees the memory of what was compacted, also while nobody writes."""

from __future__ import annotations

from functools import partial
from typing import Final

import attrs
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.frontend.v3.context import ServiceContext
from kvd.store.mvcc.store import FORGOTTEN_MAX

_log: Final = Logger(__name__)
LOOK_SECONDS: Final = 1.0
UNTAKEN_LOOKS: Final = 30
"""Number of looks for garbage after which a compaction stops waiting for stalled watchers."""


@attrs.define(eq=False, slots=False)
class GarbageCollection:
    """
    Frees what was compacted, in slices.

    The store frees some of it with each write. But a store that has reached its quota takes
    no writes, and gets room by this alone.

    :param untaken_looks: see :data:`UNTAKEN_LOOKS`.
    """

    _context: ServiceContext
    _untaken_looks: int = UNTAKEN_LOOKS

    def __attrs_post_init__(self) -> None:
        self._is_going = False
        self._looks = 0
        failed = partial(_log.failure, "internal error while freeing compacted history")
        self._timers = Timers(self._context.clock, failed)

    def start(self) -> None:
        """Look for garbage from now on."""
        self._timers.every(LOOK_SECONDS, self._look)

    def stop(self) -> None:
        """Leave what there is."""
        self._timers.stop()

    def _look(self) -> None:
        self._looks += 1
        if not self._looks % self._untaken_looks:
            self._context.store.release_untaken()
        if not self._is_going:
            self._go_on()

    def _go_on(self) -> None:
        self._is_going = self._context.store.has_garbage and self._timers.running
        if self._is_going:
            self._context.store.forget(FORGOTTEN_MAX)
            self._context.slices.later(self._go_on)
