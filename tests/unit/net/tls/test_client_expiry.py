"""Which client certificates a member reports as expiring."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kvd.net.tls import client_expiry
from kvd.net.tls.certificates import issue
from kvd.net.tls.client_expiry import ClientExpiry
from tests.unit.net.tls.helpers import NOW


def day(number):
    return NOW + timedelta(days=number)


def certificate(issued_on, days, name="web"):
    return issue(None, name, now=day(issued_on), days=days).certificate


# Each handshake is its day, the day of issue, and the lifetime.
CASES = {
    "young": ([(1, 0, 365)], 320, False),
    "connected all year": ([(1, 0, 365)], 355, True),
    "renewed": ([(350, 0, 365), (355, 354, 365)], 355, False),
    "renewed with a short lifetime": ([(350, 0, 365), (355, 355, 1)], 355.95, False),
    "gone and expired": ([(1, 0, 365)], 366, False),
    "short-lived": ([(0.7, 0, 1)], 0.7, False),
    "hourly, and used until its end": ([(0.04, 0, 1 / 24)], 0.04, False),
    "short-lived, on an old connection": ([(1, 0, 90)], 89, False),
    "short-lived and overdue": ([(1, 0, 90), (85, 0, 90)], 85, True),
    "one host was missed": (
        [(354, 354, 365), (355, 0, 365), (355, 354, 365)],
        355,
        True,
    ),
    "that host has renewed too": ([(354, 354, 365), (355, 0, 365)], 357, False),
}


@pytest.mark.parametrize(("handshakes", "today", "is_due"), CASES.values(), ids=CASES)
def test_client_is_reported_only_if_it_must_renew(handshakes, today, is_due):
    clients = ClientExpiry()
    for at, issued_on, days in handshakes:
        clients.record(certificate(issued_on, days), day(at))
    assert [*clients.expiring(day(today), [])] == ["web"] * is_due


def test_revoked_client_is_not_reported():
    clients, revoked = ClientExpiry(), certificate(0, 365)
    clients.record(revoked, day(1))
    assert clients.expiring(day(355), [frozenset({1})])
    assert not clients.expiring(day(355), [frozenset({revoked.serial_number})])


def test_only_long_lived_clients_displace_the_longest_unseen_one(monkeypatch):
    monkeypatch.setattr(client_expiry, "CLIENTS_MAX", 2)
    clients = ClientExpiry()
    for name in "abac":
        clients.record(certificate(0, 365, name), day(1))
    clients.record(certificate(1, 1, "short-lived"), day(1))
    assert [*clients.expiring(day(355), [])] == ["a", "c"]


def test_certificate_from_the_year_0_is_recorded():
    start = datetime(2050, 1, 1, tzinfo=UTC)  # From 2050, years have four digits.
    der = issue(None, "web", now=start, days=9, not_before=start).certificate
    patched = der.public_bytes(Encoding.DER).replace(b"20500101", b"00000101")
    clients = ClientExpiry()
    clients.record(x509.load_der_x509_certificate(patched), start)
    assert [*clients.expiring(start, [])] == ["web"]
