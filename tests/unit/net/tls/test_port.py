"""Tests for a port's TLS: name checks, limits, versions, sessions and reloading."""

from contextlib import suppress
from datetime import timedelta

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from OpenSSL import SSL, crypto
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, globalLogPublisher

from kvd.errors import ConfigError, PeerError
from kvd.net.tls.certificate_names import is_valid_for_host
from kvd.net.tls.certificates import CLIENT, make_ca, revoke
from kvd.net.tls.contexts import outbound_context
from kvd.net.tls.handshake import HANDSHAKES_PER_TIMEOUT
from kvd.net.tls.material import read_material
from kvd.net.tls.port import (
    REJECTION_LOG_SECONDS,
    REJECTIONS_LOGGED_MAX,
    SPARED_HANDSHAKES,
    has_peer_certificate,
)
from kvd.net.tls.settings import TlsSettings
from tests.conformance import certificate_cases as cases
from tests.support.reactor_timing import count_executed_lines
from tests.unit.net.tls.helpers import (
    ADDRESS,
    NOW,
    Certificates,
    Echo,
    FakeEndpoint,
    TlsSession,
    Wire,
    resume_next,
)

CA_ONLY = TlsSettings(trusted_ca_file="ca.pem")


@pytest.fixture(scope="module")
def made():
    return Certificates()


@pytest.fixture
def certificates(made):
    """A copy of the certificates whose files a test may change."""
    copy = Certificates.__new__(Certificates)
    copy.__dict__.update(made.__dict__)
    copy.files = dict(made.files)
    return copy


def server(certificates, clock=None, **others):
    return certificates.port(
        certificates.settings("server"), clock or Clock(), **others
    )


def handshake_error(tls_session):
    tls_session.end()
    (failure,) = tls_session.outcome
    assert failure.check(PeerError), failure
    return failure.getErrorMessage()


def test_outbound_connection_verifies_the_server_hostname(certificates):
    client_port = certificates.port(CA_ONLY, Clock())
    assert TlsSession(server(certificates), client_port, host="127.0.0.1").output
    assert TlsSession(server(certificates), client_port, host="localhost").output
    for host in ("127.0.0.2", "other.example"):
        tls_session = TlsSession(server(certificates), client_port, host=host)
        assert tls_session.received in ([], ["gone"])
        assert handshake_error(tls_session) == (
            "TLS handshake failed: certificate of server: it is not valid for host "
            f"{host}"
        )


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "a.local", "A.Example"])
@pytest.mark.parametrize("odd", ["*.local", "a.*.example", "*"])
def test_one_invalid_subject_alt_name_does_not_invalidate_the_others(host, odd):
    made = Certificates()
    hosts = ["localhost", "127.0.0.1", "a.example", odd]
    made.add("server", made.issue("server", hosts=hosts))
    tls_session = TlsSession(server(made), made.port(CA_ONLY, Clock()), host=host)
    is_named = host != "a.local" or odd == "*.local"
    assert bool(tls_session.output) is is_named
    tls_session.end()


@pytest.mark.parametrize(
    ("host", "is_there"),
    [
        ("b.example.com", True),
        ("b.example.com.", True),
        ("a.b.example.com", False),
        ("example.com", False),
        (".example.com", False),
        ("xn--4ca.example.com", False),  # wildcards do not cover IDNA labels
        ("ä.example.com", False),
        ("ä.example.org", True),
        ("*.example.com", False),
        ("a\0.example.com", False),
        ("10.0.0.7", False),  # this address is not in the certificate
        ("fd::7", True),
        ("fd:0:0::7", True),
        ("", False),
    ],
)
def test_certificate_matches_its_wildcard_names_and_addresses(
    certificates, host, is_there
):
    issued = certificates.issue(
        "x", hosts=["*.example.com", "xn--4ca.example.org", "fd::7"]
    ).certificate
    assert is_valid_for_host(issued, host) is is_there
    assert not is_valid_for_host(certificates.issue("y").certificate, host)


def test_system_cas_are_trusted_if_no_ca_is_configured(
    certificates, monkeypatch, tmp_path
):
    file = tmp_path / "machine.pem"
    file.write_bytes(certificates.read("ca.pem"))
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    client_port = certificates.port(TlsSettings(), Clock())
    client_port.load()
    assert TlsSession(server(certificates), client_port).output
    assert TlsSession(server(certificates), client_port).output
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "none.pem"))
    stranger = certificates.port(TlsSettings(), Clock())
    assert "TLS handshake failed: certificate of" in handshake_error(
        TlsSession(server(certificates), stranger)
    )


def test_outbound_connection_rejects_untrusted_certificate(certificates):
    client_port = certificates.port(
        TlsSettings(trusted_ca_file="other-ca.pem"), Clock()
    )
    message = handshake_error(TlsSession(server(certificates), client_port))
    assert message == (
        "TLS handshake failed: certificate of server: it is signed by an untrusted CA"
    )


def test_auto_tls_skips_server_certificate_verification(
    certificates,
):
    own = attrs.evolve(
        certificates.settings("server"), auto_tls_dir="/data/fixtures/peer"
    )
    tls_session = TlsSession(
        server(certificates), certificates.port(own, Clock()), host="any.where"
    )
    assert tls_session.output == [b"echo hello"]


@pytest.mark.parametrize(
    ("accepted", "dialled", "version"),
    [
        (("", ""), ("", ""), "TLSv1.3"),
        (("", "TLS1.2"), ("", ""), "TLSv1.2"),
        (("", ""), ("TLS1.2", "TLS1.2"), "TLSv1.2"),
        (("TLS1.3", ""), ("", "TLS1.2"), ""),
    ],
)
def test_min_and_max_tls_versions_are_enforced(
    certificates, accepted, dialled, version
):
    ports = [
        certificates.port(
            certificates.settings(name, trusted_ca_file="ca.pem", versions=versions),
            Clock(),
        )
        for name, versions in (("server", accepted), ("peer", dialled))
    ]
    tls_session = TlsSession(*ports)
    assert bool(tls_session.received) is bool(version)
    if version:
        connection = tls_session.outcome[0].transport.getHandle()
        assert connection.get_protocol_version_name() == version


def test_configuring_only_tls_1_3_suites_disables_tls_1_2(certificates):
    new = certificates.settings("server", cipher_suites=("TLS_AES_256_GCM_SHA384",))
    server_port = certificates.port(new, Clock())
    for newest in ("TLS1.2", "TLS1.3"):
        dialled = certificates.settings(
            "peer", trusted_ca_file="ca.pem", versions=("", newest)
        )
        tls_session = TlsSession(server_port, certificates.port(dialled, Clock()))
        assert bool(tls_session.received) is (newest == "TLS1.3")


@pytest.mark.parametrize(
    ("rule", "why"),
    [
        ({"allowed_cn": ("other", "peer")}, ""),
        ({"allowed_hostname": ("other.example", "peer.example")}, ""),
        (
            {"allowed_cn": ("pee", "other")},
            "the certificate's common name is 'peer', expected 'pee' or 'other'",
        ),
        (
            {"allowed_hostname": ("other.example",)},
            (
                "the certificate is not valid for 'other.example'; it is valid for: "
                "localhost, peer.example"
            ),
        ),
    ],
)
def test_allowed_cn_and_hostname_restrict_clients(certificates, rule, why):
    clock = Clock()
    settings = certificates.settings("server", trusted_ca_file="ca.pem", **rule)
    server_port = certificates.port(settings, clock)
    client_port = certificates.port(
        certificates.settings("peer", trusted_ca_file="ca.pem"), clock
    )
    tls_session = TlsSession(server_port, client_port)
    tls_session.end()
    assert bool(tls_session.received) is not bool(why)
    assert (server_port.accepted, server_port.rejected) == ((0, 1) if why else (1, 0))
    if why:
        assert list(server_port._rejections_logged) == [why]


def test_slow_handshake_times_out(certificates):
    clock = Clock()
    port = server(certificates, clock, seconds=5)
    received = []
    factory = port.accept(Factory.forProtocol(lambda: Echo(received)))
    protocol = factory.buildProtocol(ADDRESS)
    wire = Wire(protocol, SilentProtocol(), clock)
    clock.advance(4.9)
    assert not wire.ends[0][1].disconnecting
    clock.advance(0.2)
    assert wire.ends[0][1].disconnecting
    wire.end()
    assert list(port._rejections_logged) == ["timed out after 5 seconds"]
    assert received == []


class SilentProtocol:
    """A protocol that never sends anything and ignores all events."""

    def makeConnection(self, transport):
        """Ignore the new connection."""

    def dataReceived(self, data):
        """Ignore the data."""

    def connectionLost(self, reason):
        """Ignore the disconnect."""


def test_oldest_handshake_is_aborted_at_the_concurrent_handshake_limit(certificates):
    clock = Clock()
    port = server(certificates, clock, pending_max=2)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    wires = [
        Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock) for _ in range(3)
    ]
    ended = [wire.ends[0][1].disconnecting for wire in wires]
    assert ended == [True, False, False]
    for wire in wires:
        wire.end()
    assert not clock.getDelayedCalls()


def test_memory_shortage_aborts_the_oldest_handshakes_but_not_the_newest(certificates):
    clock = Clock()
    port = server(certificates, clock, pending_max=1000)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    wires = [
        Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
        for _ in range(SPARED_HANDSHAKES + 3)
    ]
    assert [port.shed_handshakes(2) for _ in range(3)] == [2, 1, 0]
    ended = [wire.ends[0][1].disconnecting for wire in wires]
    assert ended == [True] * 3 + [False] * SPARED_HANDSHAKES
    for wire in wires:
        wire.end()
    assert not clock.getDelayedCalls()


def test_handshakes_in_a_burst_share_a_timer_and_get_more_time_once(certificates):
    clock = Clock()
    port = server(certificates, clock, pending_max=1000)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    wires = [
        Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
        for _ in range(2 * HANDSHAKES_PER_TIMEOUT)
    ]
    assert len(clock.getDelayedCalls()) == 1
    clock.pump([0.25] * 60)
    assert not any(wire.ends[0][1].disconnecting for wire in wires)
    clock.advance(1)
    assert all(wire.ends[0][1].disconnecting for wire in wires)
    for wire in wires:
        wire.end()
    assert list(port._rejections_logged) == ["timed out after 15 seconds"]


def test_last_handshake_of_a_burst_gets_more_time_too(certificates):
    clock = Clock()
    port = server(certificates, clock, pending_max=1000)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    *earlier, last = [
        Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
        for _ in range(HANDSHAKES_PER_TIMEOUT + 1)
    ]
    for wire in earlier:
        wire.end()
    clock.advance(9)
    assert not last.ends[0][1].disconnecting
    last.end()


@pytest.mark.slow
def test_many_oversized_handshakes_are_aborted(certificates):
    clock = Clock()
    port = server(certificates, clock, pending_max=3000)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    wires = [
        Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
        for _ in range(3000)
    ]
    hello = b"\x01" + (100_000).to_bytes(3) + bytes(8000)
    for _ in range(2):
        assert not any(wire.ends[0][1].disconnecting for wire in wires)
        for wire in wires:
            record = b"\x16\x03\x01" + len(hello).to_bytes(2) + hello
            wire.ends[0][0].dataReceived(record)
        hello = bytes(6000)
    ended = sum(wire.ends[0][1].disconnecting for wire in wires)
    assert 1000 < ended < 3000
    for wire in wires:
        wire.end()
    assert next(iter(port._rejections_logged)).startswith(
        "the handshake is unusually large"
    )


def test_request_sent_right_after_the_handshake_is_not_counted_in_handshake_size(
    certificates,
):
    class Speaker(Protocol):
        def connectionMade(self):
            self.transport.write(bytes(20_000))

    clock, received, plain = Clock(), [], FakeEndpoint()
    port = server(certificates, clock, pending_max=1000)
    factory = port.accept(Factory.forProtocol(lambda: Echo(received)))
    others = [factory.buildProtocol(ADDRESS) for _ in range(999)]
    endpoint = certificates.port(CA_ONLY, clock).endpoint(plain, "localhost")
    endpoint.connect(Factory.forProtocol(Speaker))
    dialled = plain.factory.buildProtocol(ADDRESS)
    wire = Wire(factory.buildProtocol(ADDRESS), dialled, clock)
    (accepted, below), (_, above) = wire.ends
    accepted.dataReceived(above.value())
    above.clear()
    dialled.dataReceived(below.value())
    clock.advance(0)  # so that the server reads both at once
    accepted.dataReceived(above.value())
    assert port.pending_handshake_count == len(others)
    assert b"".join(received) == bytes(20_000)
    wire.end()


def test_plain_http_instead_of_a_handshake_is_rejected_cleanly(certificates):
    clock = Clock()
    port = server(certificates, clock)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    wire = Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
    wire.ends[0][0].dataReceived(b"GET / HTTP/1.1\r\n\r\n")
    wire.end()
    assert list(port._rejections_logged) == ["http request"]
    assert not clock.getDelayedCalls()


def old_version(certificates):
    context = outbound_context(CA_ONLY, read_material(CA_ONLY, certificates.read))
    context.set_min_proto_version(SSL.TLS1_VERSION)
    context.set_max_proto_version(SSL.TLS1_1_VERSION)
    return context


def test_versions_older_than_tls_1_2_are_rejected(certificates):
    client_port = certificates.port(CA_ONLY, Clock())
    client_port.load()
    client_port._current.outbound_context = old_version(certificates)
    tls_session = TlsSession(server(certificates), client_port)
    assert tls_session.received in ([], ["gone"])
    assert handshake_error(tls_session)


def test_cipher_suites_are_honored_with_tls_1_2(certificates):
    name = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    server_port = certificates.port(
        attrs.evolve(certificates.settings("server"), cipher_suites=(name,)), Clock()
    )
    client_port = certificates.port(CA_ONLY, Clock())
    client_port.load()
    client_port._current.outbound_context.set_max_proto_version(SSL.TLS1_2_VERSION)
    tls_session = TlsSession(server_port, client_port)
    assert tls_session.output
    server_end = tls_session.wire.ends[0][0]
    assert server_end.getHandle().get_cipher_name() == "ECDHE-ECDSA-AES256-GCM-SHA384"


def test_certificate_reload_affects_new_connections_but_not_existing_ones(certificates):
    clock = Clock()
    server_port = server(certificates, clock)
    client_port = certificates.port(CA_ONLY, clock)
    before = TlsSession(server_port, client_port)
    assert not server_port.load()
    certificates.add("server", certificates.issue("renewed", hosts=["localhost"]))
    assert server_port.load()
    after = TlsSession(server_port, client_port)
    shown = after.wire.ends[1][0].getPeerCertificate().to_cryptography()
    assert shown.subject.rfc4514_string() == "CN=renewed"
    before.wire.ends[1][0].wrappedProtocol.transport.write(b"again")
    before.wire.carry()
    assert before.output == [b"echo hello", b"echo again"]


@pytest.mark.source_only("counts lines of Python")
def test_reload_does_not_parse_an_unchanged_crl_again():
    certificates, clock = Certificates(), Clock()
    revoked = [
        x509.RevokedCertificateBuilder()
        .serial_number(number)
        .revocation_date(NOW)
        .build()
        for number in range(1, 1001)
    ]
    certificates.put("crl.pem", revoke(certificates.ca, revoked, now=NOW))
    port = certificates.port(
        certificates.settings("server", trusted_ca_file="ca.pem", crl_file="crl.pem"),
        clock,
    )
    assert count_executed_lines(port.load) > len(revoked)
    assert count_executed_lines(port.load) < 500


def test_invalid_reloaded_certificate_keeps_the_old_one_in_use(certificates):
    clock = Clock()
    server_port = server(certificates, clock)
    client_port = certificates.port(CA_ONLY, clock)
    assert TlsSession(server_port, client_port).output
    certificates.put("server.pem", b"rubbish")
    with pytest.raises(
        ConfigError, match=r"cert-file: server\.pem contains no PEM cert"
    ):
        server_port.load()
    assert TlsSession(server_port, client_port).output


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_expired_client_cannot_resume_its_session(certificates, monkeypatch, version):
    clock = Clock()
    certificates.add("client", certificates.issue("anna", usage=CLIENT))
    server_port, client_port = (
        certificates.port(
            certificates.settings(
                name, trusted_ca_file="ca.pem", versions=(version, version)
            ),
            clock,
        )
        for name in ("server", "client")
    )
    resume_next(client_port, TlsSession(server_port, client_port))
    assert TlsSession(server_port, client_port).output
    monkeypatch.setattr("kvd.net.tls.port.utc_now", lambda: NOW + timedelta(days=6))
    assert TlsSession(server_port, client_port).end().output == []
    assert list(server_port._rejections_logged) == [
        "certificate of anna: it has expired"
    ]


def test_no_server_certificate_is_valid_for_an_empty_host(certificates):
    clock = Clock()
    dialing = certificates.port(CA_ONLY, clock)
    assert TlsSession(server(certificates, clock), dialing).output
    tls_session = TlsSession(server(certificates, clock), dialing, host="")
    assert "it is not valid for host" in handshake_error(tls_session)


def test_revoked_client_cannot_resume_its_session(certificates):
    clock = Clock()
    client = certificates.add("client", certificates.issue("anna", usage=CLIENT))
    certificates.put("crl.pem", revoke(certificates.ca, [], now=NOW))
    settings = certificates.settings(
        "server", trusted_ca_file="ca.pem", crl_file="crl.pem"
    )
    server_port = certificates.port(settings, clock)
    client_port = certificates.port(
        certificates.settings("client", trusted_ca_file="ca.pem"), clock
    )
    resume_next(client_port, TlsSession(server_port, client_port))
    again = TlsSession(server_port, client_port)
    assert again.output
    revoked = revoke(certificates.ca, [client.certificate], now=NOW)
    certificates.put("crl.pem", revoked)
    server_port.load()
    rejected = TlsSession(server_port, client_port).end()
    assert rejected.output == []
    assert list(server_port._rejections_logged) == [
        "certificate of anna: it has been revoked"
    ]


@pytest.mark.parametrize(
    "spelt",
    [
        x509.NameAttribute(
            x509.NameOID.COMMON_NAME, "our CA", _type=_ASN1Type.PrintableString
        ),
        x509.NameAttribute(x509.NameOID.COMMON_NAME, "Our  ca"),
    ],
    ids=["encoding", "case and spaces"],
)
def test_crl_issuer_is_matched_regardless_of_encoding_and_case(certificates, spelt):
    # Other tools may write the CRL, so names are compared as OpenSSL does.
    clock = Clock()
    client = certificates.add("client", certificates.issue("anna", usage=CLIENT))
    entry = x509.RevokedCertificateBuilder(
        client.certificate.serial_number, NOW - timedelta(hours=1)
    ).build()
    listed = x509.CertificateRevocationListBuilder(
        issuer_name=x509.Name([spelt]),
        last_update=NOW - timedelta(hours=1),
        next_update=NOW + timedelta(days=1),
        revoked_certificates=[entry],
    ).sign(certificates.ca.key, hashes.SHA256())
    certificates.put("crl.pem", listed.public_bytes(Encoding.PEM))
    settings = certificates.settings(
        "server", trusted_ca_file="ca.pem", crl_file="crl.pem"
    )
    server_port = certificates.port(settings, clock)
    client_port = certificates.port(
        certificates.settings("client", trusted_ca_file="ca.pem"), clock
    )
    assert TlsSession(server_port, client_port).end().output == []
    assert list(server_port._rejections_logged) == [
        "certificate of anna: it has been revoked"
    ]


def test_certificate_that_only_openssl_can_parse_is_rejected_cleanly(
    certificates,
):
    # Any client can present such a certificate, so it must not cause an internal error.
    clock = Clock()
    certificates.add("client", certificates.issue("anna", usage=CLIENT))
    settings = certificates.settings("server", trusted_ca_file="ca.pem")
    server_port = certificates.port(settings, clock)
    client_port = certificates.port(
        certificates.settings("client", trusted_ca_file="ca.pem"), clock
    )
    client_port.load()
    good = client_port.material.chain[0].public_bytes(Encoding.DER)
    of_no_version = good.replace(b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x40", 1)
    assert of_no_version != good
    shown = crypto.load_certificate(crypto.FILETYPE_ASN1, of_no_version)
    # the only API that accepts it
    with pytest.warns(DeprecationWarning, match="X509 objects"):
        client_port._current.outbound_context.use_certificate(shown)
    TlsSession(server_port, client_port).end()
    (why,) = server_port._rejections_logged
    assert why.startswith("certificate of (no name): ")


def test_connections_made_before_the_member_is_ready_are_closed_silently(certificates):
    server_port = server(certificates)
    client_port = certificates.port(CA_ONLY, Clock())
    tls_session = TlsSession(server_port, client_port, served=False)
    assert tls_session.wire.ends[0][1].disconnecting
    tls_session.end()
    assert (server_port.accepted, server_port.rejected) == (0, 0)
    assert tls_session.received == []


def test_pending_handshakes_are_aborted_when_the_port_closes(certificates):
    clock = Clock()
    port = server(certificates, clock)
    factory = port.accept(Factory.forProtocol(lambda: Echo([])))
    factory.doStart()
    wire = Wire(factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
    factory.doStop()
    assert wire.ends[0][1].disconnecting
    wire.end()
    assert not clock.getDelayedCalls()
    assert port.rejected == 0


def test_closing_an_outbound_connection_does_not_wait_for_close_notify(certificates):
    tls_session = TlsSession(server(certificates), certificates.port(CA_ONLY, Clock()))
    (_, responded), (client, ours) = tls_session.wire.ends
    client.wrappedProtocol.transport.loseConnection()
    assert ours.disconnecting
    assert ours.value()  # the close_notify alert
    assert not responded.disconnecting


def test_handshake_failure_logging_is_rate_limited(certificates):
    clock = Clock()
    port = server(certificates, clock)
    lines = []

    def observe(event):
        if event.get("log_namespace") == "kvd.net.tls.port.TlsPort":
            lines.append(event["why"])

    globalLogPublisher.addObserver(observe)
    try:
        for name in range(2 * REJECTIONS_LOGGED_MAX):
            port._on_handshake_failed(
                "192.0.2.7:1", f"certificate of {name}: it is new"
            )
        assert len(lines) == REJECTIONS_LOGGED_MAX
        assert port.rejected == 2 * REJECTIONS_LOGGED_MAX
        clock.advance(REJECTION_LOG_SECONDS)
        port._on_handshake_failed("192.0.2.7:1", "certificate of 0: it is new")
        assert len(lines) == REJECTIONS_LOGGED_MAX + 1
        assert len(port._rejections_logged) == 1
    finally:
        globalLogPublisher.removeObserver(observe)


def test_canceling_a_connection_attempt_aborts_its_handshake(certificates):
    clock = Clock()
    plain = FakeEndpoint()
    outcome = []
    attempt = (
        certificates.port(CA_ONLY, clock)
        .endpoint(plain, "localhost")
        .connect(Factory.forProtocol(lambda: Echo([])))
    )
    attempt.addErrback(lambda failure: outcome.append(failure.type.__name__))
    wire = Wire(plain.factory.buildProtocol(ADDRESS), SilentProtocol(), clock)
    attempt.cancel()
    assert outcome == ["CancelledError"]
    assert wire.ends[0][1].disconnecting
    wire.end()
    assert not clock.getDelayedCalls()


def test_idle_connections_release_their_openssl_buffers(certificates):
    port = certificates.port(certificates.settings("server"), Clock())
    port.load()
    for context in (
        port._loaded_contexts().inbound,
        port._loaded_contexts().outbound_context,
    ):
        assert context.set_mode(0) & SSL.MODE_RELEASE_BUFFERS


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01\x02\x00\x01"])
def test_client_that_abandons_its_handshake_is_not_reported_as_rejected(
    certificates, sent
):
    port = server(certificates)
    protocol = port.accept(Factory.forProtocol(lambda: Echo([]))).buildProtocol(ADDRESS)
    wire = Wire(protocol, SilentProtocol())
    protocol.dataReceived(sent)
    with capturedLogs() as events:
        wire.end()
    assert [event["log_level"].name for event in events] == ["debug"]
    assert port.rejected == 0


def test_outbound_connection_presents_and_reloads_its_own_certificate(certificates):
    settings = certificates.settings(
        "server",
        trusted_ca_file="ca.pem",
        client_cert_file="out.pem",
        client_key_file="out.key",
        allowed_cn=("second",),
    )
    port = certificates.port(settings, Clock())
    for name, output in (("first", False), ("second", True)):
        certificates.add("out", certificates.issue(name, usage=CLIENT))
        assert port.load()
        assert not port.load()
        assert bool(TlsSession(port, port).output) is output
    assert "client-cert-file" in dict(port.certificates_by_file())
    certificates.put("out.key", certificates.read("server.key"))
    with pytest.raises(ConfigError, match=r"client-key-file: out\.key does not match"):
        port.load()


def test_serial_number_on_another_cas_list_counts_only_without_an_own_list():
    certificates, clock = Certificates(), Clock()
    client = certificates.add("client", certificates.issue("anna", usage=CLIENT))
    foreign = revoke(certificates.other_ca, [client.certificate], now=NOW)
    settings = certificates.settings(
        "server", trusted_ca_file="ca.pem", crl_file="crl.pem"
    )
    client_port = certificates.port(
        certificates.settings("client", trusted_ca_file="ca.pem"), clock
    )
    for own, output in (
        (b"", []),
        (revoke(certificates.ca, [], now=NOW), [b"echo hello"]),
    ):
        certificates.put("crl.pem", foreign + own)
        session = TlsSession(certificates.port(settings, clock), client_port)
        assert session.end().output == output


def test_server_cannot_vouch_for_itself_if_no_ca_is_configured(certificates):
    issued = certificates.issue("server", hosts=["localhost"])
    certificates.add("server", issued, certificates.ca)
    session = TlsSession(
        server(certificates), certificates.port(TlsSettings(), Clock())
    )
    assert "it is signed by an untrusted CA" in handshake_error(session)


def test_server_cannot_make_an_outbound_connection_renegotiate(certificates):
    """Each renegotiation would cost a handshake that no limit counts."""
    issued = certificates.issue("server", hosts=["localhost"])
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_max_proto_version(SSL.TLS1_2_VERSION)
    context.use_certificate(issued.certificate)
    context.use_privatekey(issued.key)
    hostile = SSL.Connection(context)
    hostile.set_accept_state()
    client = certificates.port(CA_ONLY, Clock()).outbound_connection("localhost")

    def exchange_records():
        for sender, receiver in 3 * ((client, hostile), (hostile, client)):
            with suppress(SSL.Error):
                sender.recv(1)
            with suppress(SSL.WantReadError):
                receiver.bio_write(sender.bio_read(1 << 16))

    exchange_records()
    first_handshake = client.client_random()
    assert client.get_finished()
    assert hostile.renegotiate()
    hostile.do_handshake()
    exchange_records()
    assert client.client_random() == first_handshake


def test_session_can_be_resumed_for_five_minutes_at_most(certificates):
    """A resumed session skips the verification of the client's chain."""
    session = TlsSession(server(certificates), certificates.port(CA_ONLY, Clock()))
    accepted, _ = session.wire.ends[0]
    assert accepted.getHandle().get_context().get_timeout() <= 300


@pytest.mark.parametrize(("is_enabled", "names"), [(False, ()), (True, ("root",))])
def test_certificate_names_a_user_only_with_client_cert_auth(
    certificates, is_enabled, names
):
    certificates.add("client", certificates.issue("root", usage=CLIENT))
    accepting, dialing = (
        certificates.port(
            certificates.settings(
                name, trusted_ca_file="ca.pem", client_cert_auth=is_enabled
            ),
            Clock(),
        )
        for name in ("server", "client")
    )
    accepted, _ = TlsSession(accepting, dialing).wire.ends[0]
    assert has_peer_certificate(accepted)
    assert accepting.certificate_names_of(accepted) == names


@pytest.mark.parametrize("usage", [Usage.SERVER_AUTH, Usage.EMAIL_PROTECTION])
def test_system_ca_vouches_for_a_server_only_if_its_key_usage_allows_it(
    certificates, monkeypatch, tmp_path, usage
):
    authority = cases.issue("system", None, cases.CA, cases.usages(usage))
    issued = cases.issue("server", authority, cases.HOSTS)
    certificates.put("server.pem", cases.pem(issued))
    certificates.put("server.key", cases.key_pem(issued))
    (tmp_path / "system.pem").write_bytes(cases.pem(authority))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    client_port = certificates.port(TlsSettings(), Clock())
    session = TlsSession(server(certificates), client_port, host="kvd.example")
    assert bool(session.received) is (usage == Usage.SERVER_AUTH)


def test_revoked_ca_above_the_trusted_one_rejects_the_client(certificates):
    """Verification stops at the trusted CA, so OpenSSL never sees the revoked one."""
    middle = certificates.middle
    trusted = make_ca("trusted CA", now=NOW, days=10, issuer=middle)
    client = certificates.issue("anna", authority=trusted, usage=CLIENT)
    certificates.add("client", client, trusted, middle)
    certificates.put("trusted.pem", trusted.certificate_pem)
    settings = certificates.settings(
        "server", trusted_ca_file="trusted.pem", crl_file="crl.pem"
    )
    client_port = certificates.port(
        certificates.settings("client", trusted_ca_file="ca.pem"), Clock()
    )
    for revoked, received in (([], [b"hello"]), ([middle.certificate], [])):
        certificates.put("crl.pem", revoke(certificates.ca, revoked, now=NOW))
        server_port = certificates.port(settings, Clock())
        assert TlsSession(server_port, client_port).received == received


@pytest.mark.parametrize("name", ["ca", "other_ca"])
def test_client_of_any_ca_in_the_trusted_file_is_accepted(name):
    files = Certificates()
    files.put("both.pem", files.ca.certificate_pem + files.other_ca.certificate_pem)
    files.ca = getattr(files, name)
    files.add("client", files.issue("client"))
    server = files.settings("server", trusted_ca_file="both.pem", client_cert_auth=True)
    client = files.settings("client", trusted_ca_file="ca.pem")
    session = TlsSession(files.port(server, Clock()), files.port(client, Clock()))
    assert session.received == [b"hello"]
