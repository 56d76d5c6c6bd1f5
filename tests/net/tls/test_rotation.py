"""Tests for reloading changed TLS files and for expiry warnings."""

from __future__ import annotations

from datetime import timedelta

import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.net.tls.certificates import revoke
from kvd.net.tls.rotation import CertificateReloader
from kvd.net.tls.settings import TlsSettings
from tests.net.tls.helpers import NOW, Certificates

DAY = 86_400


class World:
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

    def renew(self, name, *, days=100):
        issued = self.certificates.issue(name, hosts=["localhost"], days=days)
        self.certificates.add("server", issued)


@pytest.fixture
def world():
    made = World()

    def observe(event):
        if event.get("log_namespace") == "kvd.net.tls.rotation.CertificateReloader":
            line = event["log_format"].format(**event)
            made.lines.append(f"{event['log_level'].name}: {line}")

    globalLogPublisher.addObserver(observe)
    yield made
    made.rotation.stop()
    globalLogPublisher.removeObserver(observe)
    assert not made.clock.getDelayedCalls()


def test_changed_tls_files_are_reloaded_within_the_polling_interval(world):
    world.rotation.start()
    world.lines.clear()
    world.renew("renewed")
    world.clock.advance(9)
    assert world.port.material.expiry_dates()[0][0] == "server"
    world.clock.advance(1)
    assert world.port.material.expiry_dates()[0][0] == "renewed"
    assert world.lines[0] == (
        "info: client TLS: reloaded the certificate files; new connections will use "
        "them"
    )


def test_explicit_reload_takes_effect_immediately(world):
    world.rotation.start()
    world.renew("renewed")
    world.rotation.reload()
    assert world.port.material.expiry_dates()[0][0] == "renewed"


def test_invalid_files_are_logged_once_and_not_used(world):
    world.rotation.start()
    world.lines.clear()
    world.certificates.put("server.key", b"rubbish")
    for _ in range(3):
        world.clock.advance(10)
    assert world.lines == [
        (
            "error: client TLS: key-file: server.key contains no PEM private key; "
            "still using the previously loaded files"
        )
    ]
    assert world.port.material.expiry_dates()[0][0] == "server"
    world.renew("renewed")
    world.clock.advance(10)
    world.certificates.put("server.key", b"rubbish")
    world.clock.advance(10)
    assert sum(line.startswith("error") for line in world.lines) == 2


def test_expiry_within_30_days_is_warned_about_daily(world):
    world.certificates.put("ca.pem", world.certificates.ca.certificate_pem)
    world.renew("renewed", days=30.9)
    world.rotation.start()
    about = [line for line in world.lines if "renewed" in line]
    assert about == []
    world.lines.clear()
    world.clock.pump([DAY] * 2)
    assert [line for line in world.lines if "renewed" in line] == [
        f"warn: client TLS: the certificate of renewed expires in {days} days"
        for days in (29, 28)
    ]


def test_expired_certificate_is_logged(world):
    world.renew("renewed", days=-2)
    world.rotation.start()
    assert (
        "warn: client TLS: the certificate of renewed expired 2 days ago" in world.lines
    )


def test_expiring_crl_is_logged(world):
    world.certificates.put("crl.pem", revoke(world.certificates.ca, [], now=NOW))
    port = world.certificates.port(TlsSettings(crl_file="crl.pem"), world.clock)
    world.rotation = CertificateReloader(
        {"client": port},
        clock=world.clock,
        now=lambda: NOW + timedelta(days=1),
        interval_seconds=10,
    )
    world.rotation.start()
    assert world.lines == ["warn: client TLS: the revocation list expires in 28 days"]
    assert world.rotation.days_left() == ()


def test_days_until_expiry_uses_the_earliest_expiry_date_in_each_file(world):
    (own, days), (trusted, more) = world.rotation.days_left()
    assert (own, trusted) == ("cert-file", "trusted-ca-file")
    assert 4.9 < days < 5.1
    assert 9.9 < more < 10.1
