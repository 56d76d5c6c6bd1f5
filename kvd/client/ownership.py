"""
Tracks ownership of a lock, leadership, claim or lease until it is lost or released.
"""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import os
import weakref
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar, cast

import attrs
from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.client.renewal import KeyRenewal, Renewal
from kvd.client.retries import Retries

T = TypeVar("T")
_RELEASED = "released by this client"
_log = Logger()


@attrs.define(eq=False, repr=False)
class Waiters(Generic[T]):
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


def with_cleanup(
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


@attrs.define(eq=False, repr=False)
class _Loss:
    """
    Why a lock, claim or lease was lost, and who waits for that.

    The renewal refers to this and not to the :class:`Ownership`, so that the garbage
    collector can tell when the application has dropped the latter.
    """

    reason: str | None = None
    listeners: Waiters[str] = attrs.field(factory=Waiters)

    def record(self, reason: str) -> None:
        if self.reason is None:
            self.reason = reason
            self.listeners.fire(reason)


def _warn_if_still_held(renewal: Renewal, loss: _Loss, pid: int) -> None:
    """
    Warn about a dropped :class:`Ownership`. This may run in any thread.

    The lock is not released, because the code that it protects may still be running.
    """
    if renewal.is_renewing and not loss.listeners and pid == os.getpid():
        _log.warn(
            "{subject} is still held, but nothing refers to it, so it cannot be "
            "released until the client is closed; use a 'with' block, or keep the "
            "result and call its release()",
            subject=renewal.subject,
            is_from_finalizer=True,
        )


@attrs.define(eq=False, repr=False)
class Ownership:
    """
    A lock, leadership, queue claim or lease that is held until it is lost or released.

    :param renewal: keeps alive the key or lease that represents it in the cluster.
    """

    _renewal: Renewal
    _loss: _Loss = attrs.field(factory=_Loss, init=False)

    def __attrs_post_init__(self) -> None:
        self._renewal.on_lost = self._loss.record
        arguments = self._renewal, self._loss, os.getpid()
        weakref.finalize(self, _warn_if_still_held, *arguments).atexit = False

    @property
    def is_held(self) -> bool:
        """
        True if the client can still rely on holding the lock, claim or lease.

        This property checks the clock, so it is correct even if the process was just
        resumed and :meth:`when_lost` has not fired yet.
        """
        self._renewal.check_deadline()
        return self._loss.reason is None

    def peek_loss(self) -> str:
        """
        Return why the lock, claim or lease was lost, or "" if it is still held.

        Any thread may call this.

        :meta private:
        """
        return self._loss.reason or self._renewal.peek_loss()

    def when_lost(self) -> Deferred[str]:
        """Fire with the reason when the lock, claim or lease is lost or released."""
        self._renewal.check_deadline()
        if self._loss.reason is not None:
            return succeed(self._loss.reason)
        return self._loss.listeners.add()

    def release(self) -> Deferred[None]:
        """
        Release the lock, claim or lease, and fire when it is gone. Never fails.

        If no member responds, the Deferred fires after the client's
        ``release_seconds``, and the release is retried in the background until the TTL
        expires or the client is closed. It fires immediately if the client is closed or
        permission is denied. Each of these cases logs a warning. Canceling the Deferred
        does not stop the release.
        """
        self._renewal.check_deadline()
        self.end(_RELEASED)
        return run_shielded(self._renewal.stop_and_remove())

    def withdraw(self) -> Deferred[None]:
        """
        Release what was acquired for a caller that gave up before it received it.

        :meta private:
        """
        return self.release()

    def end(self, why: str) -> None:
        """
        Mark the lock, claim or lease as no longer held, and fire :meth:`when_lost`.

        Only the first call has an effect.

        :meta private:
        """
        self._loss.record(why)


@attrs.define(eq=False, repr=False)
class Held(Ownership):
    """
    A lock, leadership or claim that is held until it is lost or released.

    :ivar token: the fencing token, which is greater than that of every previous holder.
        A protected resource should reject tokens lower than the highest it has seen.
        Among the holders of a semaphore or read lock, a lower token can still be valid.
    :ivar key: the holder's key. See also :func:`kvd.client.v3.owned`.

    .. versionadded:: 1.0
    """

    _renewal: KeyRenewal
    token: int

    @property
    def key(self) -> str:
        return self._renewal.key

    @property
    def is_lost(self) -> bool:
        """
        True if this ended other than by its release. Any thread may read this.

        :meta private:
        """
        return self.peek_loss() not in {"", _RELEASED}

    def end_on_close(self, retries: Retries) -> None:
        """
        Make closing the client report this as lost, and then wait for its release.

        :meta private:
        """
        removal: Waiters[None] = Waiters()
        # If the renewal referred to this object, its finalizer would keep both forever.
        loss = self._loss

        def on_close() -> None:
            retries.with_release_deadline(removal.add())
            loss.record("the client was closed")

        def on_removed() -> None:
            unregister()
            removal.fire(None)

        unregister = retries.call_on_close(on_close)
        self._renewal.on_removed = on_removed

    def __repr__(self) -> str:
        state = self.peek_loss() or "held"
        return f"<{type(self).__name__} {self.key!r} token={self.token}: {state}>"
