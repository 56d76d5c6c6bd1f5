"""Tests loading and verifying the client's PEM certificates."""

import pytest
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.protocols.tls import TLSMemoryBIOFactory

from kvd.client import TLS
from kvd.client.tls import ClientTlsPolicy
from kvd.client.v2 import Client
from tests.support.certificates import make_certificates
from tests.unit.client.cluster import FakeCluster
from tests.unit.net.tls.helpers import ADDRESS, Certificates, Echo, Wire


@pytest.fixture(scope="module")
def cert_dir(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates")
    make_certificates([str(directory), "--client", "ann"])
    return directory


def client(tls):
    return Client(FakeCluster().clock, ["https://kvd"], tls=tls)


def test_tls_settings_are_loaded_from_pem_files(cert_dir):
    tls = TLS.from_files(
        ca_file=str(cert_dir / "ca.pem"),
        cert_file=str(cert_dir / "client-ann.pem"),
        key_file=str(cert_dir / "client-ann.key"),
    )
    assert tls.ca_certificates == (cert_dir / "ca.pem").read_bytes()
    assert client(tls).endpoints == ("https://kvd:443",)
    assert "PRIVATE" not in repr(tls)
    chained = TLS(
        tls.ca_certificates * 2, tls.certificate + tls.ca_certificates, tls.key
    )
    client(chained)


def test_incomplete_key_pair_or_invalid_pem_is_rejected(cert_dir):
    certificate = (cert_dir / "client-ann.pem").read_bytes()
    with pytest.raises(ValueError, match="given together"):
        client(TLS(certificate=certificate))
    with pytest.raises(ValueError, match="PEM"):
        client(TLS(ca_certificates=b"nonsense"))
    with pytest.raises(ValueError, match="truncated"):
        client(TLS(ca_certificates=certificate + certificate[:-30]))
    with pytest.raises(ValueError, match="PEM"):
        client(TLS(certificate=certificate, key=b"nonsense"))
    with pytest.raises(ValueError, match="does not match the certificate"):
        client(TLS(certificate=certificate, key=(cert_dir / "server.key").read_bytes()))
    with pytest.raises(OSError, match="nothing"):
        TLS.from_files(ca_file=str(cert_dir / "nothing"))


@pytest.mark.parametrize("length", [6, 15, 100, -10])
def test_file_that_ends_inside_its_second_certificate_is_rejected(cert_dir, length):
    whole = (cert_dir / "client-ann.pem").read_bytes()
    cut = whole + (cert_dir / "ca.pem").read_bytes()[:length]
    key = (cert_dir / "client-ann.key").read_bytes()
    for tls in (TLS(certificate=cut, key=key), TLS(ca_certificates=cut)):
        with pytest.raises(ValueError, match="truncated"):
            ClientTlsPolicy(tls)


@pytest.mark.parametrize(
    ("hosts", "is_accepted"),
    [
        (["localhost"], True),
        (["localhost", "*.local"], True),
        (["other.example"], False),
        (["other.example", "*.local"], False),
    ],
)
def test_server_certificate_must_match_the_host_name(hosts, is_accepted):
    certificates = Certificates()
    certificates.add("server", certificates.issue("server", hosts=hosts))
    clock, outcome = Clock(), []

    class Speaker(Protocol):
        def connectionMade(self):
            self.transport.write(b"hello")

        def dataReceived(self, data):
            outcome.append(data)

        def connectionLost(self, reason):
            outcome.append(reason.getErrorMessage())

    port = certificates.port(certificates.settings("server"), clock)
    options = ClientTlsPolicy(TLS(certificates.read("ca.pem"))).creatorForNetloc(
        b"localhost", 1
    )
    speaker = Factory.forProtocol(Speaker)
    wire = Wire(
        port.accept(Factory.forProtocol(lambda: Echo([]))).buildProtocol(ADDRESS),
        TLSMemoryBIOFactory(options, True, speaker, clock).buildProtocol(None),
        clock,
    )
    wire.carry()
    wire.end()
    rejection = "TLS: certificate of server: it is not valid for host localhost"
    assert outcome[0] == (b"echo hello" if is_accepted else rejection)


def test_tls_settings_never_lead_to_a_clear_text_connection():
    clock = FakeCluster().clock
    assert Client(clock, ["kvd:1"], tls=TLS()).endpoints == ("https://kvd:1",)
    with pytest.raises(ValueError, match="not encrypted"):
        Client(clock, ["https://a", "http://b"], tls=TLS())
    with pytest.raises(ValueError, match="not encrypted"):
        client(TLS()).version("http://b")


def test_renewed_files_are_used_once_they_are_complete(cert_dir, tmp_path):
    def install(name):
        (tmp_path / name[-3:]).write_bytes((cert_dir / name).read_bytes())

    def presented():
        options = policy.creatorForNetloc(b"kvd", 1)
        factory = TLSMemoryBIOFactory(
            options, True, Factory.forProtocol(Protocol), Clock()
        )
        connection = options.clientConnectionForTLS(factory.buildProtocol(None))
        return connection.get_certificate(as_cryptography=True)

    install("client-ann.pem")
    install("client-ann.key")
    policy = ClientTlsPolicy(
        TLS.from_files(cert_file=tmp_path / "pem", key_file=tmp_path / "key")
    )
    first = presented()
    install("server.pem")
    assert presented() == first
    (tmp_path / "key").unlink()
    assert presented() == first
    install("server.key")
    assert presented() != first
