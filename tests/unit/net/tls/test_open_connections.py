"""Tests that open connections end when their certificates are no longer trusted."""

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from kvd.net.tls.certificates import make_ca, revoke
from kvd.net.tls.port import RECHECK_BATCH
from kvd.net.tls.rotation import CertificateReloader
from kvd.net.tls.trust import Trust
from tests.unit.net.tls.helpers import NOW, Certificates, TlsSession, Wire, resume_next


class Harness:
    """A port that reloads its files, and its connections in one direction."""

    def __init__(self, *, is_inbound):
        self.is_inbound = is_inbound
        self.clock, self.files = Clock(), Certificates()
        self.trust(self.files.ca)
        self.revoke()
        settings = self.files.settings(
            "peer", trusted_ca_file="trusted.pem", crl_file="crl.pem"
        )
        self.port = self.files.port(settings, self.clock, what="peer")
        self.reloader = CertificateReloader(
            {"peer": self.port}, clock=self.clock, now=lambda: NOW, interval_seconds=10
        )

    def trust(self, *anchors):
        pems = [anchor.certificate_pem for anchor in anchors]
        self.files.put("trusted.pem", b"".join(pems))

    def revoke(self, *revoked, authority=None):
        certificates = [issued.certificate for issued in revoked]
        crl = revoke(authority or self.files.ca, certificates, now=NOW)
        self.files.put("crl.pem", crl)

    def issue(self, name, authority=None):
        return self.files.issue(name, authority=authority, hosts=["localhost"])

    def other_side(self, *chain):
        self.files.add("other", *chain)
        settings = self.files.settings("other", trusted_ca_file="ca.pem")
        return self.files.port(settings, self.clock)

    def start_session(self, other_side):
        ports = (self.port, other_side) if self.is_inbound else (other_side, self.port)
        return TlsSession(*ports)

    def connect(self, *chain):
        session = self.start_session(self.other_side(*chain))
        assert session.output
        return session

    def reload(self):
        self.reloader.reload()
        self.clock.advance(0)

    def is_open(self, session):
        _, transport = session.wire.ends[0 if self.is_inbound else 1]
        return not transport.disconnecting


@pytest.fixture(params=["inbound", "outbound"])
def harness(request):
    return Harness(is_inbound=request.param == "inbound")


def test_revocation_closes_only_the_connections_of_that_certificate(harness):
    bert = harness.issue("bert")
    kept, ended = harness.connect(harness.issue("anna")), harness.connect(bert)
    harness.revoke(bert)
    with capturedLogs() as events:
        harness.reload()
    assert (harness.is_open(kept), harness.is_open(ended)) == (True, False)
    line = "closed an open peer connection: certificate of bert: it has been revoked"
    assert line in map(formatEvent, events)


def test_revoking_an_intermediate_ca_closes_the_connections_below_it(harness):
    middle = harness.files.middle
    lower = make_ca("lower CA", now=NOW, days=10, issuer=middle)
    session = harness.connect(harness.issue("anna", lower), lower, middle)
    harness.revoke(harness.issue("bert"))
    harness.reload()
    assert harness.is_open(session)
    harness.revoke(middle)
    harness.reload()
    assert not harness.is_open(session)


@pytest.mark.parametrize("new_name", ["new CA", "our CA"])
def test_removing_a_ca_closes_connections_but_adding_one_does_not(harness, new_name):
    new_ca = make_ca(new_name, now=NOW, days=10)
    old = harness.connect(harness.issue("anna"))
    harness.trust(harness.files.ca, new_ca)
    harness.reload()
    new = harness.connect(harness.issue("anna", new_ca))
    assert harness.is_open(old)
    harness.trust(new_ca)
    harness.reload()
    assert (harness.is_open(old), harness.is_open(new)) == (False, True)


def test_connection_stays_open_while_any_part_of_its_chain_is_trusted(harness):
    middle = harness.files.middle
    anna = harness.issue("anna", middle)
    session = harness.connect(anna, middle)
    for anchor in (middle, anna, harness.files.ca):
        harness.trust(anchor)
        harness.reload()
        assert harness.is_open(session)


def test_renewals_close_nothing(harness, monkeypatch):
    session = harness.connect(harness.issue("anna"))
    ca = harness.files.ca
    monkeypatch.setattr(
        "kvd.net.tls.certificates.ec.generate_private_key", lambda _: ca.key
    )
    renewed_ca = make_ca("our CA", now=NOW, days=200)
    harness.trust(renewed_ca)
    harness.files.add("peer", harness.issue("renewed"))
    harness.revoke()
    harness.reload()
    assert harness.port.material.authorities == (renewed_ca.certificate,)
    assert harness.is_open(session)


def test_expiry_is_no_reason_to_close_a_connection():
    files = Certificates()
    expired = files.issue("anna", days=-1).certificate
    trust = Trust(ExtendedKeyUsageOID.CLIENT_AUTH, (files.ca.certificate,))
    assert trust.rechecker([])(expired) == ""


@pytest.mark.parametrize("broken", ["peer.key", "trusted.pem"])
def test_invalid_file_does_not_hold_up_a_revocation_in_another(harness, broken):
    bert = harness.issue("bert")
    session = harness.connect(bert)
    harness.files.put(broken, b"rubbish")
    harness.revoke(bert)
    harness.reload()
    assert not harness.is_open(session)
    assert harness.is_open(harness.connect(harness.issue("anna")))


def test_invalid_revocation_list_keeps_the_earlier_revocations(harness):
    bert = harness.issue("bert")
    harness.revoke(bert)
    harness.reload()
    harness.files.put("crl.pem", b"")
    harness.reload()
    assert not harness.start_session(harness.other_side(bert)).output


def test_handshake_that_began_before_a_change_of_ca_fails(harness, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Wire, "carry", lambda _: None)
        session = harness.start_session(harness.other_side(harness.issue("anna")))
    harness.trust(harness.files.other_ca)
    harness.reload()
    session.wire.carry()
    assert b"hello" not in session.received


def test_many_connections_are_closed_in_batches(harness):
    bert = harness.issue("bert")
    other_side = harness.other_side(bert)
    sessions = [harness.start_session(other_side) for _ in range(RECHECK_BATCH + 2)]
    sessions.append(harness.start_session(other_side).end())
    harness.revoke(bert)
    harness.reloader.reload()
    assert any(map(harness.is_open, sessions[:-1]))
    harness.clock.advance(0)
    assert not any(map(harness.is_open, sessions[:-1]))


def test_resumed_session_is_checked_with_the_cas_of_its_first_handshake():
    harness = Harness(is_inbound=True)
    middle = harness.files.middle
    client = harness.other_side(harness.issue("anna", middle), middle)
    first = harness.start_session(client)
    resume_next(client, first)
    resumed = harness.start_session(client)
    assert resumed.wire.ends[0][0].getHandle().get_verified_chain() is None
    first.end()
    harness.revoke(harness.issue("bert"))
    harness.reload()
    assert harness.is_open(resumed)
    harness.revoke(middle)
    harness.reload()
    assert not harness.is_open(resumed)


def test_list_of_another_issuer_closes_a_client_as_it_would_reject_one():
    harness = Harness(is_inbound=True)
    bert = harness.issue("bert")
    session = harness.connect(bert)
    harness.revoke(bert, authority=harness.files.other_ca)
    harness.reload()
    assert not harness.is_open(session)
