"""Scripted fake members that Twisted's HTTP client reaches over fake connections."""

from __future__ import annotations

from twisted.internet import error
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.net.tls.port import HandshakeError
from kvd.server.proxy.client import UpstreamClient, UpstreamRequest
from kvd.server.proxy.relay import relay_response


class FakeConnection(StringTransport):
    """A fake connection between the proxy and a member."""

    def __init__(self, url: str, clock: Clock) -> None:
        super().__init__()
        self.url = url
        self.clock = clock
        self.reading = True
        self.end = "open"
        self.protocol = None

    def pauseProducing(self) -> None:
        self.reading = False

    def resumeProducing(self) -> None:
        self.reading = True

    def loseConnection(self) -> None:
        self._end("closed")

    def abortConnection(self) -> None:
        self._end("aborted")

    def _end(self, end: str) -> None:
        """
        Close from the proxy's side. The protocol is notified in the next iteration.
        """
        if self.end == "open":
            self.end = end
            reason = Failure(error.ConnectionDone())
            self.clock.callLater(0, self.protocol.connectionLost, reason)

    def output(self) -> bytes:
        output = self.value()
        self.clear()
        return output

    def respond(self, data: bytes) -> None:
        self.protocol.dataReceived(data)

    def disconnect(self) -> None:
        """Close the connection from the member's side."""
        self.end = "broken"
        self.protocol.connectionLost(Failure(error.ConnectionDone()))


@implementer(IStreamClientEndpoint)
class FakeEndpoint:
    def __init__(self, members: FakeMembers, url: str) -> None:
        self.members = members
        self.url = url

    def connect(self, factory):
        members = self.members
        members.dialled.append(self.url)
        if self.url in members.down:
            return fail(error.ConnectionRefusedError())
        if self.url in members.strange:
            return fail(HandshakeError("wrong certificate"))
        if self.url in members.silent:
            return Deferred()
        wire = FakeConnection(self.url, members.clock)
        wire.protocol = factory.buildProtocol(None)
        wire.protocol.makeConnection(wire)
        members.wires.append(wire)
        done: Deferred = Deferred()
        done.callback(wire.protocol)
        return done


class FakeMembers:
    """A set of fake members, and the ``UpstreamClient`` that connects to them."""

    def __init__(self, *, read_seconds: float = 0.0) -> None:
        self.clock = Clock()
        self.wires: list[FakeConnection] = []
        self.dialled: list[str] = []
        self.down: set[str] = set()
        self.silent: set[str] = set()
        self.strange: set[str] = set()
        self.prepared: list[object] = []
        self.read_seconds = read_seconds
        self.client = UpstreamClient(
            reactor=self.clock,
            connect=lambda url: FakeEndpoint(self, url),
            prepare=self.prepared.append,
            dial_seconds=1.0,
            read_seconds=read_seconds,
        )

    def send(self, url: str, rpc_request: UpstreamRequest) -> Deferred:
        """Send a request. Fires with the response that the proxy would relay."""
        return self.client.send(url, rpc_request).addCallback(
            relay_response,
            rpc_request.method.decode(),
            endless=True,
            clock=self.clock,
            read_seconds=self.read_seconds,
        )

    @property
    def last(self) -> FakeConnection:
        return self.wires[-1]


class RecordingOutlet:
    """A fake ``Outlet`` that records the relayed response body."""

    def __init__(self) -> None:
        self.chunks: list[bytes] = []
        self.end_seen = "open"
        self.is_blocked = False

    def send(self, chunk: bytes) -> None:
        assert self.end_seen == "open"
        self.chunks.append(chunk)

    def end(self, last: bytes = b"") -> None:
        assert self.end_seen == "open"
        assert not last
        self.end_seen = "ended"

    def abort(self) -> None:
        assert self.end_seen == "open"
        self.end_seen = "broken"
