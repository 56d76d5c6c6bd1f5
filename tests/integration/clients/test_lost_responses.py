"""
A write that loses its response raises ``OutcomeUnknown``, never ``NoResponse``.

The latter promises that the request had no effect. The blocking and asyncio clients
forward to the Twisted client, so the table covers that one too.
"""

import inspect
import re
import selectors
import socket
from contextlib import closing, suppress
from functools import partial
from socketserver import ThreadingTCPServer
from threading import Thread

import pytest

from kvd.client import Limits, NoResponse, OutcomeUnknown, sync, v3
from tests.integration.clients.flavors import FLAVORS
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import (
    HOST,
    Implementation,
    kill_all,
    single_member,
    start_all,
)

TIMEOUT_SECONDS = 0.2
WRITE_REQUEST = rb"(?i)/(put|deleterange|compaction|revoke)|request_?(put|delete)"


class LossyRelay(ThreadingTCPServer):
    """Forwards every request, but no response once a request matches ``trigger``."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__((HOST, 0), None)
        self.url = f"http://{HOST}:{self.server_address[1]}"
        self.trigger = None
        self.is_losing = False
        self._port = port

    def finish_request(self, client, _address):
        with (
            suppress(OSError),
            socket.create_connection((HOST, self._port)) as member,
            selectors.DefaultSelector() as selector,
        ):
            for connection in (client, member):
                selector.register(connection, selectors.EVENT_READ)
            while True:
                (ready, _), *_ = selector.select()
                if not (data := ready.fileobj.recv(1 << 16)):
                    return
                if ready.fileobj is client:
                    if self.trigger and re.search(self.trigger, data):
                        self.is_losing = True
                    member.sendall(data)
                elif not self.is_losing:
                    client.sendall(data)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    server = single_member(Implementation.KVD, tmp_path_factory.mktemp("member"))
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def relay(member):
    with LossyRelay(member.port) as relay:
        Thread(target=relay.serve_forever, args=(0.01,)).start()
        yield relay
        relay.shutdown()


@pytest.fixture(params=["blocking", "asyncio"])
def flavor(request, relay):
    flavor = FLAVORS[request.param](
        endpoints=relay.url,
        namespace=f"{request.node.name}:",
        limits=Limits(release_seconds=TIMEOUT_SECONDS),
    )
    with closing(flavor):
        yield flavor


def discard_item(client, call):
    queue = client.queue("queue", attempts_max=1)
    call(queue.put, "item")
    (item,) = call(queue.items)
    return partial(queue.discard, item)


def requeue_item(client, call):
    queue = client.queue("queue", attempts_max=1)
    call(queue.put, "failing")
    call(call(queue.take).release)
    call(queue.put, "next")
    call(call(queue.take).done)
    (item,) = call(queue.failed)
    return partial(queue.requeue, item)


def finish_delivery(client, call):
    topic = client.topic("topic")
    subscription = call(topic.durable, "reader")
    call(topic.publish, "message")
    return partial(subscription.done, call(subscription.next))


WRITES = {
    "Barrier.block": lambda client, _: client.barrier("barrier").block,
    "Barrier.release": lambda client, _: client.barrier("barrier").release,
    "Client.call": lambda client, _: partial(client.call, "kv/put", {"key": "aw=="}),
    "Client.compact": lambda client, call: partial(
        client.compact, call(client.put, "key", "")
    ),
    "Client.delete": lambda client, _: partial(client.delete, "key"),
    "Client.put": lambda client, _: partial(client.put, "key", ""),
    "Client.txn": lambda client, _: partial(client.txn, then=[v3.Put("key", "")]),
    "Counter.add": lambda client, _: client.counter("counter").add,
    "DurableSubscription.done": finish_delivery,
    "Entered.leave": lambda client, call: (
        call(client.double_barrier("b", 1).enter).leave
    ),
    "Queue.discard": discard_item,
    "Queue.put": lambda client, _: partial(client.queue("queue").put, "item"),
    "Queue.requeue": requeue_item,
    "Topic.forget": lambda client, _: partial(client.topic("topic").forget, "reader"),
    "Topic.publish": lambda client, _: partial(
        client.topic("topic").publish, "message"
    ),
}
"""For each writing method, a function that prepares a call of it."""

EXEMPT = {
    "writes nothing": """
        Barrier.is_blocked Barrier.wait Client.config Client.contenders Client.get
        Client.history Client.members Client.range Client.scan Client.sync Client.watch
        Config.changes Counter.value Election.leader Election.observe Instances.changes
        Queue.failed Queue.items Queue.size Registration.wait_registered
        ServiceRegistry.instances Stream.next Topic.subscribe _Losable.wait_lost
    """,
    "only creates a recipe": """
        Client.barrier Client.counter Client.double_barrier Client.election Client.queue
        Client.registry Client.topic
    """,
    "acquires something, which a failed call releases or leaves to expire": """
        Client.lease Client.lock Client.locked Client.read_lock Client.semaphore
        Client.write_lock DoubleBarrier.enter Election.campaign Election.lead
        Held.acquire Queue.take ServiceRegistry.register
    """,
    "releases something that otherwise expires": """
        Claim.release Client.close Held.release Lease.release Registration.stop
    """,
    "at most creates the position that a repeated call would use": "Topic.durable",
    "has no timeout; tests/unit/client/recipes/test_queue.py covers it": "Claim.done",
}
"""The other methods, by the reason that they have no row in ``WRITES``."""


@pytest.mark.parametrize("method", WRITES)
def test_write_that_loses_its_response_has_an_unknown_outcome(method, flavor, relay):
    write = WRITES[method](flavor.client, flavor.call)
    relay.trigger = WRITE_REQUEST
    # On a busy machine, a call can time out before it has sent its write.
    for timeout in (TIMEOUT_SECONDS, 10 * TIMEOUT_SECONDS, WAIT_TIMEOUT_SECONDS):
        with pytest.raises(OutcomeUnknown):
            flavor.call(write, timeout=timeout)
        if relay.is_losing:
            return
    pytest.fail("the write was never sent")


def test_read_that_loses_its_response_had_no_effect(flavor, relay):
    relay.is_losing = True
    with pytest.raises(NoResponse):
        flavor.call(flavor.client.get, "key", timeout=TIMEOUT_SECONDS)


def test_every_client_method_loses_a_response_or_is_exempt():
    methods = {
        method.__qualname__
        for _, kind in inspect.getmembers(sync, inspect.isclass)
        for _, method in inspect.getmembers(kind, inspect.isfunction)
        if method.__module__ == sync.__name__ and not method.__name__.startswith("_")
    }
    assert methods == {*WRITES, *" ".join(EXEMPT.values()).split()}
