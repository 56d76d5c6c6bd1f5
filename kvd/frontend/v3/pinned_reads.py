"""Aborts client reads that keep a compaction from freeing memory."""

from collections.abc import Callable
from typing import Any, Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.base.timers import OneShotTimer
from kvd.frontend.v3.long_responses import make_abortable
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.rpc_errors import Rejection

CHECK_SECONDS: Final = 0.1

GRACE_SECONDS: Final = 10.0
"""Time that a read may continue after its revision was compacted."""

_ABORTS_MAX: Final = 200  # maximum number of reads aborted per check


@attrs.define
class _RevisionPinningRead:
    """
    A client read in flight, which keeps its revision from being freed.

    :ivar compacted_at: clock time at which its revision was first seen compacted.
    """

    revision: int
    abort: Callable[[], None]
    compacted_at: float | None = None


class RevisionPinningReads:
    """
    Tracks the reads in flight that keep an old revision from being freed.

    The store keeps all history after such a revision, even if it is compacted, and the
    client controls how long the read lasts. A read whose revision was compacted is
    therefore aborted after a grace period. It is aborted immediately if writes are
    waiting for space.
    """

    def __init__(self, store: V3, clock: IReactorTime) -> None:
        self._store = store
        self._clock = clock
        # The reads in flight, keyed by their Deferred results.
        self._reads: dict[Deferred[Any], _RevisionPinningRead] = {}
        self._timer = OneShotTimer()

    def track[T](
        self,
        result: Deferred[T],
        revision: int,
        error: Rejection,
    ) -> Deferred[T]:
        """
        Track a read, so that it can be aborted if it keeps compacted history in memory.

        :param result: canceling it must release the revision.
        :param revision: the oldest revision that the read needs.
        :param error: what the result fails with if the read is aborted.
        """
        self._reads[result] = _RevisionPinningRead(
            revision, make_abortable(result, error)
        )

        def on_read_finished(outcome: T | Failure) -> T | Failure:
            del self._reads[result]
            if not self._reads:
                self._timer.cancel()
            return outcome

        result.addBoth(on_read_finished)
        self._schedule_overdue_check()
        return result

    def _schedule_overdue_check(self) -> None:
        if self._reads:
            self._timer.start(self._clock, CHECK_SECONDS, self._abort_overdue_reads)

    def _abort_overdue_reads(self) -> None:
        store, now = self._store, self._clock.seconds()
        compacted = store.compacted_revision
        overdue = []
        for read in self._reads.values():
            if read.revision < compacted:
                if read.compacted_at is None:
                    read.compacted_at = now
                if (
                    store.watchers.needs_space
                    or now - read.compacted_at >= GRACE_SECONDS
                ):
                    overdue.append(read)
        for read in overdue[:_ABORTS_MAX]:
            read.abort()
        self._schedule_overdue_check()
