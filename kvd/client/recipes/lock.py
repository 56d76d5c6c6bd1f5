"""
A fair distributed lock, and the wait queue that it shares with elections.

Each contender creates the key ``path/<lease ID>``, as etcd's ``concurrency`` package
does. The key with the lowest create revision holds the lock.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from inspect import isasyncgenfunction, isawaitable, isgeneratorfunction
from typing import Any, ParamSpec, TypeVar, cast

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from kvd.client import v3
from kvd.client.errors import ClientError
from kvd.client.ownership import Held
from kvd.client.recipes.keys import (
    describe_process,
    first,
    has_deletion,
    read,
    wait_for_change,
)
from kvd.client.recipes.leased_key import KeyLost, LeasedKey, RecipeWithLeasedKeys
from kvd.client.timeouts import report_contention

P = ParamSpec("P")
T = TypeVar("T")
_log = Logger()


class _LockBusy(ClientError):
    """Another client is ahead in the lock's queue, and the caller will not wait."""


async def while_key_is_held(key: LeasedKey, wait: Coroutine[Any, Any, T]) -> T:
    """
    Run a coroutine, and cancel it if a waiter's key is lost.

    :raises KeyLost: the key was lost before the coroutine completed.
    """
    waiting = Deferred.fromCoroutine(wait)
    key.on_lost = lambda _: waiting.cancel()
    try:
        result = await waiting
    except CancelledError:
        if key.loss_reason:
            raise KeyLost(key.loss_reason) from None
        raise
    key.raise_if_lost()
    return result


def check_decorated(function: object) -> None:
    """Raise :exc:`TypeError` unless a lock can be held for the duration of a call."""
    if not callable(function) or isinstance(function, type):
        raise TypeError(f"a lock decorates a function, not {type(function).__name__}")
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError(
            "a lock cannot decorate a generator, whose body runs after the call has "
            "returned; acquire the lock inside the generator"
        )


class FairLock(RecipeWithLeasedKeys):
    """
    The base class of locks and elections, which are acquired in arrival order.

    See :class:`Lock` for the parameters.

    .. versionadded:: 1.0
    """

    @property
    def _contenders(self) -> v3.Interval:
        return v3.prefix(f"{self._path}/")

    def _acquire(self, value: str, *, waits: bool = True) -> Deferred[Held]:
        """
        Wait for the lock, retrying through failures. Cancel to leave the queue.

        :param value: the value of this contender's key, for other clients to read.
        :param waits: if False, fail with ``_LockBusy`` instead of waiting.
        """
        attempt = partial(self._join_and_wait, value, waits)
        return Deferred.fromCoroutine(self._retry_with_new_keys(attempt))

    async def _join_and_wait(self, value: str, waits: bool, key: LeasedKey) -> Held:
        name = f"{self._path}/{key.lease_id:x}"
        put = v3.Put(name, value, lease=key.lease_id)
        oldest = v3.Get(self._contenders, sort="oldest", limit=1)
        done = await key.write(v3.Txn(when=[v3.absent(name)], then=[put, oldest]))
        if not done.succeeded:
            raise KeyLost(f"another client has created the key {name!r}")
        key.keep(name, done.revision)
        holder = done.results[-1][0]
        if holder.create_revision != key.revision:
            self._report_key_ahead(holder)
            if not waits:
                raise _LockBusy
            await while_key_is_held(key, self._wait_for_turn(key, holder))
        key.raise_if_lost()
        return Held(key, key.revision)

    async def _wait_for_turn(self, key: LeasedKey, holder: v3.KeyValue) -> None:
        """
        Wait until no key is older than this contender's.

        Only the key just ahead is watched, so that a release wakes one contender.
        """
        previous = v3.Get(
            self._contenders,
            sort="newest",
            max_create_revision=key.revision - 1,
            limit=1,
        )
        while True:
            own, ahead = await read(self._client, v3.Get(key.key), previous)
            if [kv.lease for kv in own] != [key.lease_id]:
                raise KeyLost("this client's lock key expired or was deleted")
            if (blocker := first(ahead)) is None:
                return
            if not blocker.lease and blocker != holder:
                self._report_key_ahead(blocker)
            await wait_for_change(
                self._client, blocker.key, ahead.revision, has_deletion
            )

    def _report_key_ahead(self, kv: v3.KeyValue) -> None:
        """Report what this contender waits for, and warn if that will never expire."""
        reason = f"another client holds the lock {self._path!r} as {kv.name!r}"
        if not kv.lease:
            reason = (
                f"the lock {self._path!r} is blocked by the key {kv.name!r}, "
                "which never expires; use a path that has no other keys below it"
            )
            _log.warn("cannot acquire: {reason}", reason=reason)
        report_contention(reason)


class Lock(FairLock):
    """
    A fair distributed lock with fencing tokens.

    Each contender creates a key under the lock's path, and the oldest key holds the
    lock. Guarantees:

    * Each holder's token is greater than that of every previous holder. The previous
      holder's key is deleted before the next one acquires the lock.
    * A running holder is notified of a lost lock before another client can acquire it.
      This requires that the members' clocks differ by less than ``margin_seconds``,
      that all clocks run at the same rate, and that no other client deletes the key. A
      suspended holder cannot be notified in time, so a protected resource should also
      check the token.
    * Contenders acquire the lock in arrival order. One that crashes is skipped ``ttl``
      seconds after its last renewal.

    ::

        async with Lock(client, "/locks/report") as held:
            ...  # held.token, held.when_lost()

        @Lock(client, "/locks/report")
        async def report(): ...  # each call holds the lock

    :param path: a path that is used only by this lock.
    :param ttl: the TTL in seconds. The key is renewed every third of it.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :raises ValueError: ``ttl`` is too short for the margin.

    .. versionadded:: 1.0
    """

    _entered: Held | None = None

    def acquire(self) -> Deferred[Held]:
        """
        Wait for the lock, retrying through failures. Cancel the Deferred to give up.

        :raises kvd.client.ClientError: an error that cannot be retried, such as a
            denied permission or a closed client.
        """
        return self._acquire(describe_process())

    def try_acquire(self) -> Deferred[Held | None]:
        """
        Like :meth:`acquire`, but fire with None if the lock is held or contended.

        .. versionadded:: 2.0
        """
        return Deferred.fromCoroutine(self._try_acquire())

    async def _try_acquire(self) -> Held | None:
        try:
            return await self._acquire(describe_process(), waits=False)
        except _LockBusy:
            return None

    def __call__(
        self, function: Callable[P, Awaitable[T] | T]
    ) -> Callable[P, Deferred[T]]:
        """
        Decorate a function, so that each call holds the lock and returns a Deferred.

        :raises TypeError: the function is a generator.

        .. versionadded:: 2.1
        """
        check_decorated(function)

        async def call_with_lock(*args: P.args, **kwargs: P.kwargs) -> T:
            # Calls may overlap, and a Lock serves one ``async with`` block at a time.
            async with attrs.evolve(self):
                result = function(*args, **kwargs)
                return cast(T, await result if isawaitable(result) else result)

        @wraps(function)
        def start(*args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
            return Deferred.fromCoroutine(call_with_lock(*args, **kwargs))

        return start

    async def __aenter__(self) -> Held:
        held = await self.acquire()
        if self._entered is not None:
            await held.release()
            raise RuntimeError(
                "this Lock is already in use by an 'async with' block; create a "
                "separate Lock for each block"
            )
        self._entered = held
        return held

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        held, self._entered = self._entered, None
        if held is None:
            return
        if kind is GeneratorExit:
            # The coroutine is being discarded, for example at interpreter exit. It
            # cannot await any more, and ``when_lost()`` must not resume it, so release
            # the lock in a later reactor iteration.
            self._client.clock.callLater(0, held.release)
            return
        await held.release()
