"""Test certificates, and in-memory TLS connections between two ports."""

from datetime import UTC, datetime
from functools import cached_property

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from kvd.net.tls.certificates import BOTH, SERVER, issue, make_ca
from kvd.net.tls.port import TlsPort
from kvd.net.tls.settings import TlsSettings

NOW = datetime.now(UTC)
ADDRESS = IPv4Address("TCP", "192.0.2.7", 4711)


class Certificates:
    """Two CAs and certificates as in-memory files. Reuse it, since keys are slow."""

    def __init__(self):
        self.files = {}
        self.ca = make_ca("our CA", now=NOW, days=10)
        self.other_ca = make_ca("another CA", now=NOW, days=10)
        self.put("ca.pem", self.ca.certificate_pem)
        self.put("other-ca.pem", self.other_ca.certificate_pem)
        hosts = ["localhost", "127.0.0.1"]
        self.add("server", self.issue("server", usage=SERVER, hosts=hosts))
        self.add("peer", self.issue("peer", usage=BOTH, hosts=[*hosts, "peer.example"]))

    def issue(self, name, *, authority=None, **others):
        others.setdefault("days", 5)
        return issue(authority or self.ca, name, now=NOW, **others)

    def put(self, name, data):
        self.files[name] = data

    def add(self, name, issued, *more):
        chain = b"".join(item.certificate_pem for item in (issued, *more))
        self.put(f"{name}.pem", chain)
        self.put(f"{name}.key", issued.key_pem)
        return issued

    @cached_property
    def middle(self):
        return make_ca("middle CA", now=NOW, days=10, issuer=self.ca)

    def read(self, name):
        try:
            return self.files[name]
        except KeyError:
            raise FileNotFoundError(2, "No such file or directory", name) from None

    def settings(self, name, **others):
        return TlsSettings(cert_file=f"{name}.pem", key_file=f"{name}.key", **others)

    def port(self, settings, clock, *, what="client", seconds=5.0, pending_max=10):
        return TlsPort(
            settings,
            what=what,
            read_file=self.read,
            clock=clock,
            handshake_seconds=seconds,
            pending_max=pending_max,
        )


class Echo(Protocol):
    """Records the data that it receives, and echoes it with a prefix."""

    def __init__(self, received):
        self.received = received

    def dataReceived(self, data):
        self.received.append(data)
        self.transport.write(b"echo " + data)

    def connectionLost(self, reason):
        self.received.append("gone")


class Wire:
    """Connects two protocols in memory, and delivers their bytes on request."""

    def __init__(self, server, client, *clocks):
        self.clocks = clocks
        self.lost = False
        self.ends = []
        for protocol in (server, client):
            transport = StringTransport(peerAddress=ADDRESS)
            self.ends.append((protocol, transport))
        for protocol, transport in self.ends:
            protocol.makeConnection(transport)

    def carry(self):
        moved = True
        while moved:
            moved = False
            for clock in self.clocks:
                clock.advance(0)  # flushes the TLS transport's coalesced writes
            for (_, source), (sink, sink_transport) in (
                self.ends,
                self.ends[::-1],
            ):
                data = source.value()
                source.clear()
                if data and not sink_transport.disconnecting:
                    moved = True
                    # The transport may have been handed to another protocol.
                    getattr(sink_transport, "protocol", sink).dataReceived(data)

    def end(self):
        """Report the connection as lost to both protocols, once."""
        if not self.lost:
            self.lost = True
            for protocol, _ in self.ends:
                protocol.connectionLost(Failure(ConnectionDone()))


class FakeEndpoint:
    """A fake TCP endpoint that saves the factory for the test to connect."""

    def __init__(self):
        self.factory = None

    def connect(self, factory):
        self.factory = factory
        return Deferred()


class TlsSession:
    """A TLS connection between two ports, over which the client sends a greeting."""

    def __init__(
        self, accepting, dialing, *, host="localhost", served=True, either=False
    ):
        self.received = []
        self.factory = Factory.forProtocol(lambda: Echo(self.received))
        if not served:
            self.factory.buildProtocol = lambda _: None
        accept = accepting.accept_plain_or_tls if either else accepting.accept
        self.accepted = accept(self.factory)
        self.output = []
        plain = FakeEndpoint()
        outer = self

        class Speaker(Protocol):
            def connectionMade(self):
                self.transport.write(b"hello")

            def dataReceived(self, data):
                outer.output.append(data)

        self.outcome = []
        self.attempt = dialing.endpoint(plain, host).connect(
            Factory.forProtocol(Speaker)
        )
        self.attempt.addBoth(self.outcome.append)
        self.wire = Wire(
            self.accepted.buildProtocol(ADDRESS),
            plain.factory.buildProtocol(ADDRESS),
            *{accepting._clock, dialing._clock},
        )
        self.wire.carry()

    def end(self):
        self.wire.end()
        return self


def resume_next(client_port, tls_session):
    """Make a port's later connections offer the session of an earlier one."""
    session = tls_session.wire.ends[1][0].getHandle().get_session()
    assert session is not None
    original = client_port.outbound_connection

    def resuming(host):
        connection = original(host)
        connection.set_session(session)
        return connection

    client_port.outbound_connection = resuming
