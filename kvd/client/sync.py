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
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any, Self, TypeVar, Unpack, cast

from kvd.client import methods, proxies, v3
from kvd.client.background import Acquisition, BackgroundCall
from kvd.client.errors import Closed
from kvd.client.methods import F, WatchOptions
from kvd.client.recipes.lock import check_decorated
from kvd.client.v3.messages import Keys
from kvd.client.validation import checked

T = TypeVar("T")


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
        withdrawn = threading.Event()
        call.abandon(withdrawn.set)
        withdrawn.wait()
        raise


def _with_lock(prepare: methods.Again, function: F) -> F:
    """Wrap a function so that each call holds a lock."""
    if prepare is None:
        raise TypeError("only client.lock(path) can decorate a function")
    check_decorated(function)
    if inspect.iscoroutinefunction(function):
        raise TypeError("an async function needs the Client from kvd.client.aio")

    @wraps(function)
    def call_with_lock(*args: object, **kwargs: object) -> object:
        with _run_in_reactor_thread(prepare()):
            return function(*args, **kwargs)

    return cast(F, call_with_lock)


class _Flavor(proxies.Flavor):
    _module, _acquired = __name__, "{}"

    @staticmethod
    def _wrap_call(prepare: Callable[..., BackgroundCall[T]]) -> Callable[..., T]:
        return lambda *args, **kwargs: _run_in_reactor_thread(prepare(*args, **kwargs))

    @staticmethod
    def _wrap_acquisition(
        prepare: Callable[..., Acquisition[Any]],
    ) -> Callable[..., object]:
        def acquire(*args: object, **kwargs: object) -> object:
            resource = _run_in_reactor_thread(call := prepare(*args, **kwargs))
            resource._again = call.again  # noqa: SLF001
            return resource

        return acquire


class _Resource(proxies.Resource[Any], _Flavor):
    _again: methods.Again = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if (call := self._prepare_release_on_exit(kind)) is not None:
            _run_in_reactor_thread(call)

    async def __aenter__(self) -> None:
        # Release the already acquired lock, lease or watch before raising, or it would
        # be kept alive forever.
        self._dispose_in_background()
        raise TypeError("'async with' needs the Client from kvd.client.aio")

    async def __aexit__(self, *_: object) -> None: ...


class Stream(methods.Stream[T], _Resource):
    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return cast(T, self.next())
        except Closed:
            raise StopIteration from None


class Held(methods.Held, _Resource):
    """
    A lock or leadership that is renewed in the background until it is released.

    A ``with`` block releases it. If it was lost in the meantime, the end of the block
    raises :class:`~kvd.client.LockLost`. Nothing interrupts the block itself, so long
    work should check :attr:`is_held`.
    """

    def __call__(self, function: F) -> F:
        """
        Release the lock, and decorate a function so that each call acquires it again.

        :meth:`Client.locked` does the same without first acquiring the lock.

        :raises TypeError: the function is a generator or is async, or this is not a
            lock.

        .. versionadded:: 2.1
        """
        self.release()
        return _with_lock(self._again, function)

    def __enter__(self) -> Self:
        self._begin_with_block()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        lost = self._error_if_lock_lost()
        super().__exit__(kind)
        if lost is not None and kind is None:
            raise lost


@checked
class Election(methods.Election, _Flavor):
    def lead(self, name: str, work: Callable[[Held], T]) -> T:
        """
        Call ``work(held)`` when this candidate is the leader, and return its result.

        Nothing can interrupt a blocking function, so it may overlap with the next
        leader's. It should check ``held.is_held`` between steps, and return once that
        is false. Its result is then discarded, and it is called again when the
        candidate is elected again. An exception ends the candidacy.

        :param name: the candidate's name, which observers see.
        :raises kvd.client.Closed: the client was closed, which counts as a loss. Use
            this to stop a call in another thread.
        :raises TypeError: the function is async or a generator.
        """
        check_decorated(work)

        async def wait(call: Acquisition[Held]) -> Held:
            return _run_in_reactor_thread(call)

        async def run(held: Held) -> T:
            with held:
                return work(held)

        # These coroutines block instead of suspending, so one step completes them.
        try:
            self._lead(name, wait, run).send(None)
        except StopIteration as stop:
            return cast(T, stop.value)
        raise AssertionError("a blocking coroutine was suspended")


@checked
class Client(methods.Client, _Flavor):
    """
    A blocking client, with the arguments and errors of :class:`kvd.client.v3.Client`.

    Any number of threads may share it. In a forked process, it opens new connections.
    A ``with`` block closes it.
    """

    _with_lock = staticmethod(_with_lock)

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
        stream: Stream[v3.Change] = Stream(self._client_session, watch)
        _run_in_reactor_thread(stream._prepare_wait(v3.Watch.start_receiving, timeout))  # noqa: SLF001
        return stream

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


__all__ = methods.define_classes(globals(), _Flavor, _Resource)  # noqa: PLE0605
