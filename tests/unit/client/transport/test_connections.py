"""Tests for what a connection writes to its socket when treq sends a request."""

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.testing import MemoryReactorClock, StringTransport

from kvd.client import TLS, Limits
from kvd.client.tls import ClientTlsPolicy
from kvd.client.transport.connections import ConnectionPool
from kvd.net.endpoint import parse_endpoint


class Wire:
    """One connection of a pool, whose host name resolves to the loopback address."""

    def __init__(self, endpoint):
        self.endpoint = endpoint
        self.reactor = MemoryReactorClock()
        self.reactor.nameResolver = self
        policy = ClientTlsPolicy(TLS())
        pool = ConnectionPool(
            self.reactor,
            parse_endpoint(endpoint),
            Limits(),
            policy,
            warm_up=pytest.fail,
        )
        self.connection, self.transport = pool.take(), StringTransport()
        self.protocol = None

    def resolveHostName(self, receiver, host):
        receiver.addressResolved(IPv4Address("TCP", "127.0.0.1", 0))
        receiver.resolutionComplete()

    def get(self, target):
        """Send a request, and return the lines that were written."""
        self.transport.clear()
        self.connection.request("GET", self.endpoint + target, reactor=self.reactor)
        if self.protocol is None:
            self.protocol = self.reactor.tcpClients[0][2].buildProtocol(None)
            self.protocol.makeConnection(self.transport)
        return self.transport.value().decode().splitlines()


@pytest.mark.parametrize("host", ["kvd_1:2379", "[::1]:2379", "[fe80::1%eth0]:2379"])
def test_request_keeps_its_host_and_target(host):
    target = "/v2/keys/a%2Fb/../%FF%20~?x=a+b&y=%2B%3D%26&z="
    lines = Wire(f"http://{host}/kvd").get(target)
    assert lines == [f"GET /kvd{target} HTTP/1.1", f"Host: {host}", ""]


def test_cookies_are_not_sent_back():
    wire = Wire("http://kvd.example:2379")
    first = wire.get("/")
    response = b"HTTP/1.1 200 OK\r\nSet-Cookie: a=b\r\nContent-Length: 0\r\n\r\n"
    wire.protocol.dataReceived(response)
    assert wire.get("/") == first
