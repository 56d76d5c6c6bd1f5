"""Listening ports with real sockets: accepting bursts, keepalive and IPv6."""

import contextlib
import select
import socket

import pytest
from twisted.internet.pollreactor import PollReactor
from twisted.internet.protocol import Factory, Protocol

from kvd.net.listeners.listeners import ListenerGroup
from kvd.net.listeners.tcp import ACCEPTS_MAX, ACCEPTS_WHILE_BEHIND
from tests.support.servers import HOST, free_ports


class Site(Factory):
    """Listens on a private reactor, whose clock advances by a second for each read."""

    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self._cleanup = cleanup
        self.accepted: list[Protocol] = []
        self.reads: list[bytes] = []
        self.reactor = PollReactor()
        self.reactor.seconds = lambda: float(len(self.reads))
        (self.port,) = free_ports(1)
        cleanup.callback(self.reactor.waker.connectionLost, None)
        cleanup.callback(self.reactor.disconnectAll)

    def buildProtocol(self, addr):
        protocol = Protocol()
        protocol.dataReceived = self.reads.append
        self.accepted.append(protocol)
        return protocol

    def listen(self, *hosts: str) -> None:
        urls = tuple(f"http://{host}:{self.port}" for host in hosts)
        self.group = ListenerGroup(self.reactor, "urls", urls)
        assert self.group.open() == []
        self.group.accept(self)

    def connect(self, host: str = HOST) -> socket.socket:
        return self._cleanup.enter_context(socket.create_connection((host, self.port)))

    def iterate(self) -> int:
        """Run one reactor iteration, and return how many connections it accepted."""
        before = len(self.accepted)
        self.reactor.doIteration(60)
        return len(self.accepted) - before


@pytest.fixture
def site():
    with contextlib.ExitStack() as cleanup:
        yield Site(cleanup)


@pytest.fixture
def ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")


def test_burst_of_connections_is_accepted_over_several_iterations(site):
    site.listen(HOST)
    for _ in range(3 * ACCEPTS_MAX):
        site.connect()
    assert site.iterate() == site.iterate() == site.iterate() == ACCEPTS_MAX


def test_port_accepts_fewer_connections_while_input_waits_to_be_read(site):
    site.listen(HOST)
    for _ in range(5):
        site.connect().sendall(b"hello")
    assert site.iterate() == 5
    site.iterate()
    for _ in range(ACCEPTS_MAX):
        site.connect()
    assert site.iterate() == ACCEPTS_WHILE_BEHIND


@pytest.mark.parametrize("is_macos", [False, True])
def test_accepted_connections_have_tcp_keepalive(site, monkeypatch, is_macos):
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    if is_macos:
        monkeypatch.setattr(socket, "TCP_KEEPALIVE", options[0], raising=False)
        monkeypatch.delattr(socket, "TCP_KEEPIDLE")
        monkeypatch.delattr(select, "epoll")
    site.listen(HOST)
    site.connect()
    site.iterate()
    get = site.accepted[0].transport.getHandle().getsockopt
    assert get(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert [get(socket.IPPROTO_TCP, option) for option in options] == [30, 15, 6]


@pytest.mark.usefixtures("ipv6")
@pytest.mark.parametrize("others", [(), ("[::1]",)])
def test_ipv4_wildcard_accepts_both_families_and_reports_plain_addresses(site, others):
    site.listen("0.0.0.0", *others)
    for host in (HOST, "::1"):
        site.connect(host)
        site.iterate()
        assert site.accepted[-1].transport.getPeer().host == host
