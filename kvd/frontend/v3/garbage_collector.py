"""Frees the memory of compacted history in the background, even without writes."""

from __future__ import annotations

from functools import partial
from typing import Final

import attrs
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.frontend.v3.context import ServiceContext
from kvd.store.mvcc.store import GC_STEP_CHANGES

_log: Final = Logger(__name__)
POLL_SECONDS: Final = 1.0
STALLED_WATCHER_POLLS: Final = 30
"""
Number of polls (one per second) for which compacted history is kept for a watcher that
makes no progress.
"""


@attrs.define(eq=False, slots=False)
class GarbageCollector:
    """
    Frees compacted history in small batches, without blocking the reactor.

    The store frees some garbage with each write. A store that has reached its quota
    accepts no writes, however, and can regain space only through this collector.

    :param stalled_watcher_polls: see :data:`STALLED_WATCHER_POLLS`.
    """

    _context: ServiceContext
    _stalled_watcher_polls: int = STALLED_WATCHER_POLLS

    def __attrs_post_init__(self) -> None:
        self._is_collecting = False
        self._polls = 0
        failed = partial(_log.failure, "internal error while freeing compacted history")
        self._timers = Timers(self._context.clock, failed)

    def start(self) -> None:
        """Start polling the store for garbage."""
        self._timers.every(POLL_SECONDS, self._poll)

    def stop(self) -> None:
        """Stop collecting garbage."""
        self._timers.stop()

    def _poll(self) -> None:
        self._polls += 1
        if not self._polls % self._stalled_watcher_polls:
            self._context.store.release_stalled_watcher_history()
        if not self._is_collecting:
            self._collect_batch()

    def _collect_batch(self) -> None:
        self._is_collecting = self._context.store.has_garbage and self._timers.running
        if self._is_collecting:
            self._context.store.collect_garbage(GC_STEP_CHANGES)
            scheduler = self._context.scheduler
            scheduler.queue_task(self._collect_batch, scheduler.background)
