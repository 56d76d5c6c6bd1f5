"""
Forwards each client connection to one member, without looking at its bytes.

::

    client <--> _Side <-- _Tunnel --> _Side <--> member

Each side stops reading while the other side's write buffer is full. A tunnel therefore
holds at most one read and one write buffer per direction.
"""

# Twisted has no type annotations for Failure and TimeoutMixin.
# mypy: allow-untyped-calls

import socket
from collections.abc import Callable
from typing import Any, Final, override

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import (
    IAddress,
    IHalfCloseableProtocol,
    IReactorTime,
    ITCPTransport,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.protocols.policies import TimeoutMixin
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.net.admission.fair_set import FairSet, Owner
from kvd.net.admission.principals import client_network
from kvd.net.http_client import cancellable
from kvd.net.keepalive import enable_keepalive
from kvd.replica.transport.connector import Connect
from kvd.server.proxy.endpoints import Upstreams

HALF_CLOSED_SECONDS: Final = 30.0
"""How long a tunnel may stay silent after one of its ends has stopped sending."""

_log: Final = Logger(__name__)


@attrs.define(kw_only=True, slots=False, eq=False, repr=False)
class TunnelFactory(Factory):
    """
    The factory of a proxy's client port.

    :param connect: creates a plain TCP endpoint for a member's client URL.
    :param connections_max: at this limit, a new connection replaces the oldest one of
        an address that has at least two more. Otherwise it is closed.
    :param read_seconds: closes a tunnel whose member is silent for this long; 0 never.
    :param write_milliseconds: how long data sent to a member may stay unacknowledged;
        0 selects the system default.
    :ivar forwarded: the number of connections that reached a member.
    :ivar dropped: the number that were closed because of the limit, or because no
        member was reachable.
    """

    noisy = False

    clock: IReactorTime
    endpoints: Upstreams
    connect: Connect
    connections_max: int
    read_seconds: float
    write_milliseconds: int
    forwarded: int = attrs.field(default=0, init=False)
    dropped: int = attrs.field(default=0, init=False)
    _tunnels: FairSet[_Tunnel] = attrs.field(factory=FairSet, init=False)
    _drained: Deferred[None] | None = attrs.field(default=None, init=False)

    @property
    def connection_count(self) -> int:
        """The number of open client connections."""
        return len(self._tunnels.items)

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        owner = (client_network(getattr(addr, "host", "")),)
        if self.connection_count >= self.connections_max:
            self.dropped += 1
            largest = self._tunnels.find_group_to_shrink(owner)
            if largest is None:
                return None
            next(iter(largest.items)).abort()
        tunnel = _Tunnel(self, owner)
        self._tunnels.add(tunnel, owner)
        return tunnel.client

    def remove(self, tunnel: _Tunnel) -> None:
        """Stop counting a tunnel that has closed."""
        self._tunnels.remove(tunnel, tunnel.owner)
        if self._drained is not None and not self.connection_count:
            self._drained.callback(None)

    def drain(self, seconds: float) -> Deferred[None]:
        """
        Stop forwarding requests, and fire when all tunnels have closed.

        Members see the end of their input, so they finish their HTTP/1 responses and
        close. Tunnels that remain after ``seconds`` are aborted.
        """
        if not self.connection_count:
            return succeed(None)

        def abort_all() -> None:
            for tunnel in list(self._tunnels.items):
                tunnel.abort()

        deadline = self.clock.callLater(seconds, abort_all)
        self._drained = drained = Deferred[None]()
        drained.addCallback(lambda _: deadline.cancel() if deadline.active() else None)
        for tunnel in list(self._tunnels.items):
            tunnel.drain()
        return drained


@implementer(IHalfCloseableProtocol)
@attrs.define(kw_only=True, slots=False, eq=False, repr=False)
class _Side(Protocol):
    """One connection of a tunnel, which reports its events to the tunnel."""

    _on_data: Callable[[bytes], None]
    _on_end_of_input: Callable[[], None]
    _on_lost: Callable[[], None]
    _on_connected: Callable[[], None] = lambda: None

    @property
    def stream(self) -> Any:  # noqa: ANN401 -- no interface has all the methods
        """The transport, which is also a producer and a consumer."""
        return self.transport

    def abandon(self) -> None:
        """Close the connection without reporting that to the tunnel."""
        self._on_lost = lambda: None
        self.stream.abortConnection()

    def connectionMade(self) -> None:
        self._on_connected()

    def dataReceived(self, data: bytes) -> None:
        self._on_data(data)

    def readConnectionLost(self) -> None:
        self._on_end_of_input()

    def writeConnectionLost(self) -> None: ...

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._on_lost()


class _SideFactory(Factory):
    """Provides one side. The factory of ``connectProtocol`` would log two lines."""

    noisy = False

    def __init__(self, side: _Side) -> None:
        self._side = side

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return self._side


class _Tunnel(TimeoutMixin):
    """
    A client's connection, and the connection to a member that serves it.

    Nothing is read from the client until a member has accepted. Trying the next member
    therefore never repeats a request.
    """

    def __init__(self, factory: TunnelFactory, owner: Owner) -> None:
        self.owner = owner
        self.client = _Side(
            on_connected=self._start,
            on_data=self._send_to_member,
            on_end_of_input=self._end_requests,
            on_lost=self.abort,
        )
        self._factory = factory
        self._member: _Side | None = None
        self._connecting: Deferred[None] = succeed(None)
        self._accepts_requests = True
        self._is_closed = False

    def callLater(self, period: float, func: Callable[[], object]) -> object:
        return self._factory.clock.callLater(period, func)

    def timeoutConnection(self) -> None:
        self.abort()

    def abort(self) -> None:
        """Close both connections now."""
        if self._is_closed:
            return
        self._is_closed = True
        self.setTimeout(None)
        self._connecting.cancel()
        for side in filter(None, (self.client, self._member)):
            side.stream.unregisterProducer()
            side.stream.abortConnection()
        self._factory.remove(self)

    def drain(self) -> None:
        """Let the member finish its responses, and discard any further requests."""
        if self._member is None:
            self.abort()
        else:
            self._end_requests()

    def _start(self) -> None:
        self.client.stream.pauseProducing()
        self._connecting = Deferred.fromCoroutine(self._connect())
        self._connecting.addErrback(self._connect_failed)

    def _connect_failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            _log.failure("internal error while connecting to a member", failure)
            self.abort()

    async def _connect(self) -> None:
        factory = self._factory
        for url in factory.endpoints.next_candidates():
            member = _Side(
                on_data=self._send_to_client,
                on_end_of_input=self._end_responses,
                on_lost=self._end_responses,
            )
            try:
                await cancellable(factory.connect(url).connect(_SideFactory(member)))
            except CancelledError:
                raise
            except Exception as problem:  # noqa: BLE001 -- endpoints raise many types
                factory.endpoints.mark_failed(url, str(problem))
                continue
            if member.stream.getPeer() != self.client.stream.getHost():
                self._join(member)
                return
            factory.endpoints.discard_own_url(url)
            member.abandon()
        factory.dropped += 1
        self.client.stream.loseConnection()

    def _join(self, member: _Side) -> None:
        factory, client = self._factory, self.client
        factory.forwarded += 1
        self._member = member
        configure_socket(member.stream, factory.write_milliseconds)
        member.stream.registerProducer(client.stream, streaming=True)
        client.stream.registerProducer(member.stream, streaming=True)
        self.setTimeout(factory.read_seconds or None)
        client.stream.resumeProducing()

    def _send_to_member(self, data: bytes) -> None:
        if self._member is not None and self._accepts_requests:
            self._member.stream.write(data)

    def _send_to_client(self, data: bytes) -> None:
        self.resetTimeout()
        self.client.stream.write(data)

    def _end_requests(self) -> None:
        if self._member is not None and self._accepts_requests:
            self._accepts_requests = False
            self.setTimeout(HALF_CLOSED_SECONDS)
            # Twisted postpones a close for as long as a producer is registered.
            self._member.stream.unregisterProducer()
            self._member.stream.loseWriteConnection()

    def _end_responses(self) -> None:
        if not self._is_closed:
            self._accepts_requests = False
            self.setTimeout(HALF_CLOSED_SECONDS)
            self.client.stream.unregisterProducer()
            self.client.stream.loseConnection()


def configure_socket(transport: object, write_milliseconds: int) -> None:
    """
    Make a connection to a member send at once, and notice if the member's host dies.

    A watch can be idle for days, so only TCP keepalive would detect that failure.
    """
    if not ITCPTransport.providedBy(transport):
        return
    handle = transport.getHandle()  # type: ignore[attr-defined]  # not in ITCPTransport
    if handle.family == socket.AF_UNIX:
        return
    handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    enable_keepalive(handle, interval_seconds=5)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        handle.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, write_milliseconds
        )
