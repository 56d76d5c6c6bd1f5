"""Property test: each connection in a poll set delivers all its bytes in order."""

from errno import ECONNRESET

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from tests.unit.net.listeners.tcp_helpers import PollSetHarness, Recorder

_CONNECTIONS = 3
_numbers = st.integers(0, _CONNECTIONS - 1)
_sizes = st.sampled_from([0, 1, 9, 300, 16_384, 16_385, 70_000])
_writes = st.tuples(st.just("write"), _numbers, _sizes)
_rooms = st.tuples(st.just("room"), _numbers, st.sampled_from([0, 5, 200, 1 << 20]))
_closes = st.tuples(st.sampled_from(["close", "half", "abort"]), _numbers, st.just(0))
_ends = st.tuples(st.just("end"), _numbers, st.sampled_from([None, ECONNRESET]))
_steps = st.one_of(
    _writes,
    _rooms,
    _closes,
    _ends,
    # A request that makes the server write to its own client and to others.
    st.tuples(
        st.just("request"),
        _numbers,
        st.lists(st.one_of(_writes, _writes, _closes), max_size=5),
    ),
    st.tuples(st.sampled_from(["turn", "read", "writable"]), st.just(0), st.just(0)),
)


@implementer(IPushProducer)
class Client(Recorder):
    """A protocol that writes numbered bytes, and writes more whenever it is resumed."""

    def __init__(self, connections: PolledConnections) -> None:
        super().__init__()
        self.connections = connections
        self.written = b""
        self.ended = self.aborted = False
        self.is_there = True
        self.requests: list[list[tuple]] = []
        self.resumed = 0

    def write(self, size: int) -> None:
        if self.ended and not self.aborted:
            return  # Twisted would still send data written after a close.
        data = bytes((len(self.written) + number) % 251 for number in range(size))
        if not self.ended:
            self.written += data
        self.transport.write(data)

    def dataReceived(self, data: bytes) -> None:
        for _ in data:
            for step in self.requests.pop(0):
                self.connections.take(*step)

    def pauseProducing(self) -> None: ...

    def resumeProducing(self) -> None:
        self.resumed += 1
        if self.resumed < 4 and not self.ended:
            self.write(7)

    def stopProducing(self) -> None: ...


class PolledConnections:
    def __init__(self) -> None:
        self.talk = PollSetHarness()
        self.clients = [Client(self) for _ in range(_CONNECTIONS)]
        self.sockets = [self.talk.accept(client)[0] for client in self.clients]
        for client in self.clients:
            client.transport.registerProducer(client, True)

    def take(self, what: str, number: int, detail) -> None:
        client, socket = self.clients[number], self.sockets[number]
        if what == "write":
            client.write(detail)
        elif what == "room":
            socket.capacity = detail
        elif what == "end":
            client.is_there = False
            socket.error = detail
            socket.unread.append(b"")
        elif what == "request":
            client.requests.append(detail)
            socket.unread.append(b"x")
        elif what == "turn":
            self.talk.finish_iteration()
        elif what == "read":
            for reader in list(self.talk.reactor.readers):
                reader.doRead()
        elif what == "writable":
            self.talk.reactor.writable()
        elif not client.ended:
            client.ended = True
            client.aborted = what == "abort"
            client.transport.unregisterProducer()
            if what == "close":
                client.transport.loseConnection()
            elif what == "half":
                client.transport.loseWriteConnection()
            else:
                client.transport.abortConnection()


@given(st.lists(_steps, max_size=25))
def test_each_client_receives_all_its_bytes_in_order(steps) -> None:
    connections = PolledConnections()
    for step in steps:
        connections.take(*step)
        for client, socket in zip(
            connections.clients, connections.sockets, strict=True
        ):
            assert client.written.startswith(socket.taken)
    for socket in connections.sockets:
        socket.capacity = 1 << 30
    for _ in range(40):
        connections.talk.reactor.readable()
        connections.talk.reactor.writable()
    for client, socket in zip(connections.clients, connections.sockets, strict=True):
        assert client.written.startswith(socket.taken)
        if client.is_there and not client.aborted:
            assert socket.taken == client.written
    assert connections.talk.reactor.writers == []
