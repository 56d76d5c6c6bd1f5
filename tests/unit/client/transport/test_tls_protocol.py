"""A TLS connection that is lost while it delivers data."""

from types import SimpleNamespace

from twisted.internet.defer import succeed
from twisted.internet.error import ConnectionLost
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvd.client import TLS
from kvd.client.tls import ClientTlsPolicy
from kvd.client.transport.tls_protocol import connect_with_tls
from tests.unit.net.tls.helpers import ADDRESS, Certificates, Echo, Wire


def test_reactor_may_close_the_connection_while_it_delivers_a_response():
    certificates, clock, events, built = Certificates(), Clock(), [], []

    class StopsTheReactor(Protocol):
        def connectionMade(self):
            self.transport.write(b"hello")

        def dataReceived(self, data):
            events.append(data)
            built[0].connectionLost(Failure(ConnectionLost()))

        def connectionLost(self, reason):
            events.append(reason.type)

    def connect(factory):
        built.append(factory.buildProtocol(None))
        return succeed(built[0])

    policy = ClientTlsPolicy(TLS(certificates.read("ca.pem")))
    connect_with_tls(
        SimpleNamespace(connect=connect),
        policy.creatorForNetloc(b"localhost", 1),
        Factory.forProtocol(StopsTheReactor),
        clock,
    )
    port = certificates.port(certificates.settings("server"), clock)
    server = port.accept(Factory.forProtocol(lambda: Echo([]))).buildProtocol(ADDRESS)
    Wire(server, built[0], clock).carry()
    assert events == [b"echo hello", ConnectionLost]
