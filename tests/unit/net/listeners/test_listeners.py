"""Tests for opening listeners and client endpoints from URLs."""

import contextlib
import errno

import pytest
from twisted.internet.defer import succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock

from kvd.net.listeners.listeners import ListenerGroup, endpoint
from tests.unit.base.gocompat.urls_helpers import VALID_URLS


class Port:
    def __init__(self, factory):
        self.factory = factory
        self.reading = True

    def stopReading(self):
        self.reading = False

    def startReading(self):
        self.reading = True

    def stopListening(self):
        self.factory.doStop()
        return succeed(None)

    def getHost(self):
        return type("Address", (), {"host": "127.0.0.1", "port": 4711})


class Reactor(MemoryReactorClock):
    def __init__(self):
        super().__init__()
        self.requested = []
        self.opened = []

    def listenTCP(self, port, factory, backlog=50, interface=""):
        self.requested.append((interface, port))
        if port == 1:
            raise CannotListenError(interface, port, OSError(errno.EACCES, "no"))
        if port == 2:
            raise CannotListenError(interface, port, "strange")
        factory.doStart()
        self.opened.append(Port(factory))
        return self.opened[-1]

    def listenUNIX(self, path, factory, backlog=50, mode=0o666):
        self.requested.append((path, oct(mode)))
        if "/none/" in path:
            cause = OSError(errno.ENOENT, "No such file or directory")
            raise CannotListenError(None, path, cause)
        factory.doStart()
        self.opened.append(Port(factory))
        return self.opened[-1]


def test_no_connection_is_accepted_before_a_factory_is_set():
    reactor = Reactor()
    ports = ListenerGroup(reactor, "option", ("http://localhost:5", "http://[::1]:6"))
    assert ports.open() == []
    assert reactor.requested == [("127.0.0.1", 5), ("::1", 6)]
    assert [port.reading for port in reactor.opened] == [False, False]
    outer = reactor.opened[0].factory
    assert outer.buildProtocol(None) is None
    assert outer.logPrefix() == "option"
    ports.reject()
    assert [port.reading for port in reactor.opened] == [True, True]
    assert outer.buildProtocol(None) is None
    inner = Factory.forProtocol(Protocol)
    inner.noisy = False
    ports.accept(inner)
    assert [port.reading for port in reactor.opened] == [True, True]
    assert isinstance(outer.buildProtocol(None), Protocol)
    assert inner.numPorts == 1
    closed = []
    ports.close().addCallback(closed.append)
    assert closed == [None]
    assert inner.numPorts == 0


def test_listeners_can_be_closed_before_they_accept_and_closing_twice_is_harmless():
    ports = ListenerGroup(Reactor(), "option", ("http://127.0.0.1:5",))
    ports.open()
    closed = []
    ports.close().addCallback(closed.append)
    ports.close().addCallback(closed.append)
    assert closed == [None, None]


def test_each_port_that_fails_to_open_gives_an_error_message():
    ports = ListenerGroup(
        Reactor(),
        "option",
        ("http://127.0.0.1:1", "http://127.0.0.1:2", "http://[::]:3"),
    )
    assert ports.open() == [
        (
            "option: cannot listen on http://127.0.0.1:1: no; use an address of this "
            "machine and a free port"
        ),
        (
            "option: cannot listen on http://127.0.0.1:2: strange; use an address of "
            "this machine and a free port"
        ),
    ]


def test_ipv6_address_with_a_zone_can_be_listened_on():
    reactor = Reactor()
    assert ListenerGroup(reactor, "urls", ("http://[fe80::5%25lo]:7",)).open() == []
    assert reactor.requested == [("fe80::5%lo", 7)]


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("http://10.0.0.1:5", "10.0.0.1"),
        ("http://localhost:5", "127.0.0.1"),
        ("http://[fe80::1%25lo]:5", "fe80::1%lo"),
    ],
)
def test_endpoint_connects_to_an_ip_address_without_a_lookup(url, address):
    reactor = MemoryReactorClock()
    endpoint(reactor, url).connect(Factory())
    assert [client[:2] for client in reactor.tcpClients] == [(address, 5)]


@pytest.mark.parametrize("url", ["https://a:5", "http://a", "http://:5", "nonsense"])
def test_endpoint_rejects_invalid_url(url):
    with pytest.raises(ValueError, match="expected"):
        endpoint(MemoryReactorClock(), url)


def test_endpoint_rejects_a_unix_socket_path_only_if_linux_would():
    longest = "unix://" + ":1".rjust(107, "s")
    assert IStreamClientEndpoint.providedBy(endpoint(MemoryReactorClock(), longest))
    with pytest.raises(ValueError, match="at most 107 bytes"):
        endpoint(MemoryReactorClock(), longest + "0")


def test_unix_socket_is_accessible_only_to_its_owner(tmp_path):
    reactor = Reactor()
    path = str(tmp_path / "kvd.sock")
    ports = ListenerGroup(reactor, "listen-client-urls", (f"unix://{path}",))
    assert ports.open() == []
    assert reactor.requested == [(path, "0o600")]
    assert not reactor.opened[0].reading
    ports.close()
    # The socket file is recreated, because Twisted removes it when the port closes.
    assert (tmp_path / "kvd.sock").exists()


def test_regular_file_at_the_socket_path_is_not_removed(tmp_path):
    reactor = Reactor()
    (tmp_path / "notes").write_text("mine")
    urls = (f"unix://{tmp_path}/notes", f"unix://{tmp_path}/none/kvd.sock")
    ports = ListenerGroup(reactor, "listen-client-urls", urls)
    there, nowhere = ports.open()
    assert "the path exists and is not a socket" in there
    assert "No such file or directory" in nowhere
    ports.close()
    assert [item.name for item in tmp_path.iterdir()] == ["notes"]
    assert (tmp_path / "notes").read_text() == "mine"


@pytest.mark.parametrize("url", [shown for _, shown in VALID_URLS], ids=ascii)
def test_any_valid_peer_url_gives_an_endpoint_or_a_value_error(url):
    with contextlib.suppress(ValueError):
        assert IStreamClientEndpoint.providedBy(endpoint(MemoryReactorClock(), url))


class Tls:
    """A fake ``TlsPort`` whose factories are named after the method that made them."""

    def accept(self, factory, *, speaks_http2):
        return Named("https", factory)

    def accept_plain_or_tls(self, factory, *, speaks_http2):
        return Named("either", factory)


class Named(Factory):
    noisy = False

    def __init__(self, name, inner):
        self.name = name


@pytest.mark.parametrize("order", [1, -1])
def test_http_and_https_urls_with_one_address_share_a_port(order):
    reactor = Reactor()
    urls = (
        "http://localhost:5",
        "https://127.0.0.1:5",
        "https://127.0.0.1:6",
        "http://127.0.0.1:0",
        "https://127.0.0.1:0",
        "unix:///none/x",
    )
    ports = ListenerGroup(reactor, "option", urls[::order], Tls())
    assert len(ports.open()) == 1
    opened = {
        port: getattr(item.factory, "name", "http")
        for (_, port), item in zip(
            [item for item in reactor.requested if item[1] != "0o600"],
            reactor.opened,
            strict=True,
        )
        if port
    }
    assert opened == {5: "either", 6: "https"}
    assert len(reactor.opened) == 4
