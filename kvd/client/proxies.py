"""
The non-blocking base classes that the blocking and asyncio clients share.

Each class is a proxy for an object of the Twisted client, which runs in another thread.
A proxy reads that object's immutable values directly, and builds a
:class:`~kvd.client.background.BackgroundCall` for everything else.
:mod:`kvd.client.sync` and :mod:`kvd.client.aio` differ in how they wait for a call.
"""

from __future__ import annotations

import os
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import (
    Any,
    Generic,
    Self,
    TypeAlias,
    TypedDict,
    TypeVar,
)

import attrs
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from kvd.client import recipes, v3
from kvd.client.background import BackgroundCall, ClientSession, reactor_thread
from kvd.client.endpoints import LOCAL_ENDPOINT
from kvd.client.errors import ClientError, LockLost
from kvd.client.limits import Limits
from kvd.client.ownership import Ownership, Waiters
from kvd.client.stream import Stream
from kvd.client.tls import TLS
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

T = TypeVar("T")
X = TypeVar("X")
R = TypeVar("R", bound="Resource[Any]")
Owned = TypeVar("Owned", bound=Ownership)
Held = TypeVar("Held", bound=recipes.Held)
Live = TypeVar("Live", bound=recipes.ConfigWatcher[Any] | recipes.Instances)

Acquisition: TypeAlias = tuple[Callable[[], Deferred[Any]], float | None]
"""A function that acquires a resource in the reactor thread, and its timeout."""

_INHERITED = "it was created before a fork, and belongs to the parent process"


class WatchOptions(TypedDict, total=False):
    """The keyword arguments of :meth:`kvd.client.v3.Client.watch`."""

    after: int | None
    previous: bool
    puts: bool
    deletes: bool
    relist: bool


class Proxy(Generic[X]):
    """The base class of proxies for a Twisted object of type ``X``."""

    @property
    def _client_session(self) -> ClientSession:
        raise NotImplementedError

    @property
    def _twisted_object(self) -> X:
        raise NotImplementedError

    def __repr__(self) -> str:
        return repr(self._twisted_object)

    def _prepare_request(
        self, method: Callable[..., Deferred[T]], /, *args: object, **kwargs: object
    ) -> BackgroundCall[T]:
        """Prepare a reactor-thread call that the client's request timeouts limit."""
        return BackgroundCall(
            self._client_session, partial(method, self._twisted_object, *args, **kwargs)
        )

    def _prepare_wait(
        self,
        method: Callable[[X], Deferred[T]],
        timeout: float | None,
        *,
        writes: bool = False,
    ) -> BackgroundCall[T]:
        """Prepare a reactor-thread call that waits for the cluster or other clients."""
        session, start = self._client_session, partial(method, self._twisted_object)
        limit = session.client.timeouts.limit_wait
        return BackgroundCall(
            session, lambda: limit(start, timeout, writes=writes), True
        )

    def _prepare_acquisition(
        self, kind: type[R], acquisition: Acquisition
    ) -> BackgroundCall[R]:
        """
        Prepare a reactor-thread call that acquires a resource, such as a lock.

        The result is wrapped in a proxy of class ``kind``, and is released if the
        caller gives up.
        """
        session = self._client_session
        acquire, timeout = acquisition

        def start() -> Deferred[R]:
            limit = session.client.timeouts.limit_wait
            pending = limit(acquire, timeout, writes=False)
            return pending.addCallback(partial(kind, session))

        dispose = Resource._dispose_in_background  # noqa: SLF001
        return BackgroundCall(session, start, True, None, dispose)


@checked
class BaseClient(Proxy[v3.Client]):
    """
    The base of the blocking and asyncio clients, with a Twisted client per process.
    """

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

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints, in the order in which the next request will try them."""
        return self._twisted_object.endpoints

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

    def _prepare_config_watch(
        self,
        kind: type[R],
        path: str,
        timeout: float | None,
        **options: Any,  # noqa: ANN401 -- those of ConfigWatcher
    ) -> BackgroundCall[R]:
        make = partial(recipes.ConfigWatcher, self._twisted_object, path, **options)
        start = partial(start_watching_directory, make)
        return self._prepare_acquisition(kind, (start, timeout))


class Recipe(Proxy[X]):
    """
    A proxy for a recipe, such as a queue, that keeps all its state in the cluster.

    Each process has its own Twisted recipe object.
    """

    def __init__(self, client: BaseClient, make: Callable[[v3.Client], X]) -> None:
        self._client = client
        self._make = make
        # Create the Twisted recipe now, so that invalid arguments raise here.
        self._made = {self._client_session: make(self._client_session.client)}

    @property
    def _client_session(self) -> ClientSession:
        return self._client._client_session  # noqa: SLF001

    @property
    def _twisted_object(self) -> X:
        session = self._client_session
        if session not in self._made:
            self._made[session] = self._make(session.client)
        return self._made[session]


class Resource(Proxy[X]):
    """A proxy for a lock, watch or other resource that its process must release."""

    def __init__(self, session: ClientSession, target: X) -> None:
        self._owner = session
        self._object = target

    def __repr__(self) -> str:
        return repr(self._object)

    @property
    def _client_session(self) -> ClientSession:
        return self._owner

    @property
    def _twisted_object(self) -> X:
        self._require_same_process()
        return self._object

    def _require_same_process(self) -> None:
        if self._owner.thread.is_inherited:
            raise RuntimeError(f"cannot use this {type(self).__name__}: {_INHERITED}")

    @staticmethod
    def _dispose(target: X) -> Deferred[None] | None:
        """Release or close the wrapped Twisted object, in the reactor thread."""
        raise NotImplementedError

    def _dispose_in_background(self) -> None:
        self._owner.thread.submit(partial(self._dispose, self._object))

    def _prepare_release_on_exit(
        self, kind: type[BaseException] | None
    ) -> BackgroundCall[None] | None:
        """
        Prepare the call that releases the resource at the end of a ``with`` block.

        If the caller cannot wait, release it in the background and return None.
        """
        if kind is GeneratorExit or self._owner.thread.is_inherited:
            # Release the resource without blocking, because the garbage collector may
            # be closing a generator that holds it.
            self._dispose_in_background()
            return None
        return self._prepare_request(
            lambda target: self._dispose(target) or succeed(None)
        )


class BaseOwnership(Resource[Owned]):
    """A proxy for a lease, lock, leadership or queue claim that this process holds."""

    _loss = ""

    @property
    def is_held(self) -> bool:
        """
        True if the lease, lock or claim is still held. Once false, this stays false.

        This checks the clock, so it is correct even right after a process pause.
        """
        is_inherited = self._owner.thread.is_inherited
        loss = _INHERITED if is_inherited else self._object.peek_loss()
        self._loss = self._loss or loss
        return not self._loss

    @staticmethod
    def _dispose(target: Owned) -> Deferred[None]:
        return target.release()


class BaseLease(BaseOwnership[v3.Lease]):
    @property
    def id(self) -> int:
        """The lease ID."""
        return self._object.id

    @property
    def ttl(self) -> int:
        """The granted TTL in seconds, which can be longer than the requested one."""
        return self._object.ttl


class BaseHeldLock(BaseOwnership[Held]):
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

    def _mark_released_on_purpose(
        self, method: Callable[[Held], Deferred[None]]
    ) -> Callable[[Held], Deferred[None]]:
        """
        Return ``method``, and note that the caller is releasing the lock itself.

        The end of the ``with`` block then does not raise :class:`LockLost`.
        """
        self._is_released_on_purpose = True
        return method

    def _confirm_acquired(self, *arguments: object) -> bool:
        """Implement ``acquire()``, which users of other libraries call by habit."""
        self._begin_with_block()
        if arguments:
            self._dispose_in_background()
            raise TypeError(
                "acquire() takes no arguments, because lock() does the waiting; "
                "use client.lock(path, timeout=...)"
            )
        return True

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
def suppress_loss(held: BaseHeldLock[Any]) -> Iterator[None]:
    """Suppress the :class:`LockLost` of one lock, but not that of any other."""
    try:
        yield
    except LockLost as error:
        if error is not held._lost_error:  # noqa: SLF001
            raise


class BaseClaim(BaseHeldLock[Any]):
    _object: recipes.Claim

    @property
    def item(self) -> recipes.Item:
        """The queue item that was claimed."""
        return self._object.item


class BaseEntered(BaseHeldLock[Any]):
    _object: recipes.Entered

    @property
    def round(self) -> int:
        """The number of this barrier round, which is the same for all participants."""
        return self._object.round


class BaseRegistration(Resource[recipes.Registration]):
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


class AutoClosingResource(Resource[X]):
    """A read-only resource, such as a watch, that closes when garbage-collected."""

    def __init__(self, session: ClientSession, target: X) -> None:
        super().__init__(session, target)
        close = partial(self._dispose, target)
        weakref.finalize(self, session.thread.submit, close).atexit = False

    def close(self) -> None:
        """Stop receiving changes. This does not wait, so any thread may call it."""
        self._dispose_in_background()

    @staticmethod
    def _dispose(target: Any) -> None:  # noqa: ANN401 -- anything with close()
        target.close()


@attrs.define(eq=False, repr=False)
class _StreamReader(Generic[T]):
    """
    Reads a stream in the reactor thread, for callers that may give up at any moment.

    A read continues after its caller has timed out. Otherwise a caller that polls with
    a short timeout could cancel every read before it completes.

    :ivar unread: the results that no caller has taken yet.
    """

    _stream: Stream[T]
    unread: deque[T | Failure] = attrs.field(factory=deque)
    _waiters: Waiters[None] = attrs.field(factory=Waiters)
    _is_reading: bool = False

    async def next(self) -> T:
        while not self.unread:
            arrival = self._waiters.add()
            if not self._is_reading:
                self._is_reading = True
                maybeDeferred(self._stream.next).addBoth(self._on_result)
            await arrival
        result = self.unread.popleft()
        if isinstance(result, Failure):
            result.raiseException()
        return result

    def _on_result(self, result: T | Failure) -> None:
        self._is_reading = False
        self.unread.append(result)
        self._waiters.fire(None)


class BaseStream(AutoClosingResource[Stream[T]]):
    def __init__(self, session: ClientSession, target: Stream[T]) -> None:
        super().__init__(session, target)
        self._reader = _StreamReader(target)

    @property
    def is_stale(self) -> bool:
        """True if items may be overdue; see :attr:`kvd.client.v3.Watch.is_stale`."""
        return self._twisted_object.is_stale

    def _prepare_next_item(self, timeout: float | None) -> BackgroundCall[T]:
        self._require_same_process()
        reader = self._reader

        def start() -> Deferred[T]:
            return Deferred.fromCoroutine(reader.next())

        return BackgroundCall(
            self._client_session, start, True, timeout, reader.unread.appendleft
        )


@attrs.define(eq=False, repr=False)
class WatchedDirectory(Generic[Live]):
    """A watched list of service instances or settings, and a count of its changes."""

    directory: Live = attrs.field(init=False)
    changes: int = 0
    waiters: Waiters[None] = attrs.field(factory=Waiters)
    is_closed: bool = False

    def __repr__(self) -> str:
        return repr(self.directory)

    def on_change(self, *_: object) -> None:
        """
        Count a change to the watched directory, and wake the streams waiting for one.
        """
        self.changes += 1
        self.waiters.fire(None)

    def close(self) -> None:
        """
        Stop watching the service instances or settings, and end their update streams.
        """
        self.is_closed = True
        self.directory.close()
        self.waiters.fire(None)


def start_watching_directory(
    make: Callable[..., Live],
) -> Deferred[WatchedDirectory[Live]]:
    """
    Create and start a self-updating list of service instances or settings.

    :param make: builds it, given a ``changed`` callback.
    """
    watched: WatchedDirectory[Live] = WatchedDirectory()
    watched.directory = make(changed=watched.on_change)
    return watched.directory.start().addCallback(lambda _: watched)


@attrs.define(eq=False, repr=False)
class _SnapshotStream(Stream[T]):
    """
    A stream of snapshots of the watched service instances or configuration settings.

    It yields one now and one after each change. A slow consumer skips to the latest
    state.
    """

    _watched: WatchedDirectory[Any]
    _read: Callable[[], T]
    _seen: int = -1

    @property
    def is_stale(self) -> bool:
        return bool(self._watched.directory.is_stale)

    def next(self) -> Deferred[T]:
        return self._until_closed(self._next_snapshot())

    def _is_closed(self) -> bool:
        return self._closed or self._watched.is_closed

    async def _next_snapshot(self) -> T:
        self._check_open()
        while self._seen == self._watched.changes:
            await self._watched.waiters.add()
            self._check_open()
        self._seen = self._watched.changes
        return self._read()


class BaseWatchedDirectory(AutoClosingResource[WatchedDirectory[Live]]):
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

    def _open_snapshot_stream(self, kind: type[R], read: Callable[[Self], object]) -> R:
        # The stream keeps a reference to this proxy, so that the proxy is not
        # garbage-collected and closed while the stream is in use.
        return kind(
            self._client_session,
            _SnapshotStream(self._twisted_object, partial(read, self)),
        )


class BaseInstances(BaseWatchedDirectory[recipes.Instances]):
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


class BaseConfig(BaseWatchedDirectory[recipes.ConfigWatcher[T]], Mapping[str, T]):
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
