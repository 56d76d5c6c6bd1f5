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
    cast,
)

from twisted.internet.defer import Deferred

from kvd.client import acquisitions, proxies, recipes, v3
from kvd.client.background import BackgroundCall
from kvd.client.errors import Closed
from kvd.client.proxies import MethodWithTimeout, WatchOptions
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


def _wrap_request(
    method: Callable[Concatenate[Any, P], Deferred[T]],
) -> Callable[Concatenate[Any, P], T]:
    """Wrap a Twisted client method as a blocking method with the same arguments."""

    def send_request(
        self: proxies.Proxy[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return _run_in_reactor_thread(self._prepare_request(method, *args, **kwargs))

    return proxies.copy_signature(send_request, method)


def _wrap_with_timeout(
    method: Callable[[Any], Deferred[T]], *, writes: bool = False
) -> MethodWithTimeout[T]:
    """Wrap an argumentless Twisted client method as a blocking one with a timeout."""

    def call_with_timeout(self: proxies.Proxy[Any], timeout: float | None = None) -> T:
        return _run_in_reactor_thread(
            self._prepare_wait(method, timeout, writes=writes)
        )

    return cast(MethodWithTimeout[T], proxies.copy_signature(call_with_timeout, method))


def _wrap_acquisition(
    kind: type[R], function: Callable[Concatenate[Any, P], proxies.Acquisition]
) -> Callable[Concatenate[Any, P], R]:
    """Make a method that acquires a resource, and wraps it in the class ``kind``."""

    def acquire(self: proxies.Proxy[Any], /, *args: P.args, **kwargs: P.kwargs) -> R:
        acquisition = function(self._twisted_object, *args, **kwargs)
        resource = _run_in_reactor_thread(self._prepare_acquisition(kind, acquisition))
        if function is acquisitions.lock:
            resource._again = partial(acquire, self, *args, **kwargs)  # noqa: SLF001
        return resource

    return acquisitions.as_method(acquire, function, kind.__name__)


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

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lease is lost or released, and return the reason."""
        return _run_in_reactor_thread(
            self._prepare_notification(v3.Lease.when_lost, timeout)
        )

    def release(self) -> None:
        """Revoke the lease, which deletes its keys."""
        _run_in_reactor_thread(self._prepare_request(v3.Lease.release))


@checked
class Held(proxies.BaseHeldLock[Any], _Resource[Any]):
    """
    A lock or leadership that is renewed in the background until it is released.

    A ``with`` block releases it. If it was lost in the meantime, the end of the block
    raises :class:`~kvd.client.LockLost`. Nothing interrupts the block itself, so long
    work should check :attr:`is_held`.
    """

    def acquire(self, *args: Never, **kwargs: Never) -> bool:
        """
        Return True, because the lock is already held. Call :meth:`release` later.

        :raises TypeError: arguments were given. The lock is released.
        :raises RuntimeError: this acquisition has already been used.
        """
        return self._confirm_acquired(*args, *kwargs)

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lock or leadership is lost or released, and return why."""
        return _run_in_reactor_thread(
            self._prepare_notification(recipes.Held.when_lost, timeout)
        )

    def release(self) -> None:
        """
        Release the lock or leadership, waiting at most ``Limits.release_seconds``.
        """
        _run_in_reactor_thread(
            self._prepare_request(self._mark_released_on_purpose(recipes.Held.release))
        )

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


class Claim(Held):
    """
    A worker's claim on a queue item.

    Releasing the claim before :meth:`done` puts the item back in the queue.
    """

    @property
    def item(self) -> recipes.Item:
        """The queue item that was claimed."""
        return cast(recipes.Claim, self._object).item

    def done(self) -> None:
        """
        Remove the finished item from the queue.

        See :meth:`kvd.client.recipes.Claim.done`.
        """
        _run_in_reactor_thread(
            self._prepare_request(self._mark_released_on_purpose(recipes.Claim.done))
        )


@checked
class Entered(Held):
    """A client's participation in one round of a double barrier."""

    @property
    def round(self) -> int:
        """The number of this barrier round, which is the same for all participants."""
        return cast(recipes.Entered, self._object).round

    def leave(self, timeout: float | None = None) -> None:
        """Leave the barrier, and wait until all participants have left or crashed."""
        _run_in_reactor_thread(
            self._prepare_wait(
                self._mark_released_on_purpose(recipes.Entered.leave),
                timeout,
                writes=True,
            )
        )


@checked
class Election(proxies.Recipe[recipes.Election]):
    """A leader election. Create one with :meth:`Client.election`."""

    leader = _wrap_with_timeout(recipes.Election.leader)
    campaign = _wrap_acquisition(Held, acquisitions.campaign)

    def observe(self) -> Stream[recipes.Leader | None]:
        """Return a stream of leaders, starting with the current one."""
        return Stream(self._session, self._twisted_object.observe())


@checked
class Queue(proxies.Recipe[recipes.Queue]):
    """An at-least-once work queue. Create one with :meth:`Client.queue`."""

    put = _wrap_request(recipes.Queue.put)
    items = _wrap_with_timeout(recipes.Queue.items)
    failed = _wrap_with_timeout(recipes.Queue.failed)
    discard = _wrap_request(recipes.Queue.discard)
    take = _wrap_acquisition(Claim, acquisitions.take)


class Counter(proxies.Recipe[recipes.Counter]):
    """An atomic counter. Create one with :meth:`Client.counter`."""

    value = _wrap_request(recipes.Counter.value)
    add = _wrap_request(recipes.Counter.add)


class Barrier(proxies.Recipe[recipes.Barrier]):
    """A barrier that processes wait at. Create one with :meth:`Client.barrier`."""

    block = _wrap_with_timeout(recipes.Barrier.block, writes=True)
    release = _wrap_with_timeout(recipes.Barrier.release, writes=True)
    is_blocked = _wrap_with_timeout(recipes.Barrier.is_blocked)
    wait = _wrap_with_timeout(recipes.Barrier.wait)


@checked
class DoubleBarrier(proxies.Recipe[recipes.DoubleBarrier]):
    """A reusable double barrier. Create one with :meth:`Client.double_barrier`."""

    enter = _wrap_acquisition(Entered, acquisitions.enter)


@checked
class Registration(proxies.BaseRegistration, _Resource[recipes.Registration]):
    """Keeps a service instance registered. Leaving a ``with`` block unregisters it."""

    wait_registered = _wrap_with_timeout(recipes.Registration.when_registered)
    stop = _wrap_request(recipes.Registration.stop)

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the registration is lost or stopped, and return the reason."""
        return _run_in_reactor_thread(
            self._prepare_notification(recipes.Registration.when_lost, timeout)
        )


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

    register = _wrap_acquisition(Registration, acquisitions.register)
    instances = _wrap_acquisition(Instances, acquisitions.instances)


class Config(proxies.BaseConfig[T], _Resource[Any]):
    """A live, read-only mapping of settings. A ``with`` block closes it."""

    def changes(self) -> Stream[recipes.Settings[T]]:
        """Return a stream that yields all settings now and after each change."""
        return self._open_snapshot_stream(Stream, lambda config: config.settings)


class Subscription(Stream[recipes.Delivery]):
    """A stream of a topic's messages. Create one with :meth:`Topic.subscribe`."""


class DurableSubscription(Subscription):
    """A subscription with a saved position. Create one with :meth:`Topic.durable`."""

    done = _wrap_request(recipes.DurableSubscription.done)


@checked
class Topic(proxies.Recipe[recipes.Topic]):
    """A publish/subscribe topic. Create one with :meth:`Client.topic`."""

    publish = _wrap_request(recipes.Topic.publish)
    forget = _wrap_request(recipes.Topic.forget)
    subscribe = _wrap_acquisition(Subscription, acquisitions.subscribe)
    durable = _wrap_acquisition(DurableSubscription, acquisitions.durable)


@checked
class Client(proxies.BaseClient):
    """
    A blocking client, with the arguments and errors of :class:`kvd.client.v3.Client`.

    Any number of threads may share it. In a forked process, it opens new connections.
    A ``with`` block closes it.
    """

    get = _wrap_request(v3.Client.get)
    range = _wrap_request(v3.Client.range)
    put = _wrap_request(v3.Client.put)
    delete = _wrap_request(v3.Client.delete)
    txn = _wrap_request(v3.Client.txn)
    compact = _wrap_request(v3.Client.compact)
    members = _wrap_request(v3.Client.members)
    call = _wrap_request(v3.Client.call)
    lease = _wrap_acquisition(Lease, acquisitions.lease)
    lock = _wrap_acquisition(Held, acquisitions.lock)

    election = proxies.recipe_factory(Election, recipes.Election)
    queue = proxies.recipe_factory(Queue, recipes.Queue)
    counter = proxies.recipe_factory(Counter, recipes.Counter)
    barrier = proxies.recipe_factory(Barrier, recipes.Barrier)
    double_barrier = proxies.recipe_factory(DoubleBarrier, recipes.DoubleBarrier)
    topic = proxies.recipe_factory(Topic, recipes.Topic)
    registry = proxies.recipe_factory(ServiceRegistry, recipes.ServiceRegistry)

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
        return Stream(self._session, watch)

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

    def sync(self) -> tuple[str, ...]:
        """Discover the endpoints of all members, and return the updated list."""
        return _run_in_reactor_thread(self._prepare_request(v3.Client.sync))

    def close(self) -> None:
        """
        Close the client. Calls that are waiting raise :class:`~kvd.client.Closed`.

        Locks and leases that are still held expire after their TTL.
        """
        _run_in_reactor_thread(self._prepare_close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
