"""
A blocking client for the v3 API of kvd and etcd, for scripts and threaded programs.

Conditions, operations and results are in :mod:`kvd.client.v3`, and the general errors
are in :mod:`kvd.client`.

A ``timeout`` is in seconds. When it expires, :exc:`TimeoutError` means that the call
was waiting for another client or an event. :exc:`~kvd.client.NoResponse` (for a write,
:exc:`~kvd.client.OutcomeUnknown`) means that it was waiting for the cluster. Recipes
try once with 0. With None they wait indefinitely, even through an outage.

.. versionadded:: 2.0
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial, wraps
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Never,
    ParamSpec,
    Self,
    TypeVar,
    Unpack,
)

from kvd.client import methods, proxies, recipes, v3
from kvd.client.background import BackgroundCall
from kvd.client.errors import Closed
from kvd.client.proxies import WatchOptions
from kvd.client.recipes.lock import check_decorated
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

__all__ = [
    "Client",
    "Lease",
    "Held",
    "Stream",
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


def _run_in_reactor_thread(call: BackgroundCall[T]) -> T:
    """
    Wait for an operation in the reactor thread. Ctrl-C or any exception abandons it.
    """
    completed = threading.Lock()
    completed.acquire()
    try:
        call.submit(completed.release)
        completed.acquire()
        return call.result()
    except BaseException:
        call.abandon()
        raise


def _wrap_call(
    prepare: Callable[Concatenate[Any, P], BackgroundCall[T]],
) -> Callable[Concatenate[Any, P], T]:
    """Make a method that prepares a call, and blocks until it completes."""

    def call(self: object, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _run_in_reactor_thread(prepare(self, *args, **kwargs))

    return methods.as_method(call, prepare)


def _wrap_acquisition(
    kind: type[R], function: Callable[Concatenate[Any, P], proxies.Acquisition]
) -> Callable[Concatenate[Any, P], R]:
    """Make a method that acquires a resource, and wraps it in the class ``kind``."""

    def acquire(self: proxies.Proxy[Any], /, *args: P.args, **kwargs: P.kwargs) -> R:
        acquisition = function(self._twisted_object, *args, **kwargs)
        resource = _run_in_reactor_thread(self._prepare_acquisition(kind, acquisition))
        if function in methods.LOCKS:
            resource._again = partial(acquire, self, *args, **kwargs)  # noqa: SLF001
        return resource

    return methods.as_method(acquire, function, kind.__name__)


def _with_lock(acquire: Callable[[], Held], function: Callable[P, T]) -> Callable[P, T]:
    """Wrap a function so that each call holds the lock that ``acquire`` returns."""
    check_decorated(function)
    if inspect.iscoroutinefunction(function):
        raise TypeError("an async function needs the Client from kvd.client.aio")

    @wraps(function)
    def call_with_lock(*args: P.args, **kwargs: P.kwargs) -> T:
        with acquire():
            return function(*args, **kwargs)

    return call_with_lock


class _Resource(proxies.Resource[T]):
    # Acquires the same lock again. None if the resource is not a lock.
    _again: Callable[[], Any] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if (call := self._prepare_release_on_exit(kind)) is not None:
            _run_in_reactor_thread(call)

    # Hide these methods from type checkers, so that they still flag ``async with`` on
    # the blocking client's objects.
    if not TYPE_CHECKING:

        async def __aenter__(self) -> None:
            # Release the already acquired lock, lease or watch before raising, or it
            # would be kept alive forever.
            self._dispose_in_background()
            raise TypeError("'async with' needs the Client from kvd.client.aio")

        async def __aexit__(self, *_: object) -> None: ...


@checked
class Stream(proxies.BaseStream[T], _Resource[Any]):
    """
    An iterator over changes, for one consumer. It ends when it or its client is closed.

    Leaving a ``with`` block closes it, and so does dropping the last reference.
    """

    def next(self, timeout: float | None = None) -> T:
        """
        Wait for the next item. No item is lost if the wait is interrupted or times out.

        :raises kvd.client.Closed: the stream or its client was closed.
        """
        return _run_in_reactor_thread(self._prepare_next_item(timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except Closed:
            raise StopIteration from None


@checked
class Lease(proxies.BaseLease, _Resource[v3.Lease]):
    """A lease that is renewed in the background. A ``with`` block releases it."""

    wait_lost = _wrap_call(methods.wait_lost)
    release = _wrap_call(methods.revoke)


@checked
class Held(proxies.BaseHeldLock[Any], _Resource[Any]):
    """
    A lock or leadership that is renewed in the background until it is released.

    A ``with`` block releases it. If it was lost in the meantime, the end of the block
    raises :class:`~kvd.client.LockLost`. Nothing interrupts the block itself, so long
    work should check :attr:`is_held`.
    """

    wait_lost = _wrap_call(methods.wait_lost)
    release = _wrap_call(methods.release)

    def acquire(self, *args: Never, **kwargs: Never) -> bool:
        """
        Return True, because the lock is already held. Call :meth:`release` later.

        :raises TypeError: arguments were given. The lock is released.
        :raises RuntimeError: this acquisition has already been used.
        """
        return self._confirm_acquired(*args, *kwargs)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """
        Release the lock, and decorate a function so that each call acquires it again.

        :meth:`Client.locked` does the same without first acquiring the lock.

        :raises TypeError: the function is a generator or is async, or this is not a
            lock.

        .. versionadded:: 2.1
        """
        self.release()
        if self._again is None:
            raise TypeError("only client.lock(path) can decorate a function")
        return _with_lock(self._again, function)

    def __enter__(self) -> Self:
        self._begin_with_block()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        lost = self._error_if_lock_lost()
        super().__exit__(kind)
        if lost is not None and kind is None:
            raise lost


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

    def lead(self, name: str, work: Callable[[Held], T]) -> T:
        """
        Call ``work(held)`` when this candidate is the leader, and return its result.

        Nothing can interrupt a blocking function, so it may overlap with the next
        leader's. It should check ``held.is_held`` between steps, and return once that
        is false. Its result is then discarded, and it is called again when the
        candidate is elected again. An exception ends the candidacy.

        :param name: the candidate's name, which observers see.
        :raises TypeError: the function is async or a generator.
        """
        check_decorated(work)
        while True:
            held = self.campaign(name)
            with proxies.suppress_loss(held), held:
                return work(held)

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
    """Keeps a service instance registered. Leaving a ``with`` block unregisters it."""

    wait_registered = _wrap_call(methods.wait_registered)
    stop = _wrap_call(methods.stop)
    wait_lost = _wrap_call(methods.wait_lost)


class Instances(proxies.BaseInstances, _Resource[Any]):
    """A live list of a service's instances. A ``with`` block closes it."""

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
    """A live, read-only mapping of settings. A ``with`` block closes it."""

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
    A blocking client, with the arguments and errors of :class:`kvd.client.v3.Client`.

    Any number of threads may share it. In a forked process, it opens new connections.
    A ``with`` block closes it.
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
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """
        Return a decorator that makes each call of a function hold a :meth:`lock`.

        This sends no request, so it is safe to use while a module is being imported.

        .. versionadded:: 2.1
        """
        # Create the Twisted recipe now, so that invalid arguments raise here.
        recipes.Lock(self._twisted_object, path, ttl=ttl, margin_seconds=margin_seconds)
        acquire = partial(
            self.lock, path, timeout=timeout, ttl=ttl, margin_seconds=margin_seconds
        )
        return lambda function: _with_lock(acquire, function)

    def scan(
        self, keys: Keys, *, page: int = 1000, timeout: float | None = None
    ) -> Iterator[v3.KeyValue]:
        """Iterate over a range of keys; see :meth:`kvd.client.v3.Client.scan`."""
        for call in self._prepare_page_reads(keys, page, timeout):
            if (listing := _run_in_reactor_thread(call)) is None:
                return
            yield from listing.kvs

    def watch(
        self,
        keys: Keys,
        *,
        timeout: float | None = None,
        **options: Unpack[WatchOptions],
    ) -> Stream[v3.Change]:
        """
        Start a watch, with the options of :meth:`kvd.client.v3.Client.watch`.

        :param timeout: limits only the start, not the wait for changes.
        """
        watch = self._twisted_object.watch(keys, **options)
        _run_in_reactor_thread(
            self._prepare_wait(lambda _: watch.start_receiving(), timeout)
        )
        return Stream(self._client_session, watch)

    def config(
        self,
        path: str,
        decode: Callable[[str], T],
        *,
        defaults: Mapping[str, T] | None = None,
        validate: Callable[[str, T], object] | None = None,
        timeout: float | None = None,
    ) -> Config[T]:
        """
        Load settings and track them; see :class:`~kvd.client.recipes.ConfigWatcher`.

        :param decode: converts a value, as ``str`` or ``json.loads`` does. This and
            ``validate`` run in the client's thread, and must not block.
        """
        options = {"decode": decode, "defaults": defaults, "validate": validate}
        return _run_in_reactor_thread(
            self._prepare_config_watch(Config, path, timeout, **options)
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
