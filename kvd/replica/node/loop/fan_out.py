"""Paces the delivery of watch events against the applying of Raft entries."""

from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger, LogLevel

from kvd.errors import (
    WatchersFailed,
)
from kvd.replica.node.context import NodeContext

_log: Final = Logger(__name__)
WATCHERS_FIRST_SECONDS: Final = 1.0
"""How long the driver may pause applying Raft entries so that watchers can catch up."""

UNPUBLISHED_ENTRIES_MAX: Final = 500
"""
Applying pauses once about this many applied entries have undelivered watch events.
"""

UNPUBLISHED_BYTES_MAX: Final = 8 << 20
"""Applying pauses once the entries with undelivered watch events reach this size."""

FAN_OUT_WATCHERS_MIN: Final = 128
"""
A delivery to this many v3 watchers is followed by a pause, as is one that took several
reactor iterations. With 333 on each of three members, it saves up to a third of the
CPU time.
"""

FAN_OUT_SECONDS_PER_ENTRY: Final = 0.002
"""
The pause after a delivery to many watchers, for each Raft entry that it covered.

Writes continue meanwhile, so each watcher then gets several events in one response. The
pause keeps growing only if writes arrive faster than one per this interval.
"""

FAN_OUT_SECONDS_MAX: Final = 0.03
"""The longest pause after a delivery to many watchers."""

FAN_OUT_ENTRIES_MAX: Final = 48
"""That pause ends early once this many entries have been applied during it."""


class FanOut:
    """
    Delivers watch events in batches, and decides when applying must wait for them.

    :param schedule: runs the Ready loop again in the next reactor iteration.
    :param run_later: runs a function after a delay, unless the driver has stopped.
    """

    def __init__(
        self,
        context: NodeContext,
        schedule: Callable[[], None],
        run_later: Callable[[float, Callable[[], None]], IDelayedCall | None],
    ) -> None:
        self._raft: Final = context.raft
        self._applier: Final = context.applier
        self._clock: Final = context.clock
        self._schedule_iteration: Final = schedule
        self._run_later: Final = run_later
        self.has_pending_events = False
        # The timer that ends the pause after a delivery to many watchers.
        self._pause: IDelayedCall | None = None
        # Watchers have received all events up to this Raft index.
        self._notified_index = 0
        self._deliveries = 0  # The applier's count at that index.
        # The most recent time at which the applied index had reached the commit index.
        self.applied_all_at = 0.0

    def notify_watchers(self, last_index: int = 0) -> None:
        """
        Deliver one batch of watch events, and schedule the rest for later.

        :param last_index: the entry that was just applied. If given, a pause may hold
            back its events so that they merge with later ones.
        """
        is_continuing = self.has_pending_events
        is_paused = False
        if self._pause is not None:
            is_paused = 0 < last_index < self._notified_index + FAN_OUT_ENTRIES_MAX
            if not is_paused:
                self.end_pause()
        try:
            self.has_pending_events = self._applier.deliver_watch_events(is_paused)
        except WatchersFailed:
            _log.failure(
                "internal error while sending events to watchers; their watches were "
                "canceled",
                level=LogLevel.error,
            )
            # Run again, since watchers that did not fail may still have pending events.
            self.has_pending_events = True
        if self.has_pending_events:
            self._schedule_iteration()
        elif not is_paused:
            entries = self._raft.applied_index - self._notified_index
            self._notified_index = self._raft.applied_index
            before, self._deliveries = (
                self._deliveries,
                self._applier.watch_deliveries(),
            )
            if is_continuing or self._deliveries - before >= FAN_OUT_WATCHERS_MIN:
                seconds = min(entries * FAN_OUT_SECONDS_PER_ENTRY, FAN_OUT_SECONDS_MAX)
                self._pause = self._run_later(seconds, self.notify_watchers)

    def end_pause(self) -> None:
        """Cancel the timer of the current pause, if there is one."""
        pause, self._pause = self._pause, None
        if pause is not None and pause.active():
            pause.cancel()

    def must_wait_for_watchers(self) -> bool:
        """
        Return whether apply must pause until watchers have received their events.

        Pausing ensures that no watcher misses an event after a burst of writes. With
        thousands of watchers on frequently written keys, however, it would stall all
        clients. After ``WATCHERS_FIRST_SECONDS``, apply may therefore run ahead by a
        bounded amount, and the store closes watches that fall too far behind.
        """
        raft, published = self._raft, self._notified_index
        return (
            self._clock.seconds() < self.applied_all_at + WATCHERS_FIRST_SECONDS
            or raft.applied_index - published >= UNPUBLISHED_ENTRIES_MAX
            or raft.applied_bytes_after(published) >= UNPUBLISHED_BYTES_MAX
        )
