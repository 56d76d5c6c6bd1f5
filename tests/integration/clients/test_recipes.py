"""Tests for the recipes on kvd and etcd. ``test_contention`` adds fault injection."""

import os
import signal
import subprocess

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from kvd.client import Limits
from kvd.client.recipes import (
    Barrier,
    ClaimLost,
    Counter,
    DoubleBarrier,
    Election,
    Lock,
    Queue,
)
from kvd.client.v3 import Client, prefix
from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.reactor_thread import react
from tests.support.servers import (
    Implementation,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

TTL = 5  # long enough for a machine that stalls for two seconds


@pytest.fixture(
    scope="module", params=list(Implementation), ids=lambda make: make.value
)
def server(request, tmp_path_factory):
    if request.param is Implementation.ETCD:
        require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    # etcd 3.4 disables the gateway by default when it reads a configuration file.
    options = {"enable-grpc-gateway": True}
    server = single_member(request.param, tmp_path_factory.mktemp("alone"), **options)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def start_etcdctl(etcdctl_installed, server):
    """Start a long-running etcdctl v3 command, which is killed after the test."""
    running = []

    def start(*words):
        process = subprocess.Popen(
            ["etcdctl", "--endpoints", server.url, *words],
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
        running.append(process)
        return process

    yield start
    for process in running:
        process.kill()
        process.communicate()


async def wait_for_contenders(reactor, client, path, count):
    """Wait until a lock or election has ``count`` contenders, including its holder."""
    while (await client.range(prefix(f"{path}/"))).count < count:
        await deferLater(reactor, 0.02)


def test_lock_passes_to_next_waiter_on_release_or_expiry(server):
    async def work(reactor):
        first, second, third = (Client(reactor, [server.url]) for _ in range(3))
        held = await Lock(first, "/locks/a", ttl=TTL).acquire()
        lost = held.when_lost()
        waiting = Lock(second, "/locks/a", ttl=TTL).acquire()
        # Longer than the ttl: both keys are kept alive.
        await deferLater(reactor, 1.2 * TTL)
        assert held.is_held
        assert not waiting.called
        await held.release()
        assert await lost == "released by this client"
        next_held = await waiting
        assert next_held.token > held.token
        # A holder that disappears without releasing loses the lock.
        later = Lock(third, "/locks/a", ttl=TTL).acquire()
        died = next_held.when_lost()
        await second.close()
        last = await later
        assert died.called, "the holder was notified before the lock passed on"
        assert last.token > next_held.token
        # A holder whose key is deleted is notified.
        gone = last.when_lost()
        await first.delete(last.key)
        assert await gone == "the key expired or was deleted"
        await gatherResults([item.close() for item in (first, third)])

    react(work)


def test_queue_delivers_in_order_and_redelivers_after_worker_loss(server):
    async def work(reactor):
        first, second = (Client(reactor, [server.url]) for _ in range(2))
        times = {"ttl": TTL, "margin_seconds": 0.3, "attempts_max": 2}
        queue, other = (Queue(item, "/queue", **times) for item in (first, second))
        waiting = other.take()
        for text in ("a", "b b", "c\n"):
            await queue.put(text)
        claimed = await waiting
        assert (claimed.item.text, claimed.item.attempts) == ("a", 1)
        next_one = await queue.take()
        assert next_one.item.text == "b b"
        await next_one.done()
        # The claim is kept alive beyond its TTL, so no other worker gets the item.
        third = await queue.take()
        waiting = queue.take()
        await deferLater(reactor, 1.2 * TTL)
        assert claimed.is_held
        assert not waiting.called
        # When a worker disappears, its item is redelivered.
        died = claimed.when_lost()
        await second.close()
        again = await waiting
        assert died.called, "the holder was notified before the lock passed on"
        assert (again.item.text, again.item.attempts) == ("a", 2)
        assert again.token > claimed.token
        await again.release()
        # After two attempts, the item is dead-lettered.
        waiting = queue.take()
        while not await queue.failed():
            await deferLater(reactor, 0.02)
        assert not waiting.called
        waiting.addErrback(lambda _: None).cancel()
        (poison,) = await queue.failed()
        assert (poison.text, poison.attempts) == ("a", 2)
        await queue.discard(poison)
        assert not await queue.failed()
        # Once a released item is claimed again, the old claim cannot complete it.
        await third.release()
        last = await queue.take()
        assert last.item.text == "c\n"
        with pytest.raises(ClaimLost):
            await third.done()
        await last.done()
        assert not await queue.items()
        await first.close()

    react(work)


def test_racing_workers_take_each_item_once_and_in_order(server):
    """Workers that lose a race claim with the most deeply nested transaction."""

    async def work(reactor):
        # A claim that times out, by default after 3 seconds, is withdrawn. Its item is
        # then rightly claimed after newer ones.
        limits = Limits(request_seconds=WAIT_TIMEOUT_SECONDS)
        client = Client(reactor, [server.url], limits=limits)
        queue = Queue(client, "/race", ttl=3600)
        texts = [str(number) for number in range(40)]
        for text in texts[:20]:
            await client.put(f"/race/items/{99 - int(text)}", text)
        for text in texts[20:]:
            await queue.put(text)
        claims = await gatherResults([queue.take() for _ in texts])
        claims.sort(key=lambda claim: claim.token)
        assert [claim.item.text for claim in claims] == texts
        await gatherResults([claim.done() for claim in claims])
        assert not await client.range(prefix("/race/"))
        await client.close()

    react(work)


def test_counter_and_barriers_work_with_two_clients(server):
    async def work(reactor):
        first, second = (Client(reactor, [server.url]) for _ in range(2))
        counters = [Counter(item, "/counter") for item in (first, second)]
        additions = [counters[number % 2].add() for number in range(20)]
        assert sorted(await gatherResults(additions)) == list(range(1, 21))
        named = [item.add(5, operation="once") for item in counters]
        assert 25 in await gatherResults(named)
        assert await counters[0].value() == 25

        barrier, other = (Barrier(item, "/barrier") for item in (first, second))
        await other.wait()
        for _ in range(2):
            await barrier.block()
            passing = other.wait()
            assert await other.is_blocked()
            assert not passing.called
            await barrier.release()
            await passing

        meeting = [DoubleBarrier(item, "/meet", 2, ttl=TTL) for item in (first, second)]
        for _ in range(2):
            inside = await gatherResults([item.enter() for item in meeting])
            assert inside[0].round == inside[1].round
            leaving = inside[0].leave()
            early = meeting[0].enter()
            await deferLater(reactor, 0.1)
            assert not leaving.called
            await inside[1].leave()
            await leaving
            assert not early.called
            early.addErrback(lambda _: None).cancel()
            await meeting[0].withdrawn()
        await gatherResults([item.close() for item in (first, second)])

    react(work)


def test_election_observer_sees_each_leader_in_order(server):
    async def work(reactor):
        first, second = (Client(reactor, [server.url]) for _ in range(2))
        elections = [Election(item, "/election", ttl=TTL) for item in (first, second)]
        observer = elections[0].observe()
        assert await observer.next() is None
        leading = await elections[0].campaign("ann")
        waiting = elections[1].campaign("bob")
        # If ann resigned before bob's key exists, the observer would see no leader.
        await wait_for_contenders(reactor, first, "/election", 2)
        assert (await observer.next()).name == "ann"
        assert (await elections[1].leader()).token == leading.token
        await leading.release()
        followed = await waiting
        assert followed.token > leading.token
        assert (await observer.next()).name == "bob"
        await followed.release()
        assert await observer.next() is None
        await gatherResults([item.close() for item in (first, second)])

    react(work)


def test_lock_interoperates_with_etcdctl_lock(server, start_etcdctl):
    path = "/my-lock/"  # trailing slash, as in the Go package's example

    async def work(reactor):
        client = Client(reactor, [server.url])
        lock = Lock(client, path, ttl=TTL)
        first = await lock.acquire()
        etcdctl = start_etcdctl("lock", path)
        output = deferToThread(etcdctl.stdout.readline)
        await wait_for_contenders(reactor, client, path, 2)
        waiting = lock.acquire()
        await wait_for_contenders(reactor, client, path, 3)
        assert not output.called
        await first.release()
        theirs = await client.get((await output).strip())
        assert theirs.create_revision > first.token
        assert not waiting.called
        etcdctl.send_signal(signal.SIGINT)
        last = await waiting
        assert last.token > theirs.create_revision
        # A holder whose key is deleted is notified, even though its lease is alive.
        lost = last.when_lost()
        await client.delete(prefix(f"{path}/"))
        assert await lost == "the key expired or was deleted"
        await client.close()

    react(work)


def test_election_interoperates_with_etcdctl_elect(server, start_etcdctl):
    async def work(reactor):
        client = Client(reactor, [server.url])
        election = Election(client, "/boss", ttl=TTL)
        observer = election.observe()
        assert await observer.next() is None
        etcdctl = start_etcdctl("elect", "/boss", "ann with etcdctl")
        assert (await observer.next()).name == "ann with etcdctl"
        waiting = election.campaign("bob")
        await wait_for_contenders(reactor, client, "/boss", 2)
        assert not waiting.called
        etcdctl.send_signal(signal.SIGINT)
        held = await waiting
        assert (await observer.next()).name == "bob"
        listening = start_etcdctl("elect", "-l", "/boss")
        key, name = [await deferToThread(listening.stdout.readline) for _ in range(2)]
        assert (await client.get(key.strip())).create_revision == held.token
        assert name == "bob\n"
        await held.release()
        observer.close()
        await client.close()

    react(work)
