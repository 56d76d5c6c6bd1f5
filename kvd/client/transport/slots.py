"""
Limits a client's requests in flight, and decides which queued request is sent next.

The order of arrival is wrong for a backlog of calls with timeouts. The oldest call is
the one that is about to time out. It is sent, and canceled before its response arrives,
which closes its connection. The next call needs a new connection and has just as little
time left. Over TLS, the member then does nothing but handshakes, and the backlog stays.

The queue does not know the timeouts, because a caller can simply cancel its call. It
learns them instead. If a request is canceled in flight after it has spent most of its
life in the queue, that life shows how long callers are willing to wait. For a while,
the newest request then goes first, since it has the most time left. The old ones time
out in the queue, where that costs nothing.

A request that has outlived all such callers has a longer timeout or none, and goes
ahead of the newest. Requests without a timeout therefore do not starve.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.client.errors import LimitExceeded

# Timers fire late on a busy machine, so a request that is only slightly older than the
# canceled ones may be about to time out too.
_OUTLIVED_FACTOR: Final = 1.25


@attrs.define(eq=False, repr=False)
class Slots:
    """
    Runs a limited number of requests at once, and queues the others.

    :param free: the number of requests that may be in flight.
    :param queued_max: the number of requests that may wait.
    """

    _clock: IReactorTime
    _free: int
    _queued_max: int
    # The time at which each queued request arrived, oldest first.
    _queue: OrderedDict[Deferred[None], float] = attrs.field(
        factory=OrderedDict, init=False
    )
    # The longest life of the requests that were recently sent too late, and the time
    # until which that affects the order.
    _patience_seconds: float = attrs.field(default=0.0, init=False)
    _newest_first_until_seconds: float = attrs.field(default=-inf, init=False)
    _is_waking: bool = attrs.field(default=False, init=False)

    async def run[T](self, send: Callable[[float], Awaitable[T]]) -> T:
        """
        Wait for a free slot, and hold it while ``send`` runs.

        :param send: called with the seconds that the request has spent in the queue.
        :raises LimitExceeded: too many requests are queued.
        """
        arrived_seconds, queued_seconds = self._clock.seconds(), 0.0
        if self._free and not self._queue:
            self._free -= 1
        else:
            await self._enqueue(arrived_seconds)
            queued_seconds = self._clock.seconds() - arrived_seconds
        # A ``finally`` block would let the garbage collector start the next request.
        try:
            result = await send(queued_seconds)
        except Exception as error:
            life_seconds = self._clock.seconds() - arrived_seconds
            if isinstance(error, CancelledError) and queued_seconds > life_seconds / 2:
                self._record_sent_too_late(life_seconds)
            self._release()
            raise
        self._release()
        return result

    def _enqueue(self, arrived_seconds: float) -> Deferred[None]:
        if not self._free and len(self._queue) >= self._queued_max:
            raise LimitExceeded(
                f"{len(self._queue)} requests are already queued (Limits.queued_max)"
            )
        waiter: Deferred[None] = Deferred(self._dequeue)
        self._queue[waiter] = arrived_seconds
        return waiter

    def _dequeue(self, waiter: Deferred[None]) -> None:
        del self._queue[waiter]

    def _record_sent_too_late(self, life_seconds: float) -> None:
        now = self._clock.seconds()
        if now < self._newest_first_until_seconds:
            life_seconds = max(life_seconds, self._patience_seconds)
        self._patience_seconds = life_seconds
        self._newest_first_until_seconds = now + life_seconds

    def _release(self) -> None:
        self._free += 1
        # The requests of a closed client end without waiting. Waking each from the end
        # of the one before would overflow the stack.
        if self._is_waking:
            return
        self._is_waking = True
        while self._free and self._queue:
            self._free -= 1
            waiter, _ = self._queue.popitem(last=self._is_newest_next())
            waiter.callback(None)
        self._is_waking = False

    def _is_newest_next(self) -> bool:
        now = self._clock.seconds()
        oldest_seconds = now - next(iter(self._queue.values()))
        return (
            now < self._newest_first_until_seconds
            and oldest_seconds < _OUTLIVED_FACTOR * self._patience_seconds
        )
