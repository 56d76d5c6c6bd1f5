"""
Rebuilds a pool's connections gradually, once handshakes outlast their callers.

Normally a call that finds no idle connection opens its own, and closes it if it is
canceled. After a pause, all connections are gone, and a member can get more TLS
handshakes at once than it completes within the callers' timeouts. Each call then starts
a handshake and abandons it, which keeps the member just as busy. The canceled call's
connection cannot simply be kept, because it would still deliver the request.

After such a cancellation, calls therefore stop opening connections. They wait for one
to become idle, while the pool opens *spare* connections that no caller can cancel. This
ends when the spares are complete and nobody is waiting. Two rules keep it from holding
back a client whose member is merely distant, and some of whose callers leave early:

* A call that has outlived the canceled ones is more patient than they were, and opens
  its own connection after all.
* Only a busy member's handshakes slow each other down. As in TCP's slow start, each
  spare is therefore followed by two, for as long as their duration stays the same or
  is short compared with the callers' patience.
"""

from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Final

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from kvd.errors import KvdError
from kvd.net.http_client import RequestNotSentError

# Timers and handshakes vary. Durations that differ by less than this count as the same.
_TOLERANCE_FACTOR: Final = 1.25
# Spares this short, relative to the callers' patience, would still fit if they doubled.
_HARMLESS_FRACTION: Final = 0.25


@attrs.define(eq=False, repr=False)
class SlowStart:
    """
    The spare connections that one pool is opening, and the calls that wait for them.

    :param connect_seconds: how long a spare may take before another one is started.
        Behind a load balancer, that one may reach a member that does not hang.
    :param open_spare: opens a connection and puts it into the pool within a limited
        time. It returns False or raises a ``KvdError`` if it fails.
    """

    _clock: IReactorTime
    _connect_seconds: float
    _open_spare: Callable[[], Coroutine[Any, Any, bool]]
    # The time at which each spare was started.
    _spares: dict[Deferred[bool], float] = attrs.field(factory=dict, init=False)
    # Each waiter has a timer, which checks whether it has outlived the canceled calls.
    _waiters: dict[Deferred[None], IDelayedCall] = attrs.field(factory=dict, init=False)
    # The longest that a canceled call has waited for its handshake, and the duration of
    # the fastest spare, since this slow start began.
    _patience_seconds: float = attrs.field(default=0.0, init=False)
    _fastest_seconds: float = attrs.field(default=inf, init=False)

    @property
    def is_active(self) -> bool:
        """True if a call should :meth:`wait` instead of opening a connection."""
        return bool(self._spares)

    def record_abandoned_handshake(self, seconds: float) -> None:
        """Begin or continue, because a call was canceled after waiting this long."""
        if not self.is_active:
            self._patience_seconds, self._fastest_seconds = 0.0, inf
        self._patience_seconds = max(self._patience_seconds, seconds)
        self._add_spare_if_due()

    def wait(self) -> Deferred[None]:
        """
        Fire when a connection is idle, or when the caller should open its own.

        :raises RequestNotSentError: via the Deferred, if it is canceled.
        """
        waiter: Deferred[None] = Deferred(self._stop_waiting)
        self._wake_when_outlived(waiter, 0.0)
        self._add_spare_if_due()
        return waiter

    def wake_one(self) -> None:
        """Resume the newest waiter, which has the most time left."""
        if self._waiters:
            waiter, timer = self._waiters.popitem()
            timer.cancel()
            waiter.callback(None)

    def stop(self) -> None:
        """Abort the spare connections, which resumes all waiters."""
        for spare in tuple(self._spares):
            spare.cancel()

    def _wake_when_outlived(self, waiter: Deferred[None], waited: float) -> None:
        seconds = _TOLERANCE_FACTOR * self._patience_seconds
        if waited < seconds:
            # Check again then, because a more patient call may be canceled meanwhile.
            self._waiters[waiter] = self._clock.callLater(
                seconds - waited, self._wake_when_outlived, waiter, seconds
            )
        else:
            self._waiters.pop(waiter, None)
            waiter.callback(None)

    def _add_spare_if_due(self) -> None:
        now = self._clock.seconds()
        if all(now - it >= self._connect_seconds for it in self._spares.values()):
            self._add_spare()

    def _add_spare(self) -> None:
        spare = Deferred.fromCoroutine(self._open_spare())
        self._spares[spare] = self._clock.seconds()
        spare.addBoth(self._on_spare_finished, spare)

    def _grow(self, spare_seconds: float) -> None:
        """Open the successors of a spare that has taken this long to succeed."""
        fastest = self._fastest_seconds
        self._fastest_seconds = min(fastest, spare_seconds)
        # A spare that is much faster than all before it shows that those were delayed.
        is_steady = (
            fastest / _TOLERANCE_FACTOR <= spare_seconds <= fastest * _TOLERANCE_FACTOR
        )
        if is_steady or spare_seconds < _HARMLESS_FRACTION * self._patience_seconds:
            successors = 2
        else:
            successors = 0 if self._spares else 1
        for _ in range(successors):
            if len(self._spares) < len(self._waiters):
                self._add_spare()

    def _stop_waiting(self, waiter: Deferred[None]) -> None:
        self._waiters.pop(waiter).cancel()
        waiter.errback(RequestNotSentError("no connection became available in time"))

    def _on_spare_finished(
        self, outcome: bool | Failure, spare: Deferred[bool]
    ) -> None:
        start_seconds = self._spares.pop(spare)
        if outcome is True:
            self._grow(self._clock.seconds() - start_seconds)
        else:
            # Let each call find out for itself what is wrong with the endpoint.
            for _ in range(len(self._waiters)):
                self.wake_one()
        if isinstance(outcome, Failure):
            outcome.trap(KvdError, CancelledError)
