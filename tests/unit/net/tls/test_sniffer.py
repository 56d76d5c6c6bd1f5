"""Tests for accepting plaintext and TLS connections on one port."""

import pytest
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransportWithDisconnection

from tests.unit.net.tls.helpers import ADDRESS, Certificates, Echo, TlsSession


class Transport(StringTransportWithDisconnection):
    """A transport whose protocol can be replaced, as the sniffer does."""

    def __init__(self, protocol):
        super().__init__()
        self.protocol = protocol
        protocol.makeConnection(self)

    def abortConnection(self):
        self.loseConnection()


@pytest.fixture(scope="module")
def certificates():
    return Certificates()


@pytest.fixture
def clock():
    return Clock()


class Site:
    def __init__(self, certificates, clock, **limits):
        self.received = []
        factory = Factory.forProtocol(lambda: Echo(self.received))
        self.tls = certificates.port(certificates.settings("server"), clock, **limits)
        self.factory = self.tls.accept_plain_or_tls(factory)
        self.inner = factory

    def connect(self):
        return Transport(self.factory.buildProtocol(ADDRESS))


def test_plaintext_connection_reaches_the_inner_protocol(certificates, clock):
    site = Site(certificates, clock)
    client = site.connect()
    for data in (b"G", b"ET /"):
        client.protocol.dataReceived(data)
    assert site.received == [b"G", b"ET /"]
    assert client.value() == b"echo Gecho ET /"
    assert clock.getDelayedCalls() == []
    client.loseConnection()
    assert site.received[-1] == "gone"


def test_tls_handshake_is_detected_and_completed(certificates, clock):
    accepting, dialing = (
        certificates.port(certificates.settings(name, trusted_ca_file="ca.pem"), clock)
        for name in ("server", "peer")
    )
    meeting = TlsSession(accepting, dialing, either=True)
    assert meeting.received == [b"hello"]
    assert meeting.output == [b"echo hello"]


def test_silent_connection_is_closed_after_the_handshake_timeout(certificates, clock):
    site = Site(certificates, clock, seconds=5)
    client = site.connect()
    clock.advance(4.9)
    assert client.connected
    clock.advance(0.3)  # deadlines are rounded up to a tenth of a second
    assert not client.connected
    assert site.received == []
    assert site.tls.rejected == 0


def test_oldest_connection_that_sent_nothing_is_closed_when_too_many_are_pending(
    certificates, clock
):
    site = Site(certificates, clock, pending_max=4)
    clients = [site.connect() for _ in range(3)]
    assert [client.connected for client in clients] == [False, True, True]
    clients[1].protocol.dataReceived(b"x")
    site.connect()
    assert [client.connected for client in clients] == [False, True, True]
    clients[2].loseConnection()
    assert len(site.factory.pending) == 1


def test_stopping_the_port_closes_silent_connections_and_stops_the_wrapped_factory(
    certificates, clock
):
    site = Site(certificates, clock)
    site.factory.doStart()
    assert site.inner.numPorts == 1
    client = site.connect()
    site.factory.doStop()
    assert not client.connected
    assert site.inner.numPorts == 0


def test_connection_closes_if_inner_factory_builds_no_protocol(certificates, clock):
    site = Site(certificates, clock)
    site.inner.buildProtocol = lambda _: None
    client = site.connect()
    client.protocol.dataReceived(b"G")
    assert not client.connected
