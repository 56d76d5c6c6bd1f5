"""Tests for reloading changed TLS files and for expiry warnings."""

import re
from datetime import timedelta

import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.frontend.metrics.exposition import Sample, certificate_samples
from kvd.net.tls import rotation
from kvd.net.tls.certificate_names import display_name
from kvd.net.tls.certificates import revoke
from kvd.net.tls.rotation import CertificateReloader
from kvd.net.tls.settings import TlsSettings
from tests.unit.net.tls.helpers import NOW, Certificates, TlsSession

DAY = 86_400


class ReloaderHarness:
    """A fake clock, a TLS port and its certificate reloader."""

    def __init__(self):
        self.clock = Clock()
        self.certificates = Certificates()
        self.began = NOW
        self.lines = []
        settings = self.certificates.settings("server", trusted_ca_file="ca.pem")
        self.port = self.certificates.port(settings, self.clock)
        self.rotation = CertificateReloader(
            {"client": self.port},
            clock=self.clock,
            now=lambda: self.began + timedelta(seconds=self.clock.seconds()),
            interval_seconds=10,
        )

    def renew(self, name, *, days=100, **others):
        issued = self.certificates.issue(name, hosts=["localhost"], days=days, **others)
        self.certificates.add("server", issued)

    def connect(self, name, *, days, **others):
        """Present a client certificate that has ``days`` left of one year."""
        start, files = NOW - timedelta(days=365 - days), self.certificates
        files.add(name, files.issue(name, days=days, not_before=start, **others))
        settings = files.settings(name, trusted_ca_file="ca.pem")
        TlsSession(self.port, files.port(settings, self.clock)).end()

    def named_clients(self):
        return re.findall(r"certificate of client (\w+) expires", "".join(self.lines))


@pytest.fixture
def harness():
    made = ReloaderHarness()

    def observe(event):
        if event.get("log_namespace") == "kvd.net.tls.rotation.CertificateReloader":
            line = event["log_format"].format(**event)
            made.lines.append(f"{event['log_level'].name}: {line}")

    globalLogPublisher.addObserver(observe)
    yield made
    made.rotation.stop()
    globalLogPublisher.removeObserver(observe)
    assert not made.clock.getDelayedCalls()


def test_changed_tls_files_are_reloaded_within_the_polling_interval(harness):
    harness.rotation.start()
    harness.lines.clear()
    harness.renew("renewed")
    harness.clock.advance(9)
    assert display_name(harness.port.material.chain[0]) == "server"
    harness.clock.advance(1)
    assert display_name(harness.port.material.chain[0]) == "renewed"
    assert harness.lines[0] == (
        "info: client TLS: reloaded the certificate files; new connections will use "
        "them"
    )


def test_explicit_reload_takes_effect_immediately(harness):
    harness.rotation.start()
    harness.renew("renewed")
    harness.rotation.reload()
    assert display_name(harness.port.material.chain[0]) == "renewed"


def test_invalid_files_of_one_port_do_not_keep_the_next_from_reloading(harness):
    files = harness.certificates
    peer = files.port(files.settings("peer"), harness.clock)
    peer.load()
    ports = {"client": harness.port, "peer": peer}
    reloader = CertificateReloader(
        ports, clock=harness.clock, now=lambda: NOW, interval_seconds=10
    )
    files.put(harness.port.settings.cert_file, b"not a certificate")
    files.add("peer", files.issue("renewed", hosts=["localhost"]))
    reloader.reload()
    assert display_name(peer.material.chain[0]) == "renewed"


def test_invalid_files_are_logged_once_and_not_used(harness):
    harness.rotation.start()
    harness.lines.clear()
    harness.certificates.put("server.key", b"rubbish")
    for _ in range(3):
        harness.clock.advance(10)
    assert harness.lines == [
        (
            "error: client TLS: key-file: server.key contains no PEM private key; "
            "still using the previously loaded files"
        )
    ]
    assert display_name(harness.port.material.chain[0]) == "server"
    harness.renew("renewed")
    harness.clock.advance(10)
    harness.certificates.put("server.key", b"rubbish")
    harness.clock.advance(10)
    assert sum(line.startswith("error") for line in harness.lines) == 2


def test_invalid_file_is_reported_until_it_is_fixed(harness):
    def is_failing():
        harness.rotation.reload()
        samples = certificate_samples(harness.rotation.days_left())
        return Sample("kvd_tls_reload_failing", 1) in samples

    assert not is_failing()
    harness.certificates.put("ca.pem", b"rubbish")
    assert is_failing()
    assert is_failing()
    harness.certificates.put("ca.pem", harness.certificates.ca.certificate_pem)
    assert not is_failing()


def test_expiry_within_30_days_is_warned_about_daily(harness):
    harness.certificates.put("ca.pem", harness.certificates.ca.certificate_pem)
    harness.renew("renewed", days=30.9, not_before=NOW - timedelta(days=300))
    harness.rotation.start()
    about = [line for line in harness.lines if "renewed" in line]
    assert about == []
    harness.lines.clear()
    harness.clock.pump([DAY] * 2)
    assert [line for line in harness.lines if "renewed" in line] == [
        f"warn: client TLS: the certificate of renewed expires in {days} days; "
        "install a new file, which needs no restart"
        for days in (29, 28)
    ]


def test_short_lived_certificate_is_due_only_in_the_last_fifth_of_its_life(harness):
    harness.renew("renewed", days=7)
    harness.rotation.start()
    for days, is_due in ((5, False), (1, True)):
        harness.clock.pump([DAY] * days)
        assert harness.rotation.days_left()[0].is_due == is_due
        assert any("renewed expires" in line for line in harness.lines) == is_due


def test_expired_certificate_is_logged(harness):
    harness.renew("renewed", days=-2)
    harness.rotation.start()
    assert (
        "warn: client TLS: the certificate of renewed expired 2 days ago"
        in harness.lines
    )


def test_expiring_crl_is_logged(harness):
    harness.certificates.put("crl.pem", revoke(harness.certificates.ca, [], now=NOW))
    port = harness.certificates.port(TlsSettings(crl_file="crl.pem"), harness.clock)
    harness.rotation = CertificateReloader(
        {"client": port},
        clock=harness.clock,
        now=lambda: NOW + timedelta(days=1),
        interval_seconds=10,
    )
    harness.rotation.start()
    (line,) = harness.lines
    assert line.startswith("warn: client TLS: the revocation list expires in 28 days;")
    assert harness.rotation.days_left() == ()


def test_days_until_expiry_uses_the_earliest_expiry_date_in_each_file(harness):
    (own, days, *_), (trusted, more, *_) = harness.rotation.days_left()
    assert (own, trusted) == ("cert-file", "trusted-ca-file")
    assert 4.9 < days < 5.1
    assert 9.9 < more < 10.1


def test_expiring_client_is_in_the_gauge_until_it_renews(harness):
    harness.connect("billing", days=10)
    harness.connect("stranger", days=1, authority=harness.certificates.other_ca)
    assert harness.rotation.days_left()[2:] == (
        ("client-certificate", pytest.approx(10, abs=0.1), True, False),
    )
    harness.connect("billing", days=364)
    assert harness.rotation.days_left()[2:] == ()


def test_expiring_client_is_named_promptly_and_then_daily(harness):
    harness.rotation.start()
    harness.connect("billing", days=10)
    harness.clock.pump([10] * 3)
    assert harness.named_clients() == ["billing"]
    harness.clock.advance(DAY)
    assert harness.named_clients() == ["billing"] * 2


def test_only_the_most_urgent_of_many_clients_are_named(harness, monkeypatch):
    monkeypatch.setattr(rotation, "NAMED_CLIENTS_MAX", 2)
    for name, days in (("a", 9), ("b", 7), ("c", 8)):
        harness.connect(name, days=days)
    harness.rotation.start()
    assert harness.named_clients() == ["b", "c"]
