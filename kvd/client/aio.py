"""
An asyncio client for the v3 API of kvd and etcd.

Conditions, operations and results are in :mod:`kvd.client.v3`, and the general errors
are in :mod:`kvd.client`.

A ``timeout`` is in seconds. When it expires, :exc:`TimeoutError` means that the call
was waiting for another client or an event. :exc:`~kvd.client.NoResponse` (for a write,
:exc:`~kvd.client.OutcomeUnknown`) means that it was waiting for the cluster. Recipes
try once with 0. With None they wait indefinitely, even through an outage.
Canceling a task ends its wait, but a write that was sent may still be applied.

.. versionadded:: 2.0
"""


# ruff: noqa: ASYNC109 -- the timeouts match those of the blocking client
# ruff: noqa: ANN401, PYI036 -- arguments and results that are only passed through

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Never, Self, TypeVar, Unpack, cast

from kvd.client import methods, proxies, v3
from kvd.client.background import Acquisition, BackgroundCall
from kvd.client.errors import Closed
from kvd.client.methods import F, WatchOptions
from kvd.client.recipes.lock import check_decorated
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

T = TypeVar("T")
R = TypeVar("R", bound="_Resource")


def _call_in_loop(
    loop: asyncio.AbstractEventLoop, function: Callable[[], object]
) -> None:
    """Schedule a function from any thread. It never runs if the loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(function)


def _notification(start: Callable[[Callable[[], object]], None]) -> Awaitable[None]:
    """Call ``start`` with a function with which any thread completes the result."""
    loop = asyncio.get_running_loop()
    completed = loop.create_future()

    def wake_caller() -> None:
        if not completed.done():
            completed.set_result(None)

    start(partial(_call_in_loop, loop, wake_caller))
    return completed


async def _run_in_reactor_thread(call: BackgroundCall[T]) -> T:
    """Await an operation in the reactor thread. Canceling the task abandons it."""
    try:
        await _notification(call.submit)
    except asyncio.CancelledError:
        await _notification(call.abandon)
        raise
    except BaseException:
        call.abandon()
        raise
    return call.result()


def _with_lock(prepare: methods.Again, function: F) -> F:
    """Wrap an async function so that each call holds a lock."""
    if prepare is None:
        raise TypeError("only client.lock(path) can decorate a function")
    check_decorated(function)
    if not inspect.iscoroutinefunction(function):
        raise TypeError("a plain function needs the Client from kvd.client.sync")

    @wraps(function)
    async def call_with_lock(*args: object, **kwargs: object) -> object:
        async with Opening(prepare()):
            return await function(*args, **kwargs)

    return cast(F, call_with_lock)


class _Flavor(proxies.Flavor):
    _module, _acquired = __name__, "Opening[{}]"

    @staticmethod
    def _wrap_call(prepare: Callable[..., BackgroundCall[T]]) -> Callable[..., object]:
        async def call(*args: object, **kwargs: object) -> T:
            return await _run_in_reactor_thread(prepare(*args, **kwargs))

        return call

    @staticmethod
    def _wrap_acquisition(
        prepare: Callable[..., Acquisition[Any]],
    ) -> Callable[..., object]:
        return lambda *args, **kwargs: Opening(prepare(*args, **kwargs))


class _Resource(proxies.Resource[Any], _Flavor):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if (call := self._prepare_release_on_exit(kind)) is not None:
            await _run_in_reactor_thread(call)


class Opening(Coroutine[Any, Any, R]):
    """
    A coroutine that acquires a resource, such as a lock, lease or watch.

    Use it once, in one of two ways. ``async with`` acquires the resource and releases
    it at the end of the block. ``await`` only acquires it.
    """

    def __init__(self, call: Acquisition[R]) -> None:
        self._coroutine = _run_in_reactor_thread(call)
        self._again = call.again
        self._is_used = False

    def __await__(self) -> Generator[Any, None, R]:
        if self._is_used:
            raise RuntimeError("call the client again for each 'async with' or 'await'")
        self._is_used = True
        return self._coroutine.__await__()

    def __call__(self, function: F) -> F:
        """
        Decorate an async function, so that each call holds the lock.

        :raises TypeError: the function is not async, or the resource is not a lock.

        .. versionadded:: 2.1
        """
        self.close()
        return _with_lock(self._again, function)

    def acquire(self, *_: object, **__: object) -> Never:
        """Raise :exc:`TypeError` with the correct usage. Nothing is acquired."""
        self.close()
        raise TypeError(
            "use 'async with client.lock(path)' or 'await client.lock(path)'"
        )

    def send(self, value: None) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self) -> R:
        self._resource = await self
        return await self._resource.__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, *rest: Any) -> None:
        await self._resource.__aexit__(kind, *rest)


class Stream(methods.Stream[T], _Resource):
    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await cast(Awaitable[T], self.next())
        except Closed:
            raise StopAsyncIteration from None


class Watch(methods.Watch, Stream[v3.Change]):
    async def __aenter__(self) -> Self:
        await cast(Awaitable[int], self.start())
        return self


class Held(methods.Held, _Resource):
    """
    A lock or leadership that is renewed in the background until it is released.

    ``async with`` releases it. If it is lost in the meantime, the block is canceled as
    by :func:`!asyncio.timeout`, and raises :class:`~kvd.client.LockLost`.
    """

    _scope: asyncio.Timeout | None = None

    async def __aenter__(self) -> Self:
        self._begin_with_block()
        self._scope = await asyncio.timeout(None).__aenter__()
        loop = asyncio.get_running_loop()
        on_lost = partial(_call_in_loop, loop, self._cancel_block_if_lost)
        self._client_session.thread.submit(
            lambda: self._object.when_lost().addCallback(lambda _: on_lost())
        )
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *rest: Any) -> None:
        lost = self._error_if_lock_lost()
        scope, self._scope = cast(asyncio.Timeout, self._scope), None
        try:
            await scope.__aexit__(kind, *rest)
        # This TimeoutError comes from canceling the ``async with`` block when the lock
        # was lost. Suppress it, because LockLost is raised below.
        except TimeoutError:
            kind = None
        await super().__aexit__(kind)
        if lost is not None and kind is None:
            raise lost

    def _cancel_block_if_lost(self) -> None:
        if self._scope is not None and self._error_if_lock_lost() is not None:
            self._scope.reschedule(0)


@checked
class Election(methods.Election, _Flavor):
    async def lead(
        self, name: str, work: Callable[[Held], Coroutine[Any, Any, T]]
    ) -> T:
        """
        Await ``work(held)`` while this candidate is the leader, and return its result.

        If leadership is lost, the work is canceled, and any result is discarded. It
        restarts from the beginning when the candidate is elected again. The candidacy
        ends when the work returns as the leader or raises an exception, or when you
        cancel the task.

        :param name: the candidate's name, which observers see.
        :raises kvd.client.Closed: the client was closed, which counts as a loss.
        """
        check_decorated(work)

        async def run(held: Held) -> T:
            async with held:
                return await work(held)

        return await self._lead(name, _run_in_reactor_thread, run)


@checked
class Client(methods.Client, _Flavor):
    """
    An asyncio client, with the arguments and errors of :class:`kvd.client.v3.Client`.

    It is not tied to an event loop, so you can create it at import time. In a forked
    process, it opens new connections. ``async with`` closes it.
    """

    _with_lock = staticmethod(_with_lock)

    async def scan(
        self, keys: Keys, *, page: int = 1000, timeout: float | None = None
    ) -> AsyncIterator[v3.KeyValue]:
        """Iterate over a range of keys; see :meth:`kvd.client.v3.Client.scan`."""
        for call in self._prepare_page_reads(keys, page, timeout):
            if (listing := await _run_in_reactor_thread(call)) is None:
                return
            for kv in listing.kvs:
                yield kv

    def watch(self, keys: Keys, **options: Unpack[WatchOptions]) -> Watch:
        """
        Create a watch, with the options of :meth:`kvd.client.v3.Client.watch`.

        Without ``after``, it starts at ``async with`` or with the first iteration.
        """
        return Watch(self._client_session, self._twisted_object.watch(keys, **options))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await cast(Awaitable[None], self.close())


__all__ = methods.define_classes(globals(), _Flavor, _Resource)  # noqa: PLE0605
__all__ += ["Opening", "Watch"]
