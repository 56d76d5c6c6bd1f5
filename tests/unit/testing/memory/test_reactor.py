"""Tests the in-memory reactor's TCP support for applications."""

from io import BytesIO

import pytest
import treq
from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import (
    clientFromString,
    connectProtocol,
    serverFromString,
)
from twisted.internet.interfaces import (
    IConnector,
    IDelayedCall,
    IHalfCloseableProtocol,
    IListeningPort,
    IReactorPluggableNameResolver,
    IReactorTCP,
    IReactorTime,
    ITCPTransport,
)
from twisted.internet.protocol import ClientFactory, Factory, Protocol
from twisted.internet.task import Cooperator
from twisted.web.client import Agent, FileBodyProducer, HTTPConnectionPool
from twisted.web.resource import Resource
from twisted.web.server import Site
from zope.interface import implementer
from zope.interface.verify import verifyObject

from kvd.testing import InMemoryCluster
from kvd.testing.pipes import IN_FLIGHT_BYTES_MAX


class RecordingProtocol(Protocol):
    """A protocol that records the received data and the reason for disconnection."""

    def __init__(self):
        self.received = b""
        self.ended = None
        self.made = Deferred()

    def connectionMade(self):
        self.made.callback(self)

    def dataReceived(self, data):
        self.received += data

    def connectionLost(self, reason):
        self.ended = reason.type


@implementer(IHalfCloseableProtocol)
class HalfCloseableProtocol(RecordingProtocol):
    """A half-closeable protocol that records which directions have closed."""

    write_closed = read_closed = False

    def readConnectionLost(self):
        self.read_closed = True

    def writeConnectionLost(self):
        self.write_closed = True


class ConnectionPair:
    """Both ends of a connection."""

    def __init__(self, member, kind=RecordingProtocol):
        self.server, self.client = kind(), kind()
        self.port = member.reactor.listenTCP(
            0, Factory.forProtocol(lambda: self.server)
        )
        self.factory = RecordingFactory(self.client)
        self.connector = member.reactor.connectTCP(
            "localhost", self.port.getHost().port, self.factory
        )
        member.settle()


class RecordingFactory(ClientFactory):
    noisy = False

    def __init__(self, protocol):
        self.protocol = lambda: protocol
        self.failed = self.lost = None

    def clientConnectionFailed(self, connector, reason):
        self.failed = reason.type

    def clientConnectionLost(self, connector, reason):
        self.lost = reason.type


@pytest.fixture
def ends(member):
    ends = ConnectionPair(member)
    yield ends
    for item in (ends.client, ends.server):
        item.transport.loseConnection()
    ends.port.stopListening()


def test_data_flows_in_both_directions(member, ends):
    ends.client.transport.write(b"ping")
    ends.server.transport.writeSequence([b"po", b"ng"])
    ends.client.transport.write(b"")
    member.settle()

    assert (ends.server.received, ends.client.received) == (b"ping", b"pong")
    peer, host = ends.server.transport.getPeer(), ends.client.transport.getHost()
    assert peer == host
    assert ends.client.transport.getPeer() == ends.server.transport.getHost()
    assert ends.client.transport.getTcpNoDelay()
    assert not ends.client.transport.getTcpKeepAlive()
    ends.client.transport.setTcpNoDelay(True)
    ends.client.transport.setTcpKeepAlive(True)


def test_data_written_before_closing_a_connection_still_arrives(member, ends):
    ends.client.transport.write(b"bye")
    ends.client.transport.loseConnection()
    ends.client.transport.write(b"nobody hears this")
    member.settle()

    assert ends.server.received == b"bye"
    assert ends.server.ended is ends.client.ended is error.ConnectionDone
    assert ends.factory.lost is error.ConnectionDone


def test_an_abort_breaks_the_connection_for_the_other_side(member, ends):
    ends.server.transport.abortConnection()
    member.settle()

    assert ends.server.ended is error.ConnectionAborted
    assert ends.client.ended is error.ConnectionLost


def test_connector_disconnect_closes_the_connection(member, ends):
    ends.connector.disconnect()
    member.settle()

    assert ends.server.ended is error.ConnectionDone


def test_paused_port_queues_connections_until_resumed(member):
    servers = [RecordingProtocol(), RecordingProtocol()]
    waiting = iter(servers)
    port = member.reactor.listenTCP(0, Factory.forProtocol(lambda: next(waiting)))
    port.stopReading()
    clients = [RecordingProtocol(), RecordingProtocol()]
    for client in clients:
        where = "localhost", port.getHost().port
        member.reactor.connectTCP(*where, RecordingFactory(client))
    member.settle()
    clients[0].transport.abortConnection()
    clients[1].transport.write(b"early")
    member.settle()
    port.startReading()
    member.settle()

    assert [item.received for item in servers] == [b"early", b""]
    assert clients[0].ended is error.ConnectionAborted
    clients[1].transport.loseConnection()
    port.stopListening()
    member.settle()


def test_connection_can_be_half_closed(member):
    ends = ConnectionPair(member, HalfCloseableProtocol)
    ends.client.transport.write(b"question")
    ends.client.transport.loseWriteConnection()
    ends.client.transport.loseWriteConnection()
    member.settle()
    assert ends.client.write_closed
    assert ends.server.read_closed
    assert ends.client.ended is ends.server.ended is None

    ends.server.transport.write(b"answer")
    ends.server.transport.loseWriteConnection()
    member.settle()

    assert ends.client.received == b"answer"
    assert ends.client.ended is ends.server.ended is error.ConnectionDone
    ends.port.stopListening()


def test_writing_to_a_closed_peer_closes_the_connection(member, ends):
    ends.client.transport.loseConnection()
    ends.server.transport.write(b"too late")
    member.settle()

    assert ends.client.received == b""
    assert ends.server.ended in {error.ConnectionDone, error.ConnectionLost}


def test_paused_reader_pauses_a_push_producer(member, ends):
    ends.client.transport.pauseProducing()
    producer = Producer(ends.server.transport)
    ends.server.transport.registerProducer(producer, True)
    producer.resumeProducing()
    member.settle()
    assert producer.paused
    assert ends.client.received == b""
    assert IN_FLIGHT_BYTES_MAX < producer.made < 2 * IN_FLIGHT_BYTES_MAX

    ends.client.transport.resumeProducing()
    member.settle()

    assert producer.made > 2 * IN_FLIGHT_BYTES_MAX
    ends.server.transport.loseConnection()  # the close waits for the producer
    ends.server.transport.unregisterProducer()
    member.settle()
    assert len(ends.client.received) == producer.made
    assert ends.client.ended is error.ConnectionDone


class Producer:
    """Writes until it is paused, and a quarter of a megabyte at most."""

    def __init__(self, transport):
        self._transport = transport
        self.made = 0
        self.paused = self.stopped = False

    def resumeProducing(self):
        self.paused = False
        while not self.paused and self.made < 4 * IN_FLIGHT_BYTES_MAX:
            self.made += 1024
            self._transport.write(b"x" * 1024)

    def pauseProducing(self):
        self.paused = True

    def stopProducing(self):
        self.stopped = True


def test_a_producer_is_stopped_when_the_connection_breaks(member, ends):
    producer = Producer(ends.server.transport)
    ends.server.transport.registerProducer(producer, True)
    with pytest.raises(RuntimeError, match="already"):
        ends.server.transport.registerProducer(producer, True)
    ends.client.transport.abortConnection()
    member.settle()

    assert producer.stopped
    late = Producer(ends.server.transport)
    ends.server.transport.registerProducer(late, True)
    assert late.stopped


class Greeting(Resource):
    isLeaf = True

    def render_GET(self, request):
        return b"hello " + request.getClientAddress().host.encode()


class PullProducer:
    """A pull producer that writes one chunk each time it is resumed."""

    def __init__(self, transport, chunks):
        self._transport = transport
        self.left = chunks

    def resumeProducing(self):
        if self.left:
            self.left -= 1
            self._transport.write(b"y" * 1024)
        else:
            self._transport.unregisterProducer()

    def stopProducing(self):
        self.left = 0


def test_pull_producer_produces_only_as_fast_as_the_peer_reads(member, ends):
    ends.client.transport.pauseProducing()
    pulled = PullProducer(ends.server.transport, 300)
    ends.server.transport.registerProducer(pulled, False)
    member.settle()
    assert 100 < pulled.left < 300

    ends.client.transport.resumeProducing()
    member.settle()
    assert len(ends.client.received) == 300 * 1024


def test_in_memory_web_server_is_reachable_with_treq(member):
    site = Site(Greeting(), reactor=member.reactor)
    port = member.reactor.listenTCP(8080, site)
    pool = HTTPConnectionPool(member.reactor)
    client = treq.client.HTTPClient(Agent(member.reactor, pool=pool))

    async def send_request():
        response = await client.get("http://localhost:8080/")
        return await response.content()

    assert member.result_of(send_request()) == b"hello 127.0.0.1"
    member.result_of(pool.closeCachedConnections())
    port.stopListening()
    site.stopFactory()
    member.settle()


def test_treq_sends_request_bodies_using_the_in_memory_reactors_cooperator(member):
    reactor = member.reactor
    cooperator = Cooperator(scheduler=lambda call: reactor.callLater(0, call))
    client = treq.client.HTTPClient(
        Agent(reactor),
        data_to_body_producer=lambda data: FileBodyProducer(
            BytesIO(data), cooperator=cooperator
        ),
    )

    async def put():
        url = f"{member.url}/v2/keys/a"
        response = await client.put(url, data={"value": "1"})
        return await response.json()

    assert member.result_of(put())["node"]["value"] == "1"


def test_reactor_provides_the_twisted_interfaces(member, ends):
    for interface in (IReactorTime, IReactorTCP, IReactorPluggableNameResolver):
        assert verifyObject(interface, member.reactor)
    assert verifyObject(ITCPTransport, ends.client.transport)
    assert verifyObject(IListeningPort, ends.port)
    assert verifyObject(IConnector, ends.connector)
    timer = member.reactor.callLater(5, print)
    assert verifyObject(IDelayedCall, timer)
    timer.cancel()


def test_twisted_string_endpoints_work_in_memory(member):
    server, client = RecordingProtocol(), RecordingProtocol()

    async def connect():
        listening = serverFromString(member.reactor, "tcp:7000")
        port = await listening.listen(Factory.forProtocol(lambda: server))
        connecting = clientFromString(member.reactor, "tcp:localhost:7000")
        await connectProtocol(connecting, client)
        client.transport.write(b"hello")
        client.transport.loseConnection()
        await port.stopListening()

    member.result_of(connect())
    member.settle()
    assert server.received == b"hello"


def test_cluster_uses_no_sockets_or_threads(monkeypatch):
    def refuse(*_, **__):
        raise AssertionError("not in memory")

    monkeypatch.setattr("socket.socket.__init__", refuse)
    monkeypatch.setattr("threading.Thread.start", refuse)
    with InMemoryCluster() as cluster:
        client = cluster.client()
        cluster.result_of(client.set("/a", "1"))
        cluster.drop_leader().restart()
        assert cluster.result_of(client.get("/a", quorum=True)).node.value == "1"


def test_port_without_a_listener_refuses_connections(member):
    for host, port in (("localhost", 1), ("m1", 1), ("10.9.9.9", 1)):
        factory = RecordingFactory(RecordingProtocol())
        member.reactor.connectTCP(host, port, factory)
        member.settle()
        assert factory.failed is error.ConnectionRefusedError


def test_unknown_host_name_fails_to_resolve(member):
    with pytest.raises(error.DNSLookupError):
        member.result_of(Agent(member.reactor).request(b"GET", b"http://m7:2379/"))


def test_port_cannot_be_bound_twice(member):
    first = member.reactor.listenTCP(8080, Factory())
    with pytest.raises(error.CannotListenError):
        member.reactor.listenTCP(8080, Factory())

    member.result_of(first.stopListening())
    member.result_of(first.stopListening())
    member.reactor.listenTCP(8080, Factory()).stopListening()


def test_connection_is_closed_if_the_factory_builds_no_protocol(member):
    class Closed(Factory):
        def buildProtocol(self, addr):
            return None

    port = member.reactor.listenTCP(0, Closed())
    client = RecordingProtocol()
    factory = RecordingFactory(client)
    member.reactor.connectTCP("localhost", port.getHost().port, factory)
    member.settle()

    assert factory.lost is error.ConnectionLost
    port.stopListening()


def test_connection_attempt_times_out(member):
    member.isolate(clients=True)
    factory = RecordingFactory(RecordingProtocol())
    member.reactor.connectTCP("m1", 2379, factory, timeout=3)
    member.advance(3.1)

    assert factory.failed is error.TimeoutError
    member.heal()
    member.settle()
    assert factory.protocol().ended is None  # the late connection is dropped


def test_connection_attempt_can_be_canceled(member):
    member.isolate(clients=True)
    factory = RecordingFactory(RecordingProtocol())
    member.reactor.connectTCP("m1", 2379, factory).disconnect()

    assert factory.failed is error.UserError
    member.heal()
    member.settle()


def test_call_from_thread_runs_in_a_later_iteration(member):
    called = []
    member.reactor.callFromThread(called.append, 1)
    assert not called

    member.settle()
    assert called == [1]


def test_name_resolver_can_be_replaced(member):
    own = member.reactor.nameResolver
    assert member.reactor.installNameResolver(own) is own
