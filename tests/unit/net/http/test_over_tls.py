"""Tests for how HTTP connections close when they use real TLS."""

import pytest
from twisted.internet.protocol import Factory, Protocol

from kvd.net.http2 import frames
from kvd.net.tls.settings import TlsSettings
from tests.support.garbage import classes_in_cycles
from tests.unit.frontend.grpc.calls import GrpcPort
from tests.unit.net.tls.helpers import ADDRESS, Certificates, FakeEndpoint, Wire


class Browser(Protocol):
    """A client protocol that records everything it receives."""

    def __init__(self):
        self.output = b""

    def dataReceived(self, data):
        self.output += data


@pytest.fixture(scope="module")
def certificates():
    return Certificates()


def connect(port, certificates):
    """Connect to the port over TLS, and return the client and the in-memory wire."""
    secured = certificates.port(certificates.settings("server"), port.clock)
    dialing = certificates.port(TlsSettings(trusted_ca_file="ca.pem"), port.clock)
    plain = FakeEndpoint()
    made = []
    attempt = dialing.endpoint(plain, "localhost").connect(Factory.forProtocol(Browser))
    attempt.addCallback(made.append)
    wire = Wire(
        secured.accept(port.site).buildProtocol(ADDRESS),
        plain.factory.buildProtocol(ADDRESS),
        port.clock,
    )
    wire.carry()
    (browser,) = made
    return browser, wire


def test_closing_an_idle_tls_connection_does_not_wait_for_the_clients_close_notify(
    make_port, certificates
):
    # A pooled client only touches its connection when reusing it, which may be never.
    port = make_port(idle_timeout=5000)
    browser, wire = connect(port, certificates)
    browser.transport.write(b"GET /version HTTP/1.1\r\nHost: kvd\r\n\r\n")
    wire.carry()
    assert browser.output.startswith(b"HTTP/1.1 200 OK\r\n")
    (_, below), _ = wire.ends
    for _ in range(7):
        assert not below.disconnecting
        port.clock.advance(1)
        if below.disconnecting:
            break
    assert below.disconnecting
    wire.end()
    assert not port.site.connections


def test_response_is_sent_completely_before_the_tls_connection_closes(
    make_port, certificates
):
    browser, wire = connect(make_port(), certificates)
    (_, below), _ = wire.ends
    request = b"GET /version HTTP/1.1\r\nHost: kvd\r\nConnection: close\r\n\r\n"
    browser.transport.write(request)
    wire.carry()
    assert below.disconnecting
    assert browser.output.endswith(b"}")


@pytest.mark.parametrize(
    "request_line", ["", "GET /version HTTP/1.1\r\nHost: kvd\r\n\r\n"]
)
def test_client_that_sends_close_notify_still_gets_its_response(
    make_port, certificates, request_line
):
    port = make_port()
    browser, wire = connect(port, certificates)
    client = browser.transport.getHandle()
    if request_line:
        client.send(request_line.encode())
    client.shutdown()
    (server, below), _ = wire.ends
    server.dataReceived(client.bio_read(1 << 16))
    wire.carry()
    assert browser.output[:15] == (b"HTTP/1.1 200 OK" if request_line else b"")
    assert below.disconnecting
    wire.end()
    assert not port.site.connections


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /version HTTP/1.1\r\nHost: kvd\r\n\r\n",
        frames.PREFACE + frames.settings({}),
    ],
    ids=["HTTP/1", "HTTP/2"],
)
def test_lost_tls_connection_leaves_no_reference_cycle(certificates, sent):
    port = GrpcPort()

    def connect_and_leave():
        browser, wire = connect(port, certificates)
        browser.transport.write(sent)
        wire.carry()
        assert browser.output
        wire.end()
        port.settle()

    assert "WriteBuffer" not in classes_in_cycles(connect_and_leave)
