"""Messages on an outbound TCP connection are written directly to the socket."""

import socket

import pytest
from twisted.internet.abstract import FileDescriptor
from twisted.internet.task import Clock
from twisted.internet.tcp import Client

from kvd.net.tls.settings import TlsSettings
from kvd.replica.history import HistoryCheck
from kvd.replica.transport.commands import (
    PAYLOAD_BYTES_MAX,
    BytesReceived,
    ConnectionPurpose,
)
from kvd.replica.transport.message_connection import MessageConnection
from kvd.replica.transport.message_stream import encode_batch_box
from kvd.replica.transport.outbound_connection import UNSENT_BYTES, OutboundConnection
from kvd.replica.transport.settings import PeerIdentity, PeerSettings
from tests.unit.net.tls.helpers import Certificates, TlsSession

# conda's Python lacks the name.
TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)


class Reactor:
    """A fake reactor that records writers but never reports them as writable."""

    def __init__(self):
        self.writers = set()

    def addWriter(self, writer):
        self.writers.add(writer)


@pytest.fixture
def reactor():
    return Reactor()


@pytest.fixture
def sockets():
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    theirs.setblocking(False)
    with ours, theirs:
        yield ours, theirs


@pytest.fixture
def connection(reactor, sockets):
    transport = Client.__new__(Client)  # Create the transport without connecting it.
    FileDescriptor.__init__(transport, reactor)
    transport.socket, _ = sockets
    transport.connected = True
    made = MessageConnection(
        clock=None,
        settings=PeerSettings(),
        histories=None,
        identity=PeerIdentity(1, 2, 3),
    )
    made.transport = transport
    return made


def tls_session():
    certificates, clock = Certificates(), Clock()
    return TlsSession(
        certificates.port(certificates.settings("server"), clock),
        certificates.port(TlsSettings(trusted_ca_file="ca.pem"), clock),
    )


def test_message_is_written_without_waiting_for_the_reactor(
    connection, reactor, sockets
):
    connection.send_batch(b"hello")
    assert sockets[1].recv(1000) == encode_batch_box(b"hello")
    assert reactor.writers == set()


def test_command_is_written_without_waiting_for_the_reactor(
    connection, reactor, sockets
):
    connection.send_one_way(BytesReceived, size=5)
    assert BytesReceived.commandName in sockets[1].recv(1000)
    assert reactor.writers == set()


def test_message_is_encrypted_and_written_without_waiting_for_the_reactor(
    connection, reactor, sockets
):
    session = tls_session()
    (server, _), (client, _) = session.wire.ends
    client.transport, connection.transport = connection.transport, client
    for chunk in (b"short", bytes(PAYLOAD_BYTES_MAX), b"last"):
        session.received.clear()
        connection.send_batch(chunk)
        server.dataReceived(sockets[1].recv(1 << 20))
        assert b"".join(session.received) == encode_batch_box(chunk)
    assert reactor.writers == set()


def test_data_beyond_the_socket_buffer_is_queued_in_order(connection, reactor, sockets):
    chunks = [bytes([number]) * PAYLOAD_BYTES_MAX for number in range(40)]
    for chunk in chunks:
        connection.send_batch(chunk)
    transport = connection.transport
    assert reactor.writers == {transport}
    received = b""
    while True:
        try:
            received += sockets[1].recv(1 << 20)
        except BlockingIOError:
            break
    waiting = transport.dataBuffer + b"".join(transport._tempDataBuffer)
    assert received
    assert received + waiting == b"".join(map(encode_batch_box, chunks))


def test_socket_error_on_an_immediate_write_is_left_for_the_reactor_to_handle(
    connection, reactor, sockets
):
    sockets[1].close()
    connection.send_batch(b"hello")
    assert reactor.writers == {connection.transport}


@pytest.mark.parametrize("has_tls", [False, True])
def test_kernel_queues_little_data_in_front_of_a_heartbeat(connection, has_tls):
    transport = plain = connection.transport
    if has_tls:
        transport = tls_session().wire.ends[1][0]
        transport.transport = plain
    outbound = OutboundConnection(
        clock=Clock(),
        settings=PeerSettings(),
        identity=PeerIdentity(1, 2, 3),
        histories=HistoryCheck(clock=Clock(), member_id=1),
        expected=4,
        expected_directory_id=0,
        purpose=ConnectionPurpose.MESSAGES,
    )
    with socket.socket() as plain.socket:
        outbound.makeConnection(transport)
        limit = plain.socket.getsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT)
    assert limit == UNSENT_BYTES
