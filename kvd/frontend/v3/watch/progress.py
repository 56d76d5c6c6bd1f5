"""
The timers that tell clients up to which revision their watchers have seen everything.

A client either *requests* progress for a whole call, or has *notifications* sent to a
watcher that is idle. One timer serves each kind in batches, so that the number of
watchers does not decide how long the reactor is blocked.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from kvd.frontend.v3.watch.limits import WATCHER_BATCH_MAX
from kvd.store.mvcc.machine import V3

_log: Final = Logger(__name__)

PROGRESS_SECONDS: Final = 0.01
"""
Interval between checks of pending watch progress requests.

A progress response is also delayed this long after a watcher is canceled, because
etcd's Go client fails if it arrives sooner.
"""

type Respond = Callable[[int], int]
"""
Responds to a call's progress request, or queues it again. It takes the maximum number
of watchers to check, and returns the number that it has checked.
"""

type Notify = Callable[[], None]
"""Sends a progress notification, if its watcher is up to date."""


class _DeliveryTimer:
    """Calls a function after a delay, as soon as no events are awaiting delivery."""

    def __init__(self, store: V3, clock: IReactorTime, run: Callable[[], None]) -> None:
        self._store: Final = store
        self._clock: Final = clock
        self._run: Final = run
        # It stays set while the function waits for the delivery.
        self._call: IDelayedCall | None = None

    def schedule(self, seconds: float) -> None:
        """Start the delay, unless the function is already going to be called."""
        if self._call is None:
            self._call = self._clock.callLater(
                seconds, self._store.watchers.call_when_delivered, self._fire
            )

    def skip_delay(self) -> None:
        if self._call is not None and self._call.active():
            self._call.reset(0)

    def cancel(self) -> None:
        if self._call is not None and self._call.active():
            self._call.cancel()

    def _fire(self) -> None:
        self._call = None
        try:
            self._run()
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            _log.failure("internal error while sending watch progress")


class ProgressRequests:
    """Checks the pending progress requests of all calls, until each has a response."""

    def __init__(self, store: V3, clock: IReactorTime) -> None:
        self._pending: Final[dict[Respond, None]] = {}
        self._timer: Final = _DeliveryTimer(store, clock, self._check_batch)

    def add(self, respond: Respond) -> None:
        """Queue a call's progress request, to be checked again shortly."""
        self._pending[respond] = None
        self._timer.schedule(PROGRESS_SECONDS)

    def discard(self, respond: Respond) -> None:
        """Drop the pending progress request of a call that has ended."""
        self._pending.pop(respond, None)

    def stop(self) -> None:
        """Cancel the timer."""
        self._timer.cancel()

    def _check_batch(self) -> None:
        """Check a batch of requests. Those still pending move to the queue's end."""
        left = WATCHER_BATCH_MAX
        for respond in list(islice(self._pending, WATCHER_BATCH_MAX)):
            if left <= 0:
                break
            self._pending.pop(respond, None)
            left -= respond(left)
        if self._pending:
            self._timer.schedule(PROGRESS_SECONDS)


class ProgressNotifications:
    """
    Notifies the watchers with ``progress_notify`` that have been idle.

    :param interval_seconds: how long a watcher is idle before each notification.
    """

    def __init__(self, store: V3, clock: IReactorTime, interval_seconds: float) -> None:
        self._store: Final = store
        self._clock: Final = clock
        self._interval_seconds = interval_seconds
        # The time of each watcher's last response, oldest first.
        self._last_sent: Final[dict[Notify, float]] = {}
        self._timer: Final = _DeliveryTimer(store, clock, self._notify_batch)
        # An automatic compaction that reaches this revision makes all watchers due.
        self._due_at_revision = 0
        self._due_count = 0  # how many, from the oldest, are due for that reason

    def add(self, notify: Notify, position: int) -> None:
        """
        Notify a watcher whenever it has been idle for the interval, or automatic
        compaction approaches its ``position``.
        """
        self._due_at_revision = min(self._due_at_revision, position)
        self._last_sent[notify] = self._clock.seconds()
        self._timer.schedule(self._interval_seconds / 10)

    def discard(self, notify: Notify) -> None:
        """Stop notifying a watcher that has ended."""
        self._last_sent.pop(notify, None)

    def reset_idle_time(self, notify: Notify) -> None:
        """Restart a watcher's idle time, because it was just sent a response."""
        if self._last_sent.pop(notify, None) is not None:
            self._last_sent[notify] = self._clock.seconds()

    def on_auto_compacted(self) -> None:
        """
        Send progress early, so that idle watchers can resume in the retained history.

        Near the quota, compactions are frequent. One notification for each half of the
        history is enough.
        """
        store = self._store
        if store.compacted_revision >= self._due_at_revision:
            self._due_at_revision = (store.compacted_revision + store.revision) // 2
            self._due_count = len(self._last_sent)
            self._timer.skip_delay()

    def stop(self) -> None:
        """Cancel the timer."""
        self._timer.cancel()

    def _notify_batch(self) -> None:
        """Notify a batch of idle watchers, longest idle first."""
        before = self._clock.seconds() - self._interval_seconds
        pause = self._interval_seconds / 10
        for notify, sent_at in list(islice(self._last_sent.items(), WATCHER_BATCH_MAX)):
            if self._due_count:
                self._due_count -= 1
            elif sent_at > before:
                break
            notify()
            self.reset_idle_time(notify)
        else:
            if len(self._last_sent) > WATCHER_BATCH_MAX:
                pause = 0.0
        if self._last_sent:
            self._timer.schedule(pause)
