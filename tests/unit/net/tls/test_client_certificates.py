"""Tests which client certificates are accepted, and what is logged."""

from datetime import timedelta

import attrs
import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.net.tls.certificates import BOTH, CLIENT, SERVER, issue, make_ca, revoke
from kvd.net.tls.settings import TlsSettings
from tests.unit.net.tls.helpers import NOW, Certificates, TlsSession


@pytest.fixture(scope="module")
def certificates():
    made = Certificates()
    made.add("client", made.issue("anna", usage=CLIENT))
    made.add("both", made.issue("bert", usage=BOTH))
    made.add("no usage", made.issue("carl", usage=()))
    made.add("server only", made.issue("dora", usage=SERVER))
    made.add("expired", made.issue("emil", usage=CLIENT, days=-1))
    future = made.issue(
        "frida", usage=CLIENT, not_before=NOW + timedelta(days=1), days=2
    )
    made.add("not yet", future)
    made.add("other CA", made.issue("gero", authority=made.other_ca, usage=CLIENT))
    made.add("self-signed", issue(None, "hanna", usage=CLIENT, now=NOW, days=5))
    revoked = made.add("revoked", made.issue("ida", usage=CLIENT))
    made.add(
        "with middle",
        made.issue("jan", authority=made.middle, usage=CLIENT),
        made.middle,
    )
    made.add("without middle", made.issue("karl", authority=made.middle, usage=CLIENT))
    fake = made.issue("no CA", usage=BOTH)
    made.add(
        "by no authority", issue(fake, "lena", usage=CLIENT, now=NOW, days=5), fake
    )
    same_name = make_ca("our CA", now=NOW, days=10)
    made.add(
        "CA of the same name", made.issue("mona", authority=same_name, usage=CLIENT)
    )
    made.put("crl.pem", revoke(made.ca, [revoked.certificate], now=NOW))
    return made


GOOD = ["client", "both", "no usage", "with middle"]
BAD = {
    "server only": "certificate of dora: its extended key usage lacks clientAuth",
    "expired": "certificate of emil: it has expired",
    "not yet": "certificate of frida: it is not yet valid",
    "other CA": "certificate of gero: it is signed by an untrusted CA",
    "self-signed": "certificate of hanna: it is self-signed",
    "revoked": "certificate of ida: it has been revoked",
    "without middle": "certificate of karl: it is signed by an untrusted CA",
    "by no authority": (
        "certificate of no CA: it is signed by a certificate that is not a CA"
    ),
    "CA of the same name": "certificate of mona",
    "": "peer did not return a certificate",
}


@pytest.fixture
def lines():
    seen = []

    def observe(event):
        if str(event.get("log_namespace", "")).startswith("kvd.net.tls"):
            seen.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield seen
    globalLogPublisher.removeObserver(observe)


def connect_with(certificates, name):
    clock = Clock()
    accepting = certificates.port(
        certificates.settings(
            "server",
            trusted_ca_file="ca.pem",
            crl_file="crl.pem",
            client_cert_auth=True,
        ),
        clock,
    )
    shown = certificates.settings(name) if name else TlsSettings()
    settings = attrs.evolve(shown, trusted_ca_file="ca.pem")
    return TlsSession(accepting, certificates.port(settings, clock))


@pytest.mark.parametrize("name", GOOD)
def test_valid_client_certificate_is_accepted(certificates, name, lines):
    session = connect_with(certificates, name)
    assert session.received == [b"hello"]
    assert session.output == [b"echo hello"]
    assert lines == []


@pytest.mark.parametrize("name", BAD)
def test_invalid_client_certificate_is_rejected_and_logged(certificates, name, lines):
    session = connect_with(certificates, name).end()
    assert session.received == []
    assert session.output == []
    assert len(lines) == 1
    assert lines[0].startswith(
        "rejected a client connection from 192.0.2.7:4711: TLS handshake failed: "
    )
    assert BAD[name] in lines[0]
