"""Tests for resolving host names and connecting to them."""

import socket
from queue import SimpleQueue
from threading import Event, current_thread

import pytest
from twisted.internet._resolver import GAIResolver
from twisted.internet.address import IPv4Address
from twisted.internet.error import (
    ConnectError,
    ConnectingCancelledError,
    DNSLookupError,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from kvd.bootstrap.discovery.transport import make_v2_agent, make_v3_agent
from kvd.config import Config
from kvd.net.hosts import ATTEMPT_DELAY_SECONDS, HostEndpoint, resolve
from kvd.net.listeners.listeners import endpoint
from tests.support.polling import WAIT_TIMEOUT_SECONDS

ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]


class Network(MemoryReactorClock):
    """A reactor on which every name has the given addresses."""

    def __init__(self, addresses=ADDRESSES):
        super().__init__()
        self.nameResolver, self.addresses = self, addresses
        self.names, self.outcomes = [], []

    def resolveHostName(self, receiver, host):
        self.names.append(host)
        for address in self.addresses:
            receiver.addressResolved(IPv4Address("TCP", address, 0))
        receiver.resolutionComplete()

    def dial(self):
        pending = HostEndpoint(self, "host", 5).connect(Factory.forProtocol(Protocol))
        return pending.addBoth(self.outcomes.append)

    def tried(self):
        return [client[0] for client in self.tcpClients]

    def refuse(self, number):
        failure = Failure(ConnectError())
        self.tcpClients[number][2].clientConnectionFailed(None, failure)
        self.advance(0)


def get(agent, url):
    return agent.request(b"GET", url.encode())


CALLERS = {
    "peer": lambda net, host: endpoint(net, f"http://{host}:5").connect(Factory()),
    "v2 discovery": lambda net, host: get(make_v2_agent(net, ""), f"http://{host}/"),
    "v2 over TLS": lambda net, host: get(make_v2_agent(net, ""), f"https://{host}/"),
    "discovery proxy": lambda net, host: get(
        make_v2_agent(net, f"http://{host}:3128"), "http://elsewhere/"
    ),
    "v3 discovery": lambda net, host: get(
        make_v3_agent(net, Config()), f"https://{host}:5/"
    ),
}


@pytest.mark.parametrize("host", ["etcd_1", "db--prod.svc"])
@pytest.mark.parametrize("caller", CALLERS)
def test_names_that_idna_2008_rejects_are_connected_to(caller, host):
    network = Network()
    CALLERS[caller](network, host)
    assert (network.names, network.tried()) == ([host], ADDRESSES[:1])


def test_unknown_name_is_a_lookup_error():
    network = Network([])
    network.dial()
    assert network.outcomes[0].check(DNSLookupError)


def test_silent_address_delays_the_next_one_only_briefly():
    network = Network()
    network.dial()
    network.advance(ATTEMPT_DELAY_SECONDS)
    assert network.tried() == ADDRESSES[:2]
    network.tcpClients[1][2].buildProtocol(None).makeConnection(StringTransport())
    assert isinstance(network.outcomes[0], Protocol)
    assert network.connectors[0].stoppedConnecting
    assert network.getDelayedCalls() == []


def test_slow_address_still_connects_after_later_ones_have_failed():
    network = Network(ADDRESSES[:2])
    network.dial()
    network.advance(ATTEMPT_DELAY_SECONDS)
    network.refuse(1)
    network.tcpClients[0][2].buildProtocol(None).makeConnection(StringTransport())
    assert isinstance(network.outcomes[0], Protocol)


def test_tls_handshake_survives_the_cancellation_of_a_silent_address():
    network, transport = Network(), StringTransport()
    CALLERS["v3 discovery"](network, "host")
    network.advance(ATTEMPT_DELAY_SECONDS)
    silent, connected = (client[2] for client in network.tcpClients)
    silent.doStart()
    connected.doStart()
    connected.buildProtocol(None).makeConnection(transport)
    silent.doStop()  # A real reactor does this when it stops connecting.
    network.advance(0)
    assert transport.value()
    assert not transport.disconnecting


def test_refused_addresses_are_skipped_at_once_until_none_is_left():
    network = Network()
    network.dial()
    for number in range(3):
        network.refuse(number)
    assert network.tried() == ADDRESSES
    assert network.outcomes[0].check(ConnectError)


def test_cancellation_stops_all_attempts():
    network = Network()
    pending = network.dial()
    network.advance(ATTEMPT_DELAY_SECONDS)
    pending.cancel()
    assert [connector.stoppedConnecting for connector in network.connectors] == [1, 1]
    assert network.outcomes[0].check(ConnectingCancelledError)
    assert network.getDelayedCalls() == []


def test_hanging_lookups_share_one_thread_that_does_not_delay_an_exit(monkeypatch):
    threads, responded, calls, found = [], Event(), SimpleQueue(), []

    def getaddrinfo(*_, **__):
        threads.append(current_thread())
        responded.wait(WAIT_TIMEOUT_SECONDS)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("10.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    reactor = MemoryReactorClock()
    reactor.nameResolver = GAIResolver(reactor, getThreadPool=pytest.fail)
    reactor.callFromThread = calls.put
    resolve(reactor, "peer").addErrback(lambda _: None).cancel()
    for _ in range(2):
        resolve(reactor, "peer").addCallback(found.append)
    assert not threads  # twistd may still fork.
    reactor.advance(0)
    responded.set()
    calls.get(timeout=WAIT_TIMEOUT_SECONDS)()
    assert found == [["10.0.0.1"]] * 2
    assert [thread.daemon for thread in threads] == [True]
    resolve(reactor, "peer")  # The result is not cached.
    reactor.advance(0)
    calls.get(timeout=WAIT_TIMEOUT_SECONDS)()
    assert len(threads) == 2
