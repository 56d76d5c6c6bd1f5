"""
A blocking client for the v3 API of kvd and etcd, for scripts and threaded programs.

Conditions, operations and results are in :mod:`kvd.client.v3`, and the general errors
are in :mod:`kvd.client`. A method with a ``timeout`` waits for at most that many
seconds, and then raises :exc:`TimeoutError`. With None, it waits indefinitely, even
while the cluster is unreachable.

.. versionadded:: 1.1
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    ParamSpec,
    Self,
    TypeVar,
    Unpack,
    cast,
)

from twisted.internet.defer import Deferred

from kvd.client import proxies, recipes, v3
from kvd.client.background import Call
from kvd.client.errors import Closed
from kvd.client.proxies import MethodWithTimeout, WatchOptions
from kvd.client.v3.messages import Keys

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
]

P = ParamSpec("P")
T = TypeVar("T")


def _run_in_reactor_thread(call: Call[T]) -> T:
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


def _wrap_with_timeout(method: Callable[[Any], Deferred[T]]) -> MethodWithTimeout[T]:
    """Wrap an argumentless Twisted client method as a blocking one with a timeout."""

    def call_with_timeout(self: proxies.Proxy[Any], timeout: float | None = None) -> T:
        return _run_in_reactor_thread(self._prepare_wait(method, timeout))

    return cast(MethodWithTimeout[T], proxies.copy_signature(call_with_timeout, method))


class _Resource(proxies.Resource[T]):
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


class Lease(proxies.BaseLease, _Resource[v3.Lease]):
    """A lease that is renewed in the background. A ``with`` block releases it."""

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lease is lost or released, and return the reason."""
        return _run_in_reactor_thread(self._prepare_wait(v3.Lease.when_lost, timeout))

    def release(self) -> None:
        """Revoke the lease, which deletes its keys."""
        _run_in_reactor_thread(self._prepare_request(v3.Lease.release))


class Held(proxies.BaseHeldLock[Any], _Resource[Any]):
    """
    A lock or leadership that is renewed in the background until it is released.

    A ``with`` block releases it. If it was lost in the meantime, the end of the block
    raises :class:`~kvd.client.LockLost`. Nothing interrupts the block itself, so long
    work should check :attr:`is_held`.
    """

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lock or leadership is lost or released, and return why."""
        return _run_in_reactor_thread(
            self._prepare_wait(recipes.Held.when_lost, timeout)
        )

    def release(self) -> None:
        """
        Release the lock or leadership, waiting at most ``Limits.release_seconds``.
        """
        _run_in_reactor_thread(
            self._prepare_request(self._mark_released_on_purpose(recipes.Held.release))
        )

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
                self._mark_released_on_purpose(recipes.Entered.leave), timeout
            )
        )


class Election(proxies.Recipe[recipes.Election]):
    """A leader election. Create one with :meth:`Client.election`."""

    leader = _wrap_with_timeout(recipes.Election.leader)

    def campaign(self, name: str, timeout: float | None = None) -> Held:
        """Wait to become the leader under a name. To resign, release the result."""
        return _run_in_reactor_thread(
            self._prepare_acquisition(
                Held, lambda target: target.campaign(name), timeout
            )
        )

    def observe(self) -> Stream[recipes.Leader | None]:
        """Return a stream of leaders, starting with the current one."""
        return Stream(self._session, self._twisted_object.observe())


class Queue(proxies.Recipe[recipes.Queue]):
    """An at-least-once work queue. Create one with :meth:`Client.queue`."""

    put = _wrap_request(recipes.Queue.put)
    items = _wrap_with_timeout(recipes.Queue.items)
    failed = _wrap_with_timeout(recipes.Queue.failed)
    discard = _wrap_request(recipes.Queue.discard)

    def take(self, timeout: float | None = None) -> Claim:
        """Wait for an item in the queue, and claim it."""
        return _run_in_reactor_thread(
            self._prepare_acquisition(Claim, recipes.Queue.take, timeout)
        )


class Counter(proxies.Recipe[recipes.Counter]):
    """An atomic counter. Create one with :meth:`Client.counter`."""

    value = _wrap_request(recipes.Counter.value)
    add = _wrap_request(recipes.Counter.add)


class Barrier(proxies.Recipe[recipes.Barrier]):
    """A barrier that processes wait at. Create one with :meth:`Client.barrier`."""

    block = _wrap_with_timeout(recipes.Barrier.block)
    release = _wrap_with_timeout(recipes.Barrier.release)
    is_blocked = _wrap_with_timeout(recipes.Barrier.is_blocked)
    wait = _wrap_with_timeout(recipes.Barrier.wait)


class DoubleBarrier(proxies.Recipe[recipes.DoubleBarrier]):
    """A reusable double barrier. Create one with :meth:`Client.double_barrier`."""

    def enter(self, timeout: float | None = None) -> Entered:
        """Enter the barrier, and wait for the other participants."""
        return _run_in_reactor_thread(
            self._prepare_acquisition(Entered, recipes.DoubleBarrier.enter, timeout)
        )


class Registration(proxies.BaseRegistration, _Resource[recipes.Registration]):
    """Keeps a service instance registered. Leaving a ``with`` block unregisters it."""

    wait_lost = _wrap_with_timeout(recipes.Registration.when_lost)
    wait_registered = _wrap_with_timeout(recipes.Registration.when_registered)
    stop = _wrap_request(recipes.Registration.stop)


class Instances(proxies.BaseInstances, _Resource[Any]):
    """A live list of a service's instances. A ``with`` block closes it."""

    def changes(self) -> Stream[tuple[recipes.Instance, ...]]:
        """
        Return a stream that yields the list of instances now and after each change.
        """
        return self._open_snapshot_stream(Stream, lambda instances: instances.now)


class ServiceRegistry(proxies.Recipe[recipes.ServiceRegistry]):
    """A service registry. Create one with :meth:`Client.registry`."""

    def register(
        self,
        service: str,
        instance_id: str,
        address: str,
        metadata: Mapping[str, str] | None = None,
        *,
        timeout: float | None = None,
    ) -> Registration:
        """
        Register an instance of a service.

        See :meth:`kvd.client.recipes.ServiceRegistry.register`.
        """
        start = partial(
            self._twisted_object.register, service, instance_id, address, metadata
        )
        return _run_in_reactor_thread(
            self._prepare_acquisition(Registration, lambda _: start(), timeout)
        )

    def instances(self, service: str, *, timeout: float | None = None) -> Instances:
        """Load the instances of a service, and keep the list up to date."""
        make = partial(self._twisted_object.instances, service)
        return _run_in_reactor_thread(
            self._prepare_acquisition(
                Instances, lambda _: proxies.start_watching_directory(make), timeout
            )
        )


class Config(proxies.BaseConfig[T], _Resource[Any]):
    """A live, read-only mapping of settings. A ``with`` block closes it."""

    def changes(self) -> Stream[recipes.Settings[T]]:
        """Return a stream that yields all settings now and after each change."""
        return self._open_snapshot_stream(Stream, lambda config: config.settings)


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

    election = proxies.recipe_factory(Election, recipes.Election)
    queue = proxies.recipe_factory(Queue, recipes.Queue)
    counter = proxies.recipe_factory(Counter, recipes.Counter)
    barrier = proxies.recipe_factory(Barrier, recipes.Barrier)
    double_barrier = proxies.recipe_factory(DoubleBarrier, recipes.DoubleBarrier)
    registry = proxies.recipe_factory(ServiceRegistry, recipes.ServiceRegistry)

    def scan(self, keys: Keys, *, page: int = 1000) -> Iterator[v3.KeyValue]:
        """Iterate over a range of keys; see :meth:`kvd.client.v3.Client.scan`."""
        for call in self._prepare_page_reads(keys, page):
            if (listing := _run_in_reactor_thread(call)) is None:
                return
            yield from listing.kvs

    def lease(self, ttl: int) -> Lease:
        """Create a lease of ``ttl`` seconds, and renew it in the background."""
        return _run_in_reactor_thread(
            self._prepare_acquisition(Lease, lambda client: client.lease(ttl), None)
        )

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
        _run_in_reactor_thread(self._prepare_wait(lambda _: watch.start(), timeout))
        return Stream(self._session, watch)

    def lock(
        self,
        path: str,
        *,
        timeout: float | None = None,
        ttl: int = 30,
        margin_seconds: float | None = None,
    ) -> Held:
        """
        Acquire a :class:`~kvd.client.recipes.Lock`, which is not reentrant.

        :param timeout: with 0, do not wait for another holder, but allow the cluster
            ``Limits.request_seconds`` to respond.
        :raises TimeoutError: the lock was not acquired.
        """
        return _run_in_reactor_thread(
            self._prepare_lock_acquisition(Held, path, timeout, ttl, margin_seconds)
        )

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
