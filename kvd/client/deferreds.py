"""Helpers for waiting on Deferreds that may be canceled."""

from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any, cast

import attrs
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.python.failure import Failure


@attrs.define(eq=False, repr=False)
class Waiters[T]:
    """
    A list of Deferreds that all wait for the same event.

    A Deferred that is canceled is removed from the list.
    """

    _waiting: OrderedDict[Deferred[T], None] = attrs.field(
        factory=OrderedDict, init=False
    )

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self) -> Deferred[T]:
        """Return a Deferred that fires at the next call to :meth:`fire`."""
        waiter: Deferred[T] = Deferred(lambda _: self._waiting.pop(waiter, None))
        self._waiting[waiter] = None
        return waiter

    def fire_oldest(self, result: T) -> None:
        """Fire only the Deferred that has waited longest."""
        self._waiting.popitem(last=False)[0].callback(result)

    def fire(self, result: T | Failure) -> None:
        """Fire all Deferreds that are currently waiting."""
        waiting, self._waiting = self._waiting, OrderedDict()
        for waiter in waiting:
            if not waiter.called:
                waiter.callback(cast(T, result))


@attrs.define(eq=False, repr=False)
class Semaphore:
    """
    Limits how many ``async with`` blocks run at once. The others wait in arrival order.

    ``DeferredSemaphore`` and ``DeferredLock`` overflow the stack if a few hundred
    waiters in a row finish without waiting, as they do when a client is closed.
    """

    free: int
    waiters: Waiters[None] = attrs.field(factory=Waiters, init=False)
    _is_waking: bool = attrs.field(default=False, init=False)

    async def __aenter__(self) -> None:
        if self.waiters or not self.free:
            await self.waiters.add()
        else:
            self.free -= 1

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.free += 1
        # The garbage collector must not start the next block.
        if self._is_waking or kind is GeneratorExit:
            return
        self._is_waking = True
        while self.free and self.waiters:
            self.free -= 1
            self.waiters.fire_oldest(None)
        self._is_waking = False


def run_shielded(coroutine: Coroutine[Any, Any, None]) -> Deferred[None]:
    """Run a coroutine to completion, even if the returned Deferred is canceled."""
    waiter: Deferred[None] = Deferred()
    Deferred.fromCoroutine(coroutine).addBoth(waiter.callback)
    return waiter


def with_cleanup[T](
    close: Callable[[], object], used: Deferred[T] | Coroutine[Any, Any, T]
) -> Deferred[T]:
    """
    Await a coroutine or Deferred, and then call ``close`` whatever the outcome.

    A ``finally`` block is unsuitable, because the garbage collector also runs it when
    it discards a suspended coroutine.
    """

    def run_cleanup(result: T) -> T:
        close()
        return result

    return ensureDeferred(used).addBoth(run_cleanup)
