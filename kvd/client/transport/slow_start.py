"""
Rebuilds a pool's connections one at a time, once handshakes have outlasted a caller.

Normally a call that finds no idle connection opens its own, and closes it if it is
canceled. After a pause, all connections are gone, and a member can get more TLS
handshakes at once than it completes within the callers' timeouts. Each call then starts
a handshake and abandons it, which keeps the member just as busy. The canceled call's
connection cannot simply be kept, because it would still deliver the request.

After such a cancellation, calls therefore stop opening connections. They wait for one
to become idle, while the pool opens *spare* connections that no caller can cancel. This
ends when a spare is complete and nobody is waiting.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.errors import KvdError
from kvd.net.http_client import RequestNotSentError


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
    _waiters: dict[Deferred[None], None] = attrs.field(factory=dict, init=False)

    @property
    def is_active(self) -> bool:
        """True if a call should :meth:`wait` instead of opening a connection."""
        return bool(self._spares)

    def start(self) -> None:
        """Open a spare connection, unless one has been started recently."""
        now = self._clock.seconds()
        if all(now - it >= self._connect_seconds for it in self._spares.values()):
            spare = Deferred.fromCoroutine(self._open_spare())
            self._spares[spare] = now
            spare.addBoth(self._on_spare_finished, spare)

    def wait(self) -> Deferred[None]:
        """
        Fire when a connection is idle, or when the caller should open its own.

        :raises RequestNotSentError: via the Deferred, if it is canceled.
        """
        waiter: Deferred[None] = Deferred(self._stop_waiting)
        self._waiters[waiter] = None
        self.start()
        return waiter

    def wake_one(self) -> None:
        """
        Resume the newest waiter, which has the most time left.

        The others do not starve, because the pool grows for as long as any is waiting.
        """
        if self._waiters:
            self._waiters.popitem()[0].callback(None)

    def stop(self) -> None:
        """Abort the spare connections, which resumes all waiters."""
        for spare in tuple(self._spares):
            spare.cancel()

    def _stop_waiting(self, waiter: Deferred[None]) -> None:
        del self._waiters[waiter]
        waiter.errback(RequestNotSentError("no connection became available in time"))

    def _on_spare_finished(
        self, outcome: bool | Failure, spare: Deferred[bool]
    ) -> None:
        del self._spares[spare]
        if outcome is not True:
            # Let each call find out for itself what is wrong with the endpoint.
            for _ in range(len(self._waiters)):
                self.wake_one()
        elif self._waiters:
            self.start()
        if isinstance(outcome, Failure):
            outcome.trap(KvdError, CancelledError)
