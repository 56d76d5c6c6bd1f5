"""Forwarding of TCP connections, over fake transports."""

import socket
from types import SimpleNamespace

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import capturedLogs
from zope.interface import directlyProvides

from kvd.server.proxy.endpoints import Upstreams
from kvd.server.proxy.tunnels import (
    HALF_CLOSED_SECONDS,
    TunnelFactory,
    configure_socket,
)
from tests.unit.server.proxy.wires import Wire

A, B = "http://a:1", "http://b:1"


class Proxy:
    """A tunnel factory whose members accept, refuse or ignore connections."""

    def __init__(self, connections_max=100, read_seconds=0.0):
        self.clock = Clock()
        self.down, self.silent, self.own = set(), set(), set()
        self.dialed, self.members, self.canceled = [], [], []
        endpoints = Upstreams(
            clock=self.clock, shuffle=lambda urls: None, failure_wait_seconds=5
        )
        endpoints.replace([A, B])
        self.factory = TunnelFactory(
            clock=self.clock,
            endpoints=endpoints,
            connect=lambda url: SimpleNamespace(connect=lambda f: self._dial(url, f)),
            connections_max=connections_max,
            read_seconds=read_seconds,
            write_milliseconds=0,
        )

    def _dial(self, url, factory):
        self.dialed.append(url)
        factory.doStart()
        if url in self.down:
            return fail(Refused())
        if url in self.silent:
            return Deferred(self.canceled.append)
        peer = StringTransport().getHost() if url in self.own else None
        self.members.append(Wire(factory.buildProtocol(None), self.clock, peer))
        return succeed(self.members[-1].protocol)

    def client(self, host="10.0.0.1"):
        protocol = self.factory.buildProtocol(IPv4Address("TCP", host, 1))
        return protocol and Wire(protocol, self.clock)


def test_bytes_are_forwarded_unchanged_in_both_directions():
    proxy = Proxy()
    client, (member,) = proxy.client(), proxy.members
    client.protocol.dataReceived(b"\x16\x03\x01")
    member.protocol.dataReceived(b"\xff\x00")
    assert (member.value(), client.value()) == (b"\x16\x03\x01", b"\xff\x00")


def test_new_connection_emits_no_log_event():
    proxy = Proxy()
    with capturedLogs() as events:
        proxy.client()
    assert not events


def test_connections_are_spread_over_the_members():
    proxy = Proxy()
    for _ in range(4):
        proxy.client()
    assert proxy.dialed == [A, B, A, B]


def test_failed_member_is_skipped_without_failing_the_client():
    proxy = Proxy()
    proxy.down.add(A)
    clients = [proxy.client() for _ in range(3)]
    assert proxy.dialed == [A, B, B, B]
    assert [client.state for client in clients] == ["open"] * 3


def test_client_is_closed_if_all_members_fail_and_served_as_soon_as_one_is_back():
    proxy = Proxy()
    proxy.down |= {A, B}
    assert proxy.client().state == "closed"
    proxy.down.remove(B)
    assert proxy.client().state == "open"
    proxy.clock.advance(0)
    factory = proxy.factory
    assert (factory.dropped, factory.forwarded, factory.connection_count) == (1, 1, 1)


def test_url_that_leads_to_the_proxy_itself_is_dialed_only_once():
    proxy = Proxy()
    proxy.own.add(A)
    client = proxy.client()
    looped, member = proxy.members
    proxy.clock.advance(0)
    client.protocol.dataReceived(b"request")
    assert (looped.state, client.state) == ("aborted", "open")
    assert member.value() == b"request"
    proxy.down.add(B)
    assert proxy.client().state == "closed"
    assert proxy.dialed == [A, B, B]


def test_client_is_not_read_until_a_member_accepts_and_may_leave_before():
    proxy = Proxy()
    proxy.silent.add(A)
    client = proxy.client()
    assert client.producerState == "paused"
    client.protocol.connectionLost()
    assert (len(proxy.canceled), proxy.dialed) == (1, [A])
    assert proxy.factory.endpoints.available() == (A, B)


def test_each_side_applies_backpressure_to_the_other():
    proxy = Proxy()
    client, (member,) = proxy.client(), proxy.members
    assert (client.producer, member.producer) == (member, client)
    assert client.producerState == "producing"


def test_half_closed_client_gets_responses_until_the_member_goes_silent():
    proxy = Proxy()
    client, (member,) = proxy.client(), proxy.members
    client.protocol.readConnectionLost()
    assert member.state == "half-closed"
    for _ in range(3):
        proxy.clock.advance(HALF_CLOSED_SECONDS - 1)
        member.protocol.dataReceived(b"x")
    assert (client.state, client.value()) == ("open", b"xxx")
    proxy.clock.advance(HALF_CLOSED_SECONDS)
    assert (client.state, member.state) == ("aborted", "aborted")


@pytest.mark.parametrize("event", ["readConnectionLost", "connectionLost"])
def test_client_is_closed_gracefully_when_the_member_closes(event):
    proxy = Proxy()
    client, (member,) = proxy.client(), proxy.members
    getattr(member.protocol, event)()
    assert (client.state, client.producer) == ("closed", None)
    proxy.clock.advance(0)
    assert (proxy.factory.connection_count, proxy.clock.getDelayedCalls()) == (0, [])


@pytest.mark.parametrize(("seconds", "state"), [(0, "open"), (10, "aborted")])
def test_silent_member_is_disconnected_only_with_a_read_timeout(seconds, state):
    proxy = Proxy(read_seconds=seconds)
    client = proxy.client()
    proxy.clock.advance(3600)
    assert client.state == state


def test_one_address_cannot_lock_others_out():
    proxy = Proxy(connections_max=3)
    greedy = [proxy.client() for _ in range(4)]
    assert greedy.pop() is None
    assert proxy.client("10.0.0.2").state == "open"
    assert [client.state for client in greedy] == ["aborted", "open", "open"]
    assert proxy.client() is None


def test_drain_forwards_responses_but_no_requests_until_its_deadline():
    proxy = Proxy()
    clients = [proxy.client(), proxy.client()]
    drained = proxy.factory.drain(5)
    clients[0].protocol.dataReceived(b"request")
    proxy.members[0].protocol.dataReceived(b"response")
    proxy.members[0].protocol.readConnectionLost()
    proxy.clock.advance(4)
    assert (proxy.members[0].value(), clients[0].value()) == (b"", b"response")
    assert not drained.called
    proxy.clock.advance(1)
    assert [client.state for client in clients] == ["closed", "aborted"]
    assert drained.called


def test_member_sockets_detect_a_dead_host():
    with socket.socket() as handle:
        transport = SimpleNamespace(getHandle=lambda: handle)
        directlyProvides(transport, ITCPTransport)
        configure_socket(transport, 5000)
        assert handle.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 5000
