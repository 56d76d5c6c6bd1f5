"""Listeners and client endpoints for URLs."""

from __future__ import annotations

import ipaddress
import select
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import attrs
from twisted.internet import tcp
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.endpoints import (
    HostnameEndpoint,
    TCP4ClientEndpoint,
    TCP6ClientEndpoint,
)
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol

from kvd.base.after_reading import AfterReading
from kvd.base.gocompat.urls import parse_address
from kvd.base.reactor import Reactor
from kvd.net.listeners.poll_set import PollSet
from kvd.net.listeners.tcp import PolledServer
from kvd.net.listeners.unix import (
    MODE,
    PREFIX,
    remove_stale_socket,
    restore_socket_file,
    socket_path,
)
from kvd.net.tls.port import TlsPort

_BACKLOG: Final = 1024  # connections that wait to be accepted; the kernel may take less
CONNECT_SECONDS: Final = 10.0

Port = Any  # IListeningPort that can also be read from or not; no interface says so


class PortFactory(Factory):
    """
    The factory of a port that opens before the server can answer on it.

    Opening comes first so that a port in use is known at once; nothing is accepted
    before there is an :attr:`inner` factory.
    """

    noisy = False

    def __init__(self, name: str) -> None:
        self._name = name
        self.inner: Factory | None = None

    def logPrefix(self) -> str:
        return self._name

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        if self.inner is None:
            return None
        # Factory declares a type of its own, which other factories do not return.
        return self.inner.buildProtocol(addr)  # type: ignore[return-value]

    def set(self, inner: Factory) -> None:
        """Pass connections to this factory from now on."""
        self.inner = inner
        inner.doStart()  # type: ignore[no-untyped-call]  # Twisted's

    def stopFactory(self) -> None:
        if self.inner is not None:
            self.inner.doStop()  # type: ignore[no-untyped-call]  # Twisted's


@attrs.define(eq=False)
class ListenerGroup:
    """
    The listening ports of one option, opened and closed together.

    An http and an https URL may have one address: there is one port for both then.

    :param option: the option that names the URLs, for the operator.
    :param tls: TLS for the connections of https URLs.
    :param after_reading: orders the work within a turn: first all connections are read, then
        their requests are passed on together.
    :param speaks_http2: true if the ports speak HTTP/2 beside HTTP/1; TLS clients are told so.
    """

    _reactor: Reactor
    _option: str
    urls: tuple[str, ...]
    _tls: TlsPort | None = None
    _after_reading: AfterReading | None = attrs.field(default=None, kw_only=True)
    _speaks_http2: bool = attrs.field(default=False, kw_only=True)
    _open: list[Port] = attrs.field(factory=list, init=False)
    _paths: list[str] = attrs.field(factory=list, init=False)  # files of Unix sockets
    _factory: PortFactory = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._factory = PortFactory(self._option)

    def open(self) -> list[str]:
        """
        Open all ports; connections wait in the kernel until :meth:`accept`, so that a
        client sees them open and unanswered, as etcd's.

        :return: one line for each URL whose port cannot be opened.
        """
        problems = []
        shared = self._shared_addresses()
        for url in self.urls:
            is_shared = not url.startswith(PREFIX) and _address(url) in shared
            if is_shared and urlsplit(url).scheme == "https":
                continue  # the http one listens for both
            try:
                opened = self._listen(url, is_shared=is_shared)
            except (CannotListenError, OSError) as error:
                cause = getattr(error, "socketError", error)
                reason = getattr(cause, "strerror", "") or cause
                problems.append(
                    f"{self._option}: cannot listen on {url}: {reason}; use an "
                    "address of this machine and a free port"
                )
                continue
            self._open.append(opened)
            opened.stopReading()
        return problems

    def _shared_addresses(self) -> frozenset[tuple[str, int]]:
        """Addresses that an http and an https URL have in common."""
        plain, secure = (
            {_address(url) for url in self.urls if urlsplit(url).scheme == scheme}
            for scheme in ("http", "https")
        )
        # Port 0 is a free port, another one for each URL.
        return frozenset(address for address in plain & secure if address[1])

    def _listen(self, url: str, *, is_shared: bool) -> Port:
        if url.startswith(PREFIX):
            path = socket_path(url)
            remove_stale_socket(path)
            opened = self._reactor.listenUNIX(
                path, self._factory, backlog=_BACKLOG, mode=MODE
            )
            self._paths.append(path)
            return opened
        host, port = _address(url)
        opened = self._reactor.listenTCP(
            port,
            self._factory_for(url, is_shared=is_shared),
            backlog=_BACKLOG,
            interface=host,
        )
        # Without epoll, and with a reactor in memory, the reactor's own transport is used.
        if hasattr(select, "epoll") and isinstance(opened, tcp.Port):
            after_reading = self._after_reading or AfterReading(self._reactor)
            poll_set = PollSet(self._reactor, select.epoll(), after_reading)
            opened.transport = partial(PolledServer, poll_set)  # type: ignore[assignment]  # which it calls
        return opened

    def _factory_for(self, url: str, *, is_shared: bool) -> Any:  # noqa: ANN401 -- a factory of Twisted's
        if self._tls is None or not (is_shared or urlsplit(url).scheme == "https"):
            return self._factory
        accept = self._tls.accept_plain_or_tls if is_shared else self._tls.accept
        return accept(self._factory, speaks_http2=self._speaks_http2)

    def reject(self) -> None:
        """
        Close every new connection until :meth:`accept`: other members see that this one
        is up.
        """
        for port in self._open:
            port.startReading()

    def accept(self, factory: Factory) -> None:
        """Accept the connections that wait, and all later ones."""
        self._factory.set(factory)
        for port in self._open:
            port.startReading()

    def close(self) -> Deferred[None]:
        """Accept no more connections; fires when the sockets are closed."""
        for path in self._paths:
            restore_socket_file(path)
        self._paths.clear()
        closing = [maybeDeferred(port.stopListening) for port in self._open]
        self._open.clear()
        return DeferredList(closing, consumeErrors=True).addCallback(lambda _: None)


def endpoint(
    reactor: Reactor, url: str, *, seconds: float = CONNECT_SECONDS
) -> IStreamClientEndpoint:
    """
    Make the endpoint that connects to a URL; a name is looked up at each attempt.

    :param seconds: time limit for an attempt to connect.
    :raises ValueError: the URL has no host or no port, or is not http.
    """
    if urlsplit(url).scheme != "http":
        raise ValueError(f"expected an http URL: {url}")
    host, port = _address(url)
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return HostnameEndpoint(reactor, host, port, seconds)
    kind = TCP4ClientEndpoint if version == 4 else TCP6ClientEndpoint
    result: IStreamClientEndpoint = kind(reactor, host, port, seconds)
    return result


def _address(url: str) -> tuple[str, int]:
    _, host, port = parse_address(url)
    if not host or port is None:
        raise ValueError(f"expected a URL like http://host:port: {url}")
    return host, port
