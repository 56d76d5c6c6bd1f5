"""
Lets one coroutine use the blocking, the asyncio or the Twisted client.

Each flavor uses its real syntax for blocks, loops and decorators. With the blocking
client, the coroutine never suspends. The programs in this directory import only kvd and
each other, so that they also run beside an installed wheel.
"""

import argparse
import asyncio
import csv
import inspect
import os
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace

from twisted.internet import defer, task
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.web.client import Agent

from kvd.client import TLS, Limits, aio, recipes, sync, v3
from kvd.client.bridge.background import reactor_thread

FOREVER = 3600
"""A TTL that no program outlasts."""
PATIENT = Limits(connect_seconds=60, request_seconds=60, release_seconds=60)
_DIFFERENCES = Path(__file__).parents[4] / "docs/python/flavors.csv"


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


class Blocking:
    name = "Blocking"
    cancellation = KeyboardInterrupt

    def __init__(self, url, tls):
        self._settings = {"endpoints": url, "tls": tls, "limits": PATIENT}

    def promises(self, words):
        """Look up the row with these words in the manual's table of differences."""
        rows = csv.DictReader(_DIFFERENCES.read_text().splitlines())
        (row,) = [row for row in rows if words in row["Behavior"]]
        return {"yes": True, "no": False}[row[self.name]]

    @property
    def reactor(self):
        return reactor_thread(os.getpid()).reactor

    def client(self, **settings):
        return sync.Client(**self._settings | settings)

    def run(self, main):
        self.function(main)(self)

    def function(self, body):
        """Turn a coroutine function into the kind of function that this flavor uses."""

        def call(*args):
            try:
                body(*args).send(None)
            except StopIteration as stop:
                return stop.value
            raise AssertionError("a blocking coroutine was suspended")

        return call

    async def open(self, resource):
        """Acquire or start what a client's method has returned, without a block."""
        return await resolve(resource)

    async def block(self, resource, body):
        with resource as entered:
            return await body(entered)

    async def first(self, stream):
        """Leave a loop over a stream after one item, without closing the stream."""
        for item in stream:
            return item
        raise AssertionError("the stream has ended")

    async def within(self, seconds, method, *args):
        """Call a method that waits, and raise ``TimeoutError`` if it takes too long."""
        return await resolve(method(*args, timeout=seconds))

    async def sleep(self, seconds):
        time.sleep(seconds)  # noqa: ASYNC251 -- this flavor blocks

    async def request(self, port):
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/")
            connection.getresponse()

    async def gather(self, *bodies):
        with ThreadPoolExecutor(len(bodies)) as pool:
            futures = [pool.submit(self.function(body)) for body in bodies]
            return [future.result() for future in futures]

    async def cancelable(self, body):
        """Await ``body(cancel)``. ``cancel()`` interrupts it as its caller would."""

        def cancel():
            raise KeyboardInterrupt

        return await body(cancel)


class Asyncio(Blocking):
    name = "asyncio"
    cancellation = asyncio.CancelledError

    def client(self, **settings):
        return aio.Client(**self._settings | settings)

    def run(self, main):
        asyncio.run(main(self))

    def function(self, body):
        return body

    async def block(self, resource, body):
        if isinstance(resource, defer.Deferred):
            resource = await resource
        async with resource as entered:
            return await body(entered)

    async def first(self, stream):
        async for item in await resolve(stream):
            return item
        raise AssertionError("the stream has ended")

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)

    async def request(self, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            await reader.read()

    async def gather(self, *bodies):
        return await asyncio.gather(*(body() for body in bodies))

    async def cancelable(self, body):
        def cancel():
            running.cancel()

        running = asyncio.create_task(body(cancel))
        return await running


class Twisted(Asyncio):
    name = "Twisted"
    cancellation = defer.CancelledError
    reactor = None

    def client(self, **settings):
        return _with_recipes(v3.Client(self.reactor, **self._settings | settings))

    def run(self, main):
        def start(reactor):
            self.reactor = reactor
            return main(self)

        task.react(start)

    async def open(self, resource):
        if isinstance(resource, recipes.Lock):
            return await resource.acquire()
        if hasattr(resource, "start"):
            await resource.start()
        return await resolve(resource)

    async def within(self, seconds, method, *args):
        pending = defer.Deferred.fromCoroutine(self.open(method(*args)))
        try:
            return await pending.addTimeout(seconds, self.reactor)
        except defer.TimeoutError:
            raise TimeoutError from None

    async def sleep(self, seconds):
        await task.deferLater(self.reactor, seconds)

    async def request(self, port):
        # The default endpoint resolves even an address in a thread, and reports a
        # cancellation during that time as a DNSLookupError.
        endpoint = TCP4ClientEndpoint(self.reactor, "127.0.0.1", port)
        endpoints = SimpleNamespace(endpointForURI=lambda _: endpoint)
        agent = Agent.usingEndpointFactory(self.reactor, endpoints)
        await agent.request(b"GET", b"http://127.0.0.1:%d/" % port)

    async def gather(self, *bodies):
        started = [defer.Deferred.fromCoroutine(body()) for body in bodies]
        return await defer.gatherResults(started, consumeErrors=True)

    async def cancelable(self, body):
        def cancel():
            self.reactor.callLater(0.05, running.cancel)

        running = defer.Deferred.fromCoroutine(body(cancel))
        return await running


class Embedded(Twisted):
    """The Twisted client of a member in the same process."""

    def client(self):
        from kvd.embedding import v3_client

        return _with_recipes(v3_client(self._member, limits=PATIENT))

    def run(self, main):
        from kvd.api import Config, KvdService

        async def main_with_member(_):
            config = Config(data_dir=directory)
            self._member = KvdService(reactor=self.reactor, config=config)
            self._member.startService()
            await self._member.serving
            await main(self)
            await self._member.stopService()

        with tempfile.TemporaryDirectory() as directory:
            super().run(main_with_member)


def _with_recipes(client):
    """Give a Twisted client the methods with which the other flavors create recipes."""
    client.lock = partial(recipes.Lock, client)
    client.read_lock = partial(recipes.ReadLock, client)
    client.write_lock = partial(recipes.WriteLock, client)
    client.semaphore = partial(recipes.Semaphore, client)
    client.locked = client.lock
    client.contenders = lambda path: client.lock(path).contenders()
    client.election = partial(recipes.Election, client)
    client.queue = partial(recipes.Queue, client)
    client.counter = partial(recipes.Counter, client)
    client.barrier = partial(recipes.Barrier, client)
    client.double_barrier = partial(recipes.DoubleBarrier, client)
    client.registry = partial(recipes.ServiceRegistry, client)
    client.topic = partial(recipes.Topic, client)
    client.config = partial(recipes.ConfigWatcher, client)
    return client


def run(main):
    """Await ``main(flavor)`` with the flavor and the member on the command line."""
    flavors = {it.__name__.lower(): it for it in (Blocking, Asyncio, Twisted, Embedded)}
    parser = argparse.ArgumentParser()
    parser.add_argument("flavor", choices=flavors)
    parser.add_argument("url", nargs="?")
    parser.add_argument("tls", nargs="*", help="the CA, certificate and key files")
    options = parser.parse_args()
    files = dict(zip(("ca_file", "cert_file", "key_file"), options.tls, strict=False))
    tls = TLS.from_files(**files) if files else None
    flavors[options.flavor](options.url, tls).run(main)
