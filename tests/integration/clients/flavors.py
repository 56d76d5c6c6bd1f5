"""Gives the Twisted, blocking and asyncio clients one blocking interface for tests."""

import asyncio
import inspect
import signal
import threading
import time
from functools import partial

import pytest
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvd.client import aio, recipes, sync, v3
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.reactor_thread import react

POLL_SECONDS = 0.02


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


class Blocking:
    """
    The blocking client. The other flavors have the same methods.

    ``call(function, *args)`` runs a client's method where that client is used, and
    waits for its result. ``interrupt(function, condition)`` calls a function, and ends
    its wait the usual way once the condition holds. ``work(step)`` makes the work of a
    leader, which repeats ``step(held)`` until that returns something.
    """

    def __init__(self, **settings):
        self.client = sync.Client(**settings)

    def close(self):
        self.call(self.client.close)

    def call(self, function, *args, **kwargs):
        return function(*args, **kwargs)

    def interrupt(self, function, condition):
        def send_signal():
            until(condition)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
        try:
            with pytest.raises(KeyboardInterrupt):
                threading.Thread(target=send_signal).start()
                function()
        finally:
            signal.signal(signal.SIGUSR1, before)

    def work(self, step):
        def repeat(held):
            while (result := step(held)) is None:
                time.sleep(POLL_SECONDS)
            return result

        return repeat


class Asyncio(Blocking):
    sleep = staticmethod(partial(asyncio.sleep, POLL_SECONDS))

    def __init__(self, **settings):
        self.client = aio.Client(**settings)

    def call(self, function, *args, **kwargs):
        async def main():
            async with asyncio.timeout(WAIT_TIMEOUT_SECONDS):
                return await resolve(function(*args, **kwargs))

        return asyncio.run(main())

    def interrupt(self, function, condition):
        async def main():
            task = asyncio.create_task(function())
            await asyncio.to_thread(until, condition)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

        self.call(main)

    def work(self, step):
        async def repeat(held):
            while (result := step(held)) is None:
                await self.sleep()
            return result

        return repeat


class Twisted(Asyncio):
    sleep = staticmethod(partial(deferLater, reactor, POLL_SECONDS))

    def __init__(self, **settings):
        self.client = _TwistedRecipes(v3.Client(reactor, **settings))

    def call(self, function, *args, **kwargs):
        return react(lambda _: resolve(function(*args, **kwargs)))

    def interrupt(self, function, condition):
        (pending,) = self.call(lambda: [Deferred.fromCoroutine(resolve(function()))])
        until(condition)
        with pytest.raises(CancelledError):
            self.call(lambda: pending.cancel() or pending)
        self.call(self.client.election("any").withdrawn)


class _TwistedRecipes:
    """Creates the Twisted recipes under the method names of the other clients."""

    def __init__(self, client):
        def acquire(kind, *args, **kwargs):
            return kind(client, *args, **kwargs).acquire()

        self.close = client.close
        self.lock = partial(acquire, recipes.Lock)
        self.read_lock = partial(acquire, recipes.ReadLock)
        self.write_lock = partial(acquire, recipes.WriteLock)
        self.semaphore = partial(acquire, recipes.Semaphore)
        self.contenders = lambda path: recipes.Lock(client, path).contenders()
        self.election = partial(recipes.Election, client)
        self.queue = partial(recipes.Queue, client)
        self.counter = partial(recipes.Counter, client)
        self.barrier = partial(recipes.Barrier, client)
        self.double_barrier = partial(recipes.DoubleBarrier, client)
        self.registry = partial(recipes.ServiceRegistry, client)
        self.topic = partial(recipes.Topic, client)


FLAVORS = {"twisted": Twisted, "blocking": Blocking, "asyncio": Asyncio}
