"""
The classes of the blocking and asyncio clients, apart from how their callers wait.

A method that returns a ``BackgroundCall`` or an ``Acquisition`` only prepares that
call, in the caller's thread. See :class:`kvd.client.proxies.Flavor`. After changing a
signature or a docstring, run ``make stubs``.
"""

# ruff: noqa: SLF001 -- the proxies of one client work together
# ruff: noqa: ANN401 -- arguments that are only passed through

from __future__ import annotations

import inspect
import os
import types
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any, Generic, Never, Self, TypeAlias, TypedDict, TypeVar

from twisted.internet.defer import Deferred, succeed

import kvd.client
from kvd.client import proxies, recipes, v3
from kvd.client.background import (
    Acquisition,
    BackgroundCall,
    ClientSession,
    reactor_thread,
)
from kvd.client.endpoints import LOCAL_ENDPOINT
from kvd.client.errors import ClientError, LockLost
from kvd.client.limits import Limits
from kvd.client.ownership import Ownership
from kvd.client.proxies import Live, Proxy, Recipe, Resource
from kvd.client.recipes.election import Deposed, lead_until_done
from kvd.client.tls import TLS
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])
Owned = TypeVar("Owned", bound=Ownership)
Again: TypeAlias = Callable[[], Acquisition[Any]] | None


class WatchOptions(TypedDict, total=False):
    """The keyword arguments of :meth:`kvd.client.v3.Client.watch`."""

    after: int | None
    previous: bool
    puts: bool
    deletes: bool
    relist: bool


def _describe(prepare: F, method: Callable[..., object], *more: inspect.Parameter) -> F:
    """Give a method the signature and the summary of the Twisted one."""
    result = method.__annotations__["return"].removeprefix("Deferred")
    proxies.copy_signature(prepare, method, f"BackgroundCall{result}", *more)
    summary = (inspect.getdoc(method) or "").partition("\n")[0].partition(" See ")[0]
    package = ".".join(method.__module__.split(".")[:3])
    prepare.__doc__ = (
        f"{summary.replace('fire with', 'return').replace('fire when', 'wait until')} "
        f"See :meth:`{package}.{method.__qualname__}`."
    )
    return prepare


def _request(method: Callable[..., Deferred[T]]) -> Callable[..., BackgroundCall[T]]:
    """Make a method with the parameters of a Twisted one."""

    def forward(
        self: Proxy[Any], /, *args: object, **kwargs: object
    ) -> BackgroundCall[T]:
        return self._prepare_request(method, *args, **kwargs)

    return _describe(forward, method)


def _wait(
    method: Callable[[Any], Deferred[T]], *, writes: bool = False
) -> Callable[..., BackgroundCall[T]]:
    """Make a method that adds a timeout to a Twisted one without parameters."""

    def prepare(self: Proxy[Any], timeout: float | None = None) -> BackgroundCall[T]:
        return self._prepare_wait(method, timeout, writes=writes)

    timeout = inspect.signature(prepare).parameters["timeout"]
    return _describe(prepare, method, timeout)


def _lock(kind: type[recipes.Lock], doc: str = "") -> Callable[..., Acquisition[Held]]:
    """Make a method that acquires a lock, with its arguments and a timeout."""

    def prepare(
        self: Client, /, *args: Any, timeout: float | None = None, **kwargs: Any
    ) -> Acquisition[Held]:
        lock = kind(self._twisted_object, *args, **kwargs)
        call = self._prepare_acquisition(Held, lock.acquire, timeout)
        call.again = partial(prepare, self, *args, timeout=timeout, **kwargs)
        return call

    timeout = inspect.signature(prepare).parameters["timeout"]
    proxies.copy_signature(prepare, kind, "Acquisition[Held]", timeout)
    prepare.__doc__ = doc or (
        f"Acquire a :class:`~kvd.client.recipes.{kind.__name__}`, like :meth:`lock`."
    )
    return prepare


def _factory(kind: type[Recipe[Any]]) -> Callable[..., Recipe[Any]]:
    """Make a method that creates a recipe's proxy from the recipe's arguments."""
    recipe = getattr(recipes, kind.__name__)

    def forward(self: Client, /, *args: object, **kwargs: object) -> Recipe[Any]:
        return self._flavored(kind)(self, lambda it: recipe(it, *args, **kwargs))

    proxies.copy_signature(forward, recipe, kind.__name__)
    forward.__doc__ = (
        f"Create a :class:`kvd.client.recipes.{kind.__name__}` for this client."
    )
    return forward


@checked
class Stream(proxies.AutoClosingResource[Any], Generic[T]):
    """
    An iterator over changes, for one consumer. It ends when it or its client is closed.

    Leaving its block closes it, and so does dropping the last reference.
    """

    @cached_property
    def _reader(self) -> proxies.StreamReader[T]:
        return proxies.StreamReader(self._object)

    @property
    def is_stale(self) -> bool:
        """True if items may be overdue; see :attr:`kvd.client.v3.Watch.is_stale`."""
        return bool(self._twisted_object.is_stale)

    def next(self, timeout: float | None = None) -> BackgroundCall[T]:
        """
        Wait for the next item. No item is lost if the wait is interrupted or times out.

        :raises kvd.client.Closed: the stream or its client was closed.
        """
        self._require_same_process()
        reader = self._reader

        def start() -> Deferred[T]:
            return Deferred.fromCoroutine(reader.next())

        return BackgroundCall(
            self._client_session, start, True, timeout, reader.unread.appendleft
        )


@checked
class Watch(Stream[v3.Change]):
    """A stream of changes to keys. Create one with :meth:`Client.watch`."""

    def start(self, timeout: float | None = None) -> BackgroundCall[int]:
        """Start receiving changes, and return the revision after which they begin."""
        return self._prepare_wait(v3.Watch.start_receiving, timeout)


@checked
class _Losable(Resource[T]):
    _has_lease = True

    def wait_lost(self, timeout: float | None = None) -> BackgroundCall[str]:
        """Wait until this is lost or released, and return the reason."""
        owned: Any = self._twisted_object
        return BackgroundCall(self._client_session, owned.when_lost, True, timeout)


class _Owned(_Losable[Owned]):
    """A proxy for a lease, lock, leadership or queue claim that this process holds."""

    _loss = ""

    @property
    def is_held(self) -> bool:
        """
        True if the lease, lock or claim is still held. Once false, this stays false.

        This checks the clock, so it is correct even right after a process pause.
        """
        is_inherited = self._owner.thread.is_inherited
        loss = proxies.INHERITED if is_inherited else self._object.peek_loss()
        self._loss = self._loss or loss
        return not self._loss

    @staticmethod
    def _dispose(target: Owned) -> Deferred[None]:
        return target.release()

    def _discard(self) -> object:
        return self._object.withdraw()


class Lease(_Owned[v3.Lease]):
    """A lease that is renewed in the background. Leaving its block revokes it."""

    @property
    def id(self) -> int:
        """The lease ID."""
        return self._object.id

    @property
    def ttl(self) -> int:
        """The granted TTL in seconds, which can be longer than the requested one."""
        return self._object.ttl

    def release(self) -> BackgroundCall[None]:
        """Revoke the lease and its keys; see :meth:`kvd.client.v3.Lease.release`."""
        return self._prepare_request(v3.Lease.release)


class Held(_Owned[Any]):
    """A lock or leadership that is renewed in the background until it is released."""

    _object: recipes.Held
    _is_entered = False
    _is_released_on_purpose = False
    _lost_error: LockLost | None = None

    @property
    def token(self) -> int:
        """The fencing token; see :class:`kvd.client.recipes.Held`."""
        return self._object.token

    @property
    def key(self) -> str:
        """The holder's key. See also :func:`kvd.client.v3.owned`."""
        return self._object.key

    def release(self) -> BackgroundCall[None]:
        """
        Release the lock or leadership, waiting at most ``Limits.release_seconds``.

        A failure is logged as a warning, and the lock then expires after its TTL.
        """
        self._is_released_on_purpose = True
        return self._prepare_request(recipes.Held.release)

    def acquire(self, *args: Never, **kwargs: Never) -> BackgroundCall[bool]:
        """
        Return True, because the lock is already held. Call :meth:`release` later.

        :raises TypeError: arguments were given. The lock is released.
        :raises RuntimeError: this acquisition has already been used.
        """
        self._begin_with_block()
        if args or kwargs:
            self._dispose_in_background()
            raise TypeError(
                "acquire() takes no arguments, because lock() does the waiting; "
                "use client.lock(path, timeout=...)"
            )
        return self._prepare_request(lambda _: succeed(True))

    def _begin_with_block(self) -> None:
        # Allow only one ``with`` block per acquisition, because two blocks that shared
        # one would not exclude each other.
        if self._is_entered or self._is_released_on_purpose:
            raise RuntimeError("call lock() again for each 'with' block or acquire()")
        self._is_entered = True
        if (lost := self._error_if_lock_lost()) is not None:
            self._dispose_in_background()
            raise lost

    def _error_if_lock_lost(self) -> LockLost | None:
        if not (self._lost_error or self._is_released_on_purpose or self.is_held):
            self._lost_error = LockLost(f"{self.key} was lost: {self._loss}")
        return self._lost_error

    @contextmanager
    def _deposed_if_lost(self) -> Iterator[None]:
        """Replace the :class:`LockLost` of this lock, but not that of any other."""
        try:
            yield
        except LockLost as error:
            if error is self._lost_error:
                raise Deposed from None
            raise


class Claim(Held):
    """
    A worker's claim on a queue item.

    Releasing the claim before :meth:`done` puts the item back in the queue.
    """

    _object: recipes.Claim

    @property
    def item(self) -> recipes.Item:
        """The queue item that was claimed."""
        return self._object.item

    def done(self) -> BackgroundCall[None]:
        """Remove the finished item; see :meth:`kvd.client.recipes.Claim.done`."""
        self._is_released_on_purpose = True
        return self._prepare_request(recipes.Claim.done)


@checked
class Entered(Held):
    """A client's participation in one round of a double barrier."""

    _object: recipes.Entered

    @property
    def round(self) -> int:
        """The number of this barrier round, which is the same for all participants."""
        return self._object.round

    def leave(self, timeout: float | None = None) -> BackgroundCall[None]:
        """Leave the barrier, and wait until all participants have left or crashed."""
        self._is_released_on_purpose = True
        return self._prepare_wait(recipes.Entered.leave, timeout, writes=True)


@checked
class Election(Recipe[recipes.Election]):
    """A leader election. Create one with :meth:`Client.election`."""

    leader = _wait(recipes.Election.leader)

    def campaign(self, name: str, timeout: float | None = None) -> Acquisition[Held]:
        """Wait to become the leader under a name. To resign, release the result."""
        campaign = partial(self._twisted_object.campaign, name)
        return self._prepare_acquisition(Held, campaign, timeout)

    def observe(self) -> Stream[recipes.Leader | None]:
        """Return a stream of leaders, starting with the current one."""
        observer = self._twisted_object.observe()
        return self._flavored(Stream)(self._client_session, observer)

    async def _lead(
        self,
        name: str,
        wait: Callable[[Acquisition[Any]], Awaitable[Held]],
        run: Callable[[Any], Awaitable[T]],
    ) -> T:
        """Call ``run``, which holds the leadership in a block, until it is not lost."""

        def campaign() -> Awaitable[Held]:
            start = partial(self._twisted_object.campaign_to_lead, name)
            return wait(self._prepare_acquisition(Held, start, None))

        async def run_as_leader(held: Held) -> T:
            with held._deposed_if_lost():
                return await run(held)

        return await lead_until_done(
            campaign, run_as_leader, lambda held: held._object.is_lost
        )


@checked
class Queue(Recipe[recipes.Queue]):
    """An at-least-once work queue. Create one with :meth:`Client.queue`."""

    put = _request(recipes.Queue.put)
    size = _wait(recipes.Queue.size)
    items = _wait(recipes.Queue.items)
    failed = _wait(recipes.Queue.failed)
    discard = _request(recipes.Queue.discard)

    def take(self, timeout: float | None = None) -> Acquisition[Claim]:
        """Wait for an item in the queue, and claim it."""
        return self._prepare_acquisition(Claim, self._twisted_object.take, timeout)


class Counter(Recipe[recipes.Counter]):
    """An atomic counter. Create one with :meth:`Client.counter`."""

    value = _request(recipes.Counter.value)
    add = _request(recipes.Counter.add)


@checked
class Barrier(Recipe[recipes.Barrier]):
    """A barrier that processes wait at. Create one with :meth:`Client.barrier`."""

    block = _wait(recipes.Barrier.block, writes=True)
    release = _wait(recipes.Barrier.release, writes=True)
    is_blocked = _wait(recipes.Barrier.is_blocked)
    wait = _wait(recipes.Barrier.wait)


@checked
class DoubleBarrier(Recipe[recipes.DoubleBarrier]):
    """A reusable double barrier. Create one with :meth:`Client.double_barrier`."""

    def enter(self, timeout: float | None = None) -> Acquisition[Entered]:
        """Enter the barrier, and wait for the other participants."""
        return self._prepare_acquisition(Entered, self._twisted_object.enter, timeout)


@checked
class Registration(_Losable[recipes.Registration]):
    """Keeps a service instance registered. Leaving its block unregisters it."""

    wait_registered = _wait(recipes.Registration.when_registered)
    stop = _request(recipes.Registration.stop)

    @property
    def instance(self) -> recipes.Instance:
        """The service instance that was registered."""
        return self._object.instance

    @property
    def is_registered(self) -> bool:
        """True if the instance is registered, as far as this process knows."""
        return self._twisted_object.is_registered

    @staticmethod
    def _dispose(target: recipes.Registration) -> Deferred[None]:
        return target.stop()


class _Directory(proxies.AutoClosingResource[proxies.WatchedDirectory[Live]]):
    @property
    def age_seconds(self) -> float:
        """The seconds since the local copy of the data was last known to be current."""
        return self._twisted_object.directory.age_seconds

    @property
    def is_stale(self) -> bool:
        """True if the data may be old; see :attr:`kvd.client.v3.Watch.is_stale`."""
        return self._twisted_object.directory.is_stale

    @property
    def problem(self) -> ClientError | None:
        """The error that currently prevents updates from the cluster, or None."""
        return self._twisted_object.directory.problem

    def _snapshots(self, read: Callable[[Self], T]) -> Stream[T]:
        # The stream keeps a reference to this proxy, so that the proxy is not
        # garbage-collected and closed while the stream is in use.
        snapshots = proxies.SnapshotStream(self._twisted_object, partial(read, self))
        return self._flavored(Stream)(self._client_session, snapshots)


class Instances(_Directory[recipes.Instances]):
    """A live list of a service's instances. Leaving its block closes it."""

    @property
    def now(self) -> tuple[recipes.Instance, ...]:
        """The service's current instances, sorted by ID."""
        return self._twisted_object.directory.now

    def __iter__(self) -> Iterator[recipes.Instance]:
        return iter(self.now)

    def pick(self) -> recipes.Instance:
        """
        Return the next instance in round-robin order, without sending a request.

        :raises kvd.client.recipes.NoInstance: no instance is registered.
        """
        return self._twisted_object.directory.pick()

    def changes(self) -> Stream[tuple[recipes.Instance, ...]]:
        """Return a stream that yields the instances now and after each change."""
        return self._snapshots(lambda instances: instances.now)


@checked
class ServiceRegistry(Recipe[recipes.ServiceRegistry]):
    """A service registry. Create one with :meth:`Client.registry`."""

    def register(
        self,
        service: str,
        instance_id: str,
        address: str,
        metadata: Mapping[str, str] | None = None,
        *,
        timeout: float | None = None,
    ) -> Acquisition[Registration]:
        """
        Register an instance. See :meth:`kvd.client.recipes.ServiceRegistry.register`.
        """
        registry = self._twisted_object
        start = partial(registry.register, service, instance_id, address, metadata)
        return self._prepare_acquisition(Registration, start, timeout)

    def instances(
        self, service: str, *, timeout: float | None = None
    ) -> Acquisition[Instances]:
        """Load the instances of a service, and keep the list up to date."""
        make = partial(self._twisted_object.instances, service)
        start = partial(proxies.start_watching_directory, make)
        return self._prepare_acquisition(Instances, start, timeout)


class Config(_Directory[recipes.ConfigWatcher[T]], Mapping[str, T]):
    """A live, read-only mapping of settings. Leaving its block closes it."""

    @property
    def settings(self) -> recipes.Settings[T]:
        """An immutable snapshot of all settings, for reading several consistently."""
        return self._twisted_object.directory.settings

    @property
    def rejected(self) -> Mapping[str, str]:
        """The settings whose stored value is invalid, with the reason for each."""
        return self._twisted_object.directory.rejected

    def __getitem__(self, name: str) -> T:
        return self.settings.values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.settings.values)

    def __len__(self) -> int:
        return len(self.settings.values)

    def changes(self) -> Stream[recipes.Settings[T]]:
        """Return a stream that yields all settings now and after each change."""
        return self._snapshots(lambda config: config.settings)


class Subscription(Stream[recipes.Delivery]):
    """A stream of a topic's messages. Create one with :meth:`Topic.subscribe`."""


class DurableSubscription(Subscription):
    """A subscription with a saved position. Create one with :meth:`Topic.durable`."""

    done = _request(recipes.DurableSubscription.done)


@checked
class Topic(Recipe[recipes.Topic]):
    """A publish/subscribe topic. Create one with :meth:`Client.topic`."""

    publish = _request(recipes.Topic.publish)
    forget = _request(recipes.Topic.forget)

    def subscribe(
        self, *, after: int | None = None, timeout: float | None = None
    ) -> Acquisition[Subscription]:
        """Start a subscription. See :meth:`kvd.client.recipes.Topic.subscribe`."""
        start = partial(_start, self._twisted_object.subscribe(after=after))
        return self._prepare_acquisition(Subscription, start, timeout)

    def durable(
        self, name: str, *, oldest: bool = False, timeout: float | None = None
    ) -> Acquisition[DurableSubscription]:
        """Resume a named subscription. See :meth:`kvd.client.recipes.Topic.durable`."""
        start = partial(_start, self._twisted_object.durable(name, oldest=oldest))
        return self._prepare_acquisition(DurableSubscription, start, timeout)


def _start(subscription: recipes.Subscription) -> Deferred[recipes.Subscription]:
    """Start a subscription, so that it receives every message from now on."""
    return subscription.start().addCallback(lambda _: subscription)


@checked
class Client(Proxy[v3.Client]):
    """A client that has one Twisted client for each process."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = LOCAL_ENDPOINT,
        *,
        tls: TLS | None = None,
        auth: tuple[str, str] | None = None,
        namespace: str | bytes = "",
        limits: Limits | None = None,
        sync_seconds: float | None = None,
    ) -> None:
        self._make_client = partial(
            v3.Client,
            endpoints=endpoints if isinstance(endpoints, str) else tuple(endpoints),
            tls=tls,
            auth=auth,
            namespace=namespace,
            limits=limits,
            sync_seconds=sync_seconds,
        )
        self._sessions: dict[int, ClientSession] = {}
        # Create the Twisted client now, so that invalid arguments raise here.
        self._create_session(os.getpid())

    get = _request(v3.Client.get)
    range = _request(v3.Client.range)
    put = _request(v3.Client.put)
    delete = _request(v3.Client.delete)
    txn = _request(v3.Client.txn)
    compact = _request(v3.Client.compact)
    call = _request(v3.Client.call)
    election = _factory(Election)
    queue = _factory(Queue)
    counter = _factory(Counter)
    barrier = _factory(Barrier)
    double_barrier = _factory(DoubleBarrier)
    topic = _factory(Topic)
    registry = _factory(ServiceRegistry)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints, in the order in which the next request will try them."""
        return self._twisted_object.endpoints

    def members(
        self, *, timeout: float | None = None
    ) -> BackgroundCall[tuple[kvd.client.Member, ...]]:
        """List the cluster's members."""
        return self._prepare_request(v3.Client.members, timeout=timeout)

    def sync(self) -> BackgroundCall[tuple[str, ...]]:
        """Discover the endpoints of all members, and return the updated list."""
        return self._prepare_request(v3.Client.sync)

    def close(self) -> BackgroundCall[None]:
        """
        Close the client. Calls that are waiting raise :class:`~kvd.client.Closed`.

        Locks and leases that are still held expire after their TTL.
        """
        start = self._twisted_object.close
        return BackgroundCall(self._client_session, start, may_release=True)

    def lease(self, ttl: int, *, timeout: float | None = None) -> Acquisition[Lease]:
        """Create a lease of ``ttl`` seconds, and renew it in the background."""
        grant = partial(self._twisted_object.lease, ttl, timeout=timeout)
        return self._prepare_acquisition(Lease, grant, None)

    lock = _lock(
        recipes.Lock,
        """
        Acquire a :class:`~kvd.client.recipes.Lock`, which is not reentrant.

        The result can also decorate a function, so that each call holds the lock.

        :param timeout: with 0, do not wait for another holder, but allow the cluster
            ``Limits.request_seconds`` to respond.
        :param ttl: the whole seconds after which a crashed holder's lock is released.
        :raises TimeoutError: the lock is busy.
        :raises kvd.client.NoResponse: the cluster was unreachable until the timeout.
        """,
    )
    read_lock = _lock(recipes.ReadLock)
    write_lock = _lock(recipes.WriteLock)
    semaphore = _lock(
        recipes.Semaphore,
        """
        Acquire a slot of a :class:`~kvd.client.recipes.Semaphore`, like :meth:`lock`.

        :param limit: the maximum number of holders, at least 1.
        :raises kvd.client.recipes.LimitMismatch: a holder or waiter uses another limit.
        """,
    )

    def locked(
        self,
        path: str,
        *,
        timeout: float | None = None,
        ttl: int = 30,
        margin_seconds: float | None = None,
    ) -> Callable[[F], F]:
        """
        Return a decorator that makes each call of a function hold a :meth:`lock`.

        This sends no request, so it is safe to use while a module is being imported.

        .. versionadded:: 2.1
        """
        options = {"timeout": timeout, "ttl": ttl, "margin_seconds": margin_seconds}
        call = Client.lock(self, path, **options)
        return partial(self._with_lock, call.again)

    def contenders(
        self, path: str, *, timeout: float | None = None
    ) -> BackgroundCall[tuple[recipes.Contender, ...]]:
        """List the holders and then the waiters of any lock, semaphore or election."""
        recipe = recipes.Lock(self._twisted_object, path)
        return self._prepare_wait(lambda _: recipe.contenders(), timeout)

    def config(
        self,
        path: str,
        decode: Callable[[str], T],
        *,
        defaults: Mapping[str, T] | None = None,
        validate: Callable[[str, T], object] | None = None,
        timeout: float | None = None,
    ) -> Acquisition[Config[T]]:
        """
        Load settings and track them; see :class:`~kvd.client.recipes.ConfigWatcher`.

        :param decode: converts a value, as ``str`` or ``json.loads`` does. This and
            ``validate`` run in the client's thread, and must not block.
        """
        watcher = partial(recipes.ConfigWatcher, self._twisted_object, path)
        make = partial(watcher, decode=decode, defaults=defaults, validate=validate)
        start = partial(proxies.start_watching_directory, make)
        return self._prepare_acquisition(Config, start, timeout)

    @property
    def _client_session(self) -> ClientSession:
        pid = os.getpid()
        return self._sessions.get(pid) or self._create_session(pid)

    @property
    def _twisted_object(self) -> v3.Client:
        return self._client_session.client

    def _create_session(self, pid: int) -> ClientSession:
        thread = reactor_thread(pid)
        session = ClientSession(thread, self._make_client(thread.reactor))
        # Keep the existing session if another thread has created one meanwhile.
        return self._sessions.setdefault(pid, session)

    def _prepare_page_reads(
        self, keys: Keys, page: int, timeout: float | None
    ) -> Iterator[BackgroundCall[v3.Listing | None]]:
        """
        Yield one reactor-thread call for each page of a range scan.

        The call after the last page returns None.
        """
        session = self._client_session
        pages = session.client.pages(keys, page, timeout)

        async def read_next_page() -> v3.Listing | None:
            return await anext(pages, None)

        while True:
            yield BackgroundCall(
                session, lambda: Deferred.fromCoroutine(read_next_page())
            )

    @staticmethod
    def _with_lock(prepare: Again, function: F) -> F:
        """Wrap a function so that each call holds a lock."""
        raise NotImplementedError


def define_classes(module: dict[str, Any], flavor: type, resource: type) -> list[str]:
    """
    Add to a client's module the classes that need no code of their own there.

    :param flavor: the client's mixin for a recipe.
    :param resource: its mixin for an object that must be released.
    :return: the names of the classes that both clients have.
    """
    kinds: list[Any] = [Client, Lease, Held, Stream, Election, Queue, Claim]
    kinds += [Counter, Barrier, DoubleBarrier, Entered, ServiceRegistry, Registration]
    kinds += [Instances, Config, Topic, Subscription, DurableSubscription]
    for kind in (it for it in kinds if it.__name__ not in module):
        mixin = resource if issubclass(kind, Resource) else flavor
        mixin = module.get(kind.__bases__[0].__name__, mixin)
        bases = kind[T] if kind.__parameters__ else kind, mixin
        module[kind.__name__] = types.new_class(kind.__name__, bases)
        module[kind.__name__].__module__ = module["__name__"]
    return [kind.__name__ for kind in kinds]
