"""Simulated peer ports, whose in-memory connections carry real AMP requests."""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from collections import deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import cast

import attrs
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory
from zope.interface import implementer

from kvd.testing.clock import SimulatedProcess, VirtualTime
from kvd.testing.pipes import OrderedLink, Pipe
from tests.simulator.network import Link, Network

RETRANSMIT_SECONDS = 0.2
"""The TCP retransmission delay on a cut link."""


class Wire(OrderedLink):
    """A one-way TCP path between two members. A cut link only delays its data."""

    def __init__(self, virtual_time: VirtualTime, link: Link) -> None:
        super().__init__()
        self._virtual_time = virtual_time
        self._link = link
        self._waiting: deque[Callable[[], object]] = deque()

    def carry(
        self, process: SimulatedProcess, function: Callable[..., object], *args: object
    ) -> None:
        self._waiting.append(lambda: process.after(0, function, *args))
        if len(self._waiting) == 1:
            self._virtual_time.after(self._link.seconds, self._arrive)

    def _arrive(self) -> None:
        if self._link.cut:
            self._virtual_time.after(RETRANSMIT_SECONDS, self._arrive)
            return
        self._waiting.popleft()()
        if self._waiting:
            self._virtual_time.after(0, self._arrive)


class PeerPort:
    """
    A member's peer port, which replaces :class:`kvd.net.listeners.listeners.Ports`.

    A connection to a stopped process is refused. A connection to a process that is not
    accepting yet waits, and one over a cut link gets no response.

    :param ports: the ports of all members by ID, to which this one is added.
    :param addresses: returns the URLs at which the port listens.
    """

    def __init__(
        self,
        network: Network,
        process: SimulatedProcess,
        *,
        ports: dict[int, PeerPort],
        member_id: int,
        addresses: Callable[[], AbstractSet[str]],
    ) -> None:
        self._network = network
        self.process = process
        self.member_id = member_id
        self.addresses = addresses
        self._accepts = False
        self._factory: Factory | None = None
        self._waiting: list[_Attempt] = []
        self._pipes: set[Pipe] = set()
        self._ports = ports
        ports[member_id] = self

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._pipes)

    def reject(self) -> None:
        """Close incoming connections, until :meth:`accept`."""
        self._accepts = True
        self._accept_waiting()

    def accept(self, factory: Factory) -> None:
        """Accept the connections that wait, and new ones."""
        self._factory = factory
        self.reject()

    def close(self) -> None:
        """Reset all connections, because the process has exited."""
        pipes, self._pipes = self._pipes, set()
        for pipe in pipes:
            pipe.drop_silently()

    def connect(self, url: str) -> IStreamClientEndpoint:
        """Make an endpoint for a peer URL."""
        return _Endpoint(self, url)

    def dial(self, url: str, factory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect to the peer port at an address."""
        network = self._network
        attempt = _Attempt(self, factory)
        found = [port for port in self._ports.values() if url in port.addresses()]
        if not found:
            self.process.after(0, attempt.refused)
            return attempt.done
        (port,) = found
        there = Wire(network.virtual_time, network.link(self.member_id, port.member_id))
        back = Wire(network.virtual_time, network.link(port.member_id, self.member_id))
        attempt.lines = there, back
        if port.process.alive:
            there.carry(port.process, port.arrived, attempt)
        else:
            there.carry(self.process, back.carry, self.process, attempt.refused)
        return attempt.done

    def arrived(self, attempt: _Attempt) -> None:
        """Handle an incoming connection attempt."""
        self._waiting.append(attempt)
        if self._accepts:
            self._accept_waiting()

    def _accept_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for attempt in waiting:
            there, back = attempt.lines
            here, far = _address(self.member_id), _address(attempt.port.member_id)
            accepted = self.pipe(back, own=here, peer=far)
            connected = attempt.port.pipe(there, own=far, peer=here)
            accepted.other, connected.other = connected, accepted
            back.carry(attempt.port.process, attempt.succeeded, connected)
            protocol = self._factory.buildProtocol(far) if self._factory else None
            if protocol is None:
                self.drop(accepted)
            else:
                accepted.open(cast(IProtocol, protocol))

    def drop(self, pipe: Pipe) -> None:
        """Reset a connection that has no protocol on this side."""
        self._pipes.discard(pipe)
        pipe.drop_silently()

    def pipe(self, line: OrderedLink, *, own: IPv4Address, peer: IPv4Address) -> Pipe:
        """Create this member's end of a connection."""

        def lost(pipe: Pipe, _: object) -> None:
            self._pipes.discard(pipe)

        pipe = Pipe(line, self.process, own=own, peer=peer, lost=lost)
        self._pipes.add(pipe)
        return pipe


class _Attempt:
    """An outbound connection attempt by one member."""

    lines: tuple[OrderedLink, OrderedLink]  # the outbound and return paths

    def __init__(self, port: PeerPort, factory: IProtocolFactory) -> None:
        self.port = port
        self._factory = factory
        self.done: Deferred[IProtocol] = Deferred()

    def refused(self) -> None:
        if not self.done.called:
            self.done.errback(Refused(111, "Connection refused"))

    def succeeded(self, pipe: Pipe) -> None:
        """Complete the connection, or drop it if the attempt was canceled."""
        protocol = None
        if not self.done.called:
            protocol = self._factory.buildProtocol(pipe.getPeer())
        if protocol is None:
            self.port.drop(pipe)
            return
        pipe.open(protocol)
        self.done.callback(protocol)


@implementer(IStreamClientEndpoint)
@attrs.frozen
class _Endpoint:
    port: PeerPort
    url: str

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        return self.port.dial(self.url, protocolFactory)


def _address(member_id: int) -> IPv4Address:
    return IPv4Address("TCP", f"10.0.0.{member_id}", 2380)
