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
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Mapping
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Concatenate, Never, ParamSpec, Self, TypeVar, Unpack, cast

from kvd.client import methods, proxies, recipes, v3
from kvd.client.background import BackgroundCall
from kvd.client.errors import Closed
from kvd.client.proxies import WatchOptions
from kvd.client.recipes.lock import check_decorated
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

__all__ = [
    "Client",
    "Opening",
    "Lease",
    "Held",
    "Stream",
    "Watch",
    "Election",
    "Queue",
    "Claim",
    "Counter",
    "Barrier",
    "DoubleBarrier",
    "Entered",
    "ServiceRegistry",
    "Registration",
    "Instances",
    "Config",
    "Topic",
    "Subscription",
    "DurableSubscription",
]

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R", bound="_Resource[Any]")


def _call_in_loop(
    loop: asyncio.AbstractEventLoop, function: Callable[[], object]
) -> None:
    """Schedule a function from any thread. It never runs if the loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(function)


async def _run_in_reactor_thread(call: BackgroundCall[T]) -> T:
    """Await an operation in the reactor thread. Canceling the task abandons it."""
    loop = asyncio.get_running_loop()
    completed = loop.create_future()

    def wake_caller() -> None:
        if not completed.done():
            completed.set_result(None)

    try:
        call.submit(partial(_call_in_loop, loop, wake_caller))
        await completed
    except BaseException:
        call.abandon()
        raise
    return call.result()


def _wrap_call(
    prepare: Callable[Concatenate[Any, P], BackgroundCall[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Make a method that prepares a call, and awaits it."""

    async def call(self: object, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _run_in_reactor_thread(prepare(self, *args, **kwargs))

    return methods.as_method(call, prepare)


def _wrap_acquisition(
    kind: type[R], function: Callable[Concatenate[Any, P], proxies.Acquisition]
) -> Callable[Concatenate[Any, P], Opening[R]]:
    """Make a method that acquires a resource, and wraps it in the class ``kind``."""

    def acquire(
        self: proxies.Proxy[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> Opening[R]:
        acquisition = function(self._twisted_object, *args, **kwargs)
        opening = Opening(self._prepare_acquisition(kind, acquisition))
        if function in methods.LOCKS:
            opening._again = partial(acquire, self, *args, **kwargs)  # noqa: SLF001
        return opening

    return methods.as_method(acquire, function, f"Opening[{kind.__name__}]")


class _Resource(proxies.Resource[T]):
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

    # Makes another Opening for the same lock. None if the resource is not a lock.
    _again: Callable[[], Opening[R]] | None = None

    def __init__(self, call: BackgroundCall[R]) -> None:
        self._coroutine = _run_in_reactor_thread(call)
        self._is_used = False

    def __await__(self) -> Generator[Any, None, R]:
        if self._is_used:
            raise RuntimeError("call the client again for each 'async with' or 'await'")
        self._is_used = True
        return self._coroutine.__await__()

    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]]
    ) -> Callable[P, Coroutine[Any, Any, T]]:
        """
        Decorate an async function, so that each call holds the lock.

        :raises TypeError: the function is not async, or the resource is not a lock.

        .. versionadded:: 2.1
        """
        self.close()
        if (acquire := self._again) is None:
            raise TypeError("only client.lock(path) can decorate a function")
        check_decorated(function)
        if not inspect.iscoroutinefunction(function):
            raise TypeError("a plain function needs the Client from kvd.client.sync")

        @wraps(function)
        async def call_with_lock(*args: P.args, **kwargs: P.kwargs) -> T:
            async with acquire():
                return await function(*args, **kwargs)

        return call_with_lock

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


@checked
class Stream(proxies.BaseStream[T], _Resource[Any]):
    """
    An asynchronous iterator over changes, such as watch events, for one consumer.

    It ends when it or its client is closed. Leaving ``async with`` closes it, and so
    does dropping the last reference.
    """

    async def next(self, timeout: float | None = None) -> T:
        """
        Wait for the next item. No item is lost if the wait is canceled or times out.

        :raises kvd.client.Closed: the stream or its client was closed.
        """
        return await _run_in_reactor_thread(self._prepare_next_item(timeout))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.next()
        except Closed:
            raise StopAsyncIteration from None


@checked
class Watch(Stream[v3.Change]):
    """A stream of changes to keys. Create one with :meth:`Client.watch`."""

    async def start(self, timeout: float | None = None) -> int:
        """Start receiving changes, and return the revision after which they begin."""
        return await _run_in_reactor_thread(
            self._prepare_wait(
                lambda watch: cast(v3.Watch, watch).start_receiving(), timeout
            )
        )

    async def __aenter__(self) -> Self:
        await self.start()
        return self


@checked
class Lease(proxies.BaseLease, _Resource[v3.Lease]):
    """A lease that is renewed in the background. ``async with`` releases it."""

    wait_lost = _wrap_call(methods.wait_lost)
    release = _wrap_call(methods.revoke)


@checked
class Held(proxies.BaseHeldLock[Any], _Resource[Any]):
    """
    A lock or leadership that is renewed in the background until it is released.

    ``async with`` releases it. If it is lost in the meantime, the block is canceled as
    by :func:`!asyncio.timeout`, and raises :class:`~kvd.client.LockLost`.
    """

    wait_lost = _wrap_call(methods.wait_lost)
    release = _wrap_call(methods.release)

    _scope: asyncio.Timeout | None = None

    async def acquire(self, *args: Never, **kwargs: Never) -> bool:
        """
        Return True, because the lock is already held. Call :meth:`release` later.

        :raises TypeError: arguments were given. The lock is released.
        :raises RuntimeError: this acquisition has already been used.
        """
        return self._confirm_acquired(*args, *kwargs)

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


class Claim(proxies.BaseClaim, Held):
    """
    A worker's claim on a queue item.

    Releasing the claim before :meth:`done` puts the item back in the queue.
    """

    done = _wrap_call(methods.done)


@checked
class Entered(proxies.BaseEntered, Held):
    """A client's participation in one round of a double barrier."""

    leave = _wrap_call(methods.leave)


@checked
class Election(proxies.Recipe[recipes.Election]):
    """A leader election. Create one with :meth:`Client.election`."""

    leader = _wrap_call(methods.leader)
    campaign = _wrap_acquisition(Held, methods.campaign)

    async def lead(
        self, name: str, work: Callable[[Held], Coroutine[Any, Any, T]]
    ) -> T:
        """
        Await ``work(held)`` while this candidate is the leader, and return its result.

        If leadership is lost, the work is canceled. It restarts from the beginning when
        the candidate is elected again. The candidacy ends when the work returns or
        raises an exception, or when you cancel the task.

        :param name: the candidate's name, which observers see.
        """
        check_decorated(work)
        while True:
            held = await self.campaign(name)
            with proxies.suppress_loss(held):
                async with held:
                    return await work(held)

    def observe(self) -> Stream[recipes.Leader | None]:
        """Return a stream of leaders, starting with the current one."""
        return Stream(self._client_session, self._twisted_object.observe())


@checked
class Queue(proxies.Recipe[recipes.Queue]):
    """An at-least-once work queue. Create one with :meth:`Client.queue`."""

    put = _wrap_call(methods.put_item)
    size = _wrap_call(methods.size)
    items = _wrap_call(methods.items)
    failed = _wrap_call(methods.failed)
    discard = _wrap_call(methods.discard)
    take = _wrap_acquisition(Claim, methods.take)


class Counter(proxies.Recipe[recipes.Counter]):
    """An atomic counter. Create one with :meth:`Client.counter`."""

    value = _wrap_call(methods.value)
    add = _wrap_call(methods.add)


@checked
class Barrier(proxies.Recipe[recipes.Barrier]):
    """A barrier that processes wait at. Create one with :meth:`Client.barrier`."""

    block = _wrap_call(methods.block)
    release = _wrap_call(methods.unblock)
    is_blocked = _wrap_call(methods.is_blocked)
    wait = _wrap_call(methods.wait)


@checked
class DoubleBarrier(proxies.Recipe[recipes.DoubleBarrier]):
    """A reusable double barrier. Create one with :meth:`Client.double_barrier`."""

    enter = _wrap_acquisition(Entered, methods.enter)


@checked
class Registration(proxies.BaseRegistration, _Resource[recipes.Registration]):
    """Keeps a service instance registered. Leaving ``async with`` unregisters it."""

    wait_registered = _wrap_call(methods.wait_registered)
    stop = _wrap_call(methods.stop)
    wait_lost = _wrap_call(methods.wait_lost)


class Instances(proxies.BaseInstances, _Resource[Any]):
    """A live list of a service's instances. ``async with`` closes it."""

    def changes(self) -> Stream[tuple[recipes.Instance, ...]]:
        """
        Return a stream that yields the list of instances now and after each change.
        """
        return self._open_snapshot_stream(Stream, lambda instances: instances.now)


@checked
class ServiceRegistry(proxies.Recipe[recipes.ServiceRegistry]):
    """A service registry. Create one with :meth:`Client.registry`."""

    register = _wrap_acquisition(Registration, methods.register)
    instances = _wrap_acquisition(Instances, methods.instances)


class Config(proxies.BaseConfig[T], _Resource[Any]):
    """A live, read-only mapping of settings. ``async with`` closes it."""

    def changes(self) -> Stream[recipes.Settings[T]]:
        """Return a stream that yields all settings now and after each change."""
        return self._open_snapshot_stream(Stream, lambda config: config.settings)


class Subscription(Stream[recipes.Delivery]):
    """A stream of a topic's messages. Create one with :meth:`Topic.subscribe`."""


class DurableSubscription(Subscription):
    """A subscription with a saved position. Create one with :meth:`Topic.durable`."""

    done = _wrap_call(methods.save_position)


@checked
class Topic(proxies.Recipe[recipes.Topic]):
    """A publish/subscribe topic. Create one with :meth:`Client.topic`."""

    publish = _wrap_call(methods.publish)
    forget = _wrap_call(methods.forget)
    subscribe = _wrap_acquisition(Subscription, methods.subscribe)
    durable = _wrap_acquisition(DurableSubscription, methods.durable)


@checked
class Client(proxies.BaseClient):
    """
    An asyncio client, with the arguments and errors of :class:`kvd.client.v3.Client`.

    It is not tied to an event loop, so you can create it at import time. In a forked
    process, it opens new connections. ``async with`` closes it.
    """

    get = _wrap_call(methods.get)
    range = _wrap_call(methods.read_range)
    put = _wrap_call(methods.put)
    delete = _wrap_call(methods.delete)
    txn = _wrap_call(methods.txn)
    compact = _wrap_call(methods.compact)
    members = _wrap_call(methods.members)
    call = _wrap_call(methods.call)
    sync = _wrap_call(methods.sync)
    close = _wrap_call(methods.close)
    lease = _wrap_acquisition(Lease, methods.lease)
    lock = _wrap_acquisition(Held, methods.lock)
    read_lock = _wrap_acquisition(Held, methods.read_lock)
    write_lock = _wrap_acquisition(Held, methods.write_lock)
    semaphore = _wrap_acquisition(Held, methods.semaphore)
    contenders = _wrap_call(methods.contenders)

    election = methods.recipe_factory(Election, recipes.Election)
    queue = methods.recipe_factory(Queue, recipes.Queue)
    counter = methods.recipe_factory(Counter, recipes.Counter)
    barrier = methods.recipe_factory(Barrier, recipes.Barrier)
    double_barrier = methods.recipe_factory(DoubleBarrier, recipes.DoubleBarrier)
    topic = methods.recipe_factory(Topic, recipes.Topic)
    registry = methods.recipe_factory(ServiceRegistry, recipes.ServiceRegistry)

    def locked(
        self,
        path: str,
        *,
        timeout: float | None = None,
        ttl: int = 30,
        margin_seconds: float | None = None,
    ) -> Callable[
        [Callable[P, Coroutine[Any, Any, T]]], Callable[P, Coroutine[Any, Any, T]]
    ]:
        """
        Return a decorator that makes each call of a function hold a :meth:`lock`.

        .. versionadded:: 2.1
        """
        opening = self.lock(
            path, timeout=timeout, ttl=ttl, margin_seconds=margin_seconds
        )
        opening.close()
        return opening.__call__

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

    def config(
        self,
        path: str,
        decode: Callable[[str], T],
        *,
        defaults: Mapping[str, T] | None = None,
        validate: Callable[[str, T], object] | None = None,
        timeout: float | None = None,
    ) -> Opening[Config[T]]:
        """
        Load settings and track them; see :class:`~kvd.client.recipes.ConfigWatcher`.

        :param decode: converts a value, as ``str`` or ``json.loads`` does. This and
            ``validate`` run in the client's thread, and must not block.
        """
        options = {"decode": decode, "defaults": defaults, "validate": validate}
        return Opening(self._prepare_config_watch(Config, path, timeout, **options))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
