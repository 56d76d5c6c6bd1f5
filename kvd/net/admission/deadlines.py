"""Enforces the deadlines of gRPC calls, gateway calls and TLS handshakes."""

from collections import OrderedDict
from heapq import heappop, heappush
from typing import Final, Protocol

from twisted.internet.interfaces import IReactorTime

from kvd.base.timers import OneShotTimer

TICK_SECONDS: Final = 0.1
EXPIRE_BATCH_MAX: Final = 16
"""
Maximum number of gRPC calls that are expired in one reactor iteration.

The limit is low because expiring a ``Lock`` call costs a transaction.
"""

# The longest delay of a timer (one minute), in units of TICK_SECONDS. A call with a
# later deadline is rescheduled when its timer fires. Until then, the tick's dictionary
# keeps the space of all the calls that it has held, which no client is charged for.
_TICKS_MAX: Final = 600


class ExpiringCall(Protocol):
    """The interface of a gRPC call that can be ended when its deadline passes."""

    def on_deadline_exceeded(self) -> None:
        """End the call because its deadline has passed."""


class Deadlines:
    """
    Ends gRPC calls whose deadlines have passed.

    Nearly all calls complete in time, so deadlines within the same :data:`TICK_SECONDS`
    share one timer. Precision does not matter, because clients also enforce their own
    deadlines.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        # Maps each call to its deadline, both rounded to a timer tick and exact.
        self._calls: dict[ExpiringCall, tuple[int, float]] = {}
        # The gRPC calls whose deadlines fall in each timer tick.
        self._due: dict[int, dict[ExpiringCall, None]] = {}
        self._ticks: list[int] = []  # the timer ticks that have deadlines, as a heap
        self._tick_call = OneShotTimer()
        self._next = 0  # the tick at which the pending timer fires
        # Calls whose deadlines have passed but that have not been ended yet. Calls can
        # arrive faster than they expire, so one that ends otherwise must leave at once.
        self._overdue: OrderedDict[ExpiringCall, None] = OrderedDict()
        self._is_batch_scheduled = False

    def add(self, call: ExpiringCall, seconds: float) -> None:
        """Expire a call without a deadline after ``seconds``, unless it is removed."""
        now = self._clock.seconds()
        self._add_deadline(call, now, now + seconds)

    def stop(self) -> None:
        """Cancel the timer, once all calls have ended. New ones can still be added."""
        self._due.clear()
        self._ticks.clear()
        self._tick_call.cancel()

    def _add_deadline(self, call: ExpiringCall, now: float, deadline: float) -> None:
        at = int(now / TICK_SECONDS)
        tick = min(int(deadline / TICK_SECONDS), at + _TICKS_MAX) + 1
        self._calls[call] = tick, deadline
        due = self._due.get(tick)
        if due is None:
            self._due[tick] = {call: None}
            heappush(self._ticks, tick)
            self._schedule_timer()
        else:
            due[call] = None

    def remove(self, call: ExpiringCall) -> None:
        """Remove a call's deadline, if it has one."""
        if self._calls:
            tick, _ = self._calls.pop(call, (0, 0.0))
            due = self._due.get(tick)
            if due is not None:
                due.pop(call, None)
            if self._overdue:
                self._overdue.pop(call, None)

    def _schedule_timer(self) -> None:
        """
        Schedule the timer for the earliest deadline, unless it already fires by then.
        """
        if self._tick_call.is_pending and self._next <= self._ticks[0]:
            return
        self._next = self._ticks[0]
        seconds = max(self._next * TICK_SECONDS - self._clock.seconds(), 0.0)
        self._tick_call.restart(self._clock, seconds, self._on_timer)

    def _on_timer(self) -> None:
        while self._ticks and self._ticks[0] <= self._next:
            self._overdue.update(self._due.pop(heappop(self._ticks)))
        if not self._is_batch_scheduled:
            self._expire_batch()
        # Skip timer ticks whose gRPC calls have all completed, to avoid needless
        # wakeups.
        while self._ticks and not self._due[self._ticks[0]]:
            del self._due[heappop(self._ticks)]
        if self._ticks:
            self._schedule_timer()

    def _expire_batch(self) -> None:
        """
        Expire one batch of overdue calls, and schedule the rest for later iterations.
        """
        now = self._clock.seconds()
        self._is_batch_scheduled = False
        for _ in range(EXPIRE_BATCH_MAX):
            if not self._overdue:
                return
            call = self._overdue.popitem(last=False)[0]
            _, deadline = self._calls.pop(call)
            if deadline > now:
                self._add_deadline(call, now, deadline)
            else:
                call.on_deadline_exceeded()
        if self._overdue:
            self._is_batch_scheduled = True
            self._clock.callLater(0, self._expire_batch)
