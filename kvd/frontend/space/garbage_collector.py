"""Frees the memory of obsolete data in the background, even without writes."""

from collections.abc import Callable
from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.net.admission.scheduler import Scheduler
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.store import GC_STEP_CHANGES
from kvd.store.v2.machine import V2

_log: Final = Logger(__name__)
_SHRUNK_BYTES: Final = 16 << 20
POLL_SECONDS: Final = 1.0
STALLED_WATCHER_POLLS: Final = 30
"""
Number of polls (one per second) for which compacted history is kept for a watcher that
makes no progress.
"""


@attrs.define(eq=False, slots=False)
class GarbageCollector:
    """
    Frees compacted history and deleted v2 directories in small batches.

    The stores free some garbage with each write. A store that has reached its quota
    accepts no writes, however, and can regain space only through this collector.

    :ivar stalled_watcher_polls: see :data:`STALLED_WATCHER_POLLS`.
    :ivar on_shrunk: called after the stores have shrunk by much.
    """

    _v2: V2
    _v3: V3
    _clock: IReactorTime
    _scheduler: Scheduler
    stalled_watcher_polls: int = STALLED_WATCHER_POLLS
    on_shrunk: Callable[[], None] = lambda: None

    def __attrs_post_init__(self) -> None:
        self._is_collecting = False
        self._polls = self._peak_bytes = 0
        self._awaited: dict[Deferred[None], int] = {}  # revisions that should be freed
        failed = partial(_log.failure, "internal error while freeing compacted history")
        self._timers = Timers(self._clock, failed)

    @property
    def is_running(self) -> bool:
        """Whether the collector has been started, and not stopped."""
        return self._timers.running

    def start(self) -> None:
        """Start polling the stores for garbage."""
        self._timers.every(POLL_SECONDS, self._poll)

    def stop(self) -> None:
        """Stop collecting garbage."""
        self._timers.stop()

    def collect(self) -> None:
        """Start freeing any garbage now, instead of at the next poll."""
        if not self._is_collecting:
            self._schedule_batch()

    def when_freed(self, revision: int) -> Deferred[None]:
        """
        Return a Deferred that fires once a compaction to ``revision`` has freed memory.

        It waits for reads and snapshots that need the history, but hardly for watchers
        whose clients are not reading.
        """
        freed: Deferred[None] = Deferred(self._awaited.__delitem__)
        self._awaited[freed] = revision
        self.collect()
        return freed

    def _poll(self) -> None:
        self._polls += 1
        if self._awaited or not self._polls % self.stalled_watcher_polls:
            self._v3.watchers.release_stalled_watcher_history()
        self.collect()
        size = self._v2.size + self._v3.size
        self._peak_bytes = max(self._peak_bytes, size)
        if self._peak_bytes - size >= _SHRUNK_BYTES and not self._is_collecting:
            self._peak_bytes = size
            self.on_shrunk()

    def _schedule_batch(self) -> None:
        has_garbage = self._v2.has_garbage or self._v3.has_garbage
        self._is_collecting = has_garbage and (self.is_running or bool(self._awaited))
        if self._is_collecting:
            self._scheduler.queue_task(self._collect_batch, self._scheduler.background)
        for freed, revision in list(self._awaited.items()):
            # An earlier callback may have canceled this Deferred.
            if freed in self._awaited and self._v3.is_freed_up_to(revision):
                del self._awaited[freed]
                freed.callback(None)

    def _collect_batch(self) -> None:
        self._v2.collect_garbage()
        self._v3.collect_garbage(GC_STEP_CHANGES)
        self._schedule_batch()
