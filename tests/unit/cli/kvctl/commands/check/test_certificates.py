"""Tests for ``kvctl check`` on certificates in files, handshakes and metrics."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from kvd.cli.kvctl.commands.check.certificates import (
    HandshakeResult,
    check_member_certificates,
    check_tls_files,
)
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.health.certificate_expiry import check_reported_certificates
from kvd.health.findings import Level
from kvd.net.tls.certificates import issue, make_ca
from tests.unit.cli.kvctl.observations import healthy_observation

NOW = datetime(2026, 6, 1, tzinfo=UTC)
CA = make_ca("authority", now=NOW, days=365)
CHAINED_CA = make_ca("between", now=NOW, days=365, issuer=CA)
ANN = issue(CA, "ann", now=NOW, days=100)


@pytest.fixture
def files(tmp_path):
    def write_files(issued=ANN, *, chain=b"", key=None, authority=CA, mode=0o600):
        contents = {
            "ca": authority.certificate_pem,
            "certificate": issued.certificate_pem + chain,
            "key": issued.key_pem if key is None else key,
        }
        for name, content in contents.items():
            (tmp_path / name).write_bytes(content)
        (tmp_path / "key").chmod(mode)
        return TlsFiles(**{name: str(tmp_path / name) for name in contents})

    return write_files


def findings(given, now=NOW):
    return list(check_tls_files(given, now=now))


def problem_messages(given, now=NOW):
    return [
        finding.message
        for finding in findings(given, now)
        if finding.level is not Level.OK
    ]


def test_matching_certificate_and_key_pass_the_check(files):
    found = findings(files())
    assert {finding.level for finding in found} == {Level.OK}
    assert [finding.message for finding in found] == [
        "--cert-file: ann is valid for 100 days",
        "--ca-file: authority is valid for 365 days",
    ]


def test_certificate_check_reports_nothing_when_no_tls_files_are_configured():
    assert findings(TlsFiles()) == []


@pytest.mark.parametrize(
    ("days", "level", "words"),
    [
        (-3, Level.PROBLEM, "expired 3 days ago"),
        (10, Level.WARNING, "expires in 10 days"),
        (90, Level.OK, "valid for 90 days"),
    ],
)
def test_certificate_expiry_is_reported_in_days(files, days, level, words):
    start = NOW - timedelta(days=200)
    found = findings(files(issue(CA, "ann", now=NOW, days=days, not_before=start)))
    assert (found[0].level, words in found[0].message) == (level, True)


def test_new_short_lived_certificate_is_not_reported(files):
    assert findings(files(issue(CA, "ann", now=NOW, days=7)))[0].level is Level.OK


def test_certificate_that_is_not_yet_valid_is_reported_as_a_problem(files):
    later = issue(
        CA, "ann", now=NOW, days=9, not_before=datetime(2026, 6, 5, tzinfo=UTC)
    )
    assert (
        "not valid until 2026-06-05 00:00:00+00:00" in problem_messages(files(later))[0]
    )


def test_private_key_that_does_not_match_the_certificate_is_reported_as_a_problem(
    files,
):
    other = issue(CA, "bob", now=NOW, days=9)
    assert problem_messages(files(key=other.key_pem)) == [
        "--key-file does not match --cert-file"
    ]


@pytest.mark.parametrize("key", [b"", b"no key", CA.certificate_pem])
def test_unreadable_private_key_is_reported_as_a_problem(files, key):
    assert problem_messages(files(key=key)) == [
        "--key-file contains no readable private key"
    ]


def test_encrypted_private_key_is_reported_as_unreadable(files):
    key = load_pem_private_key(ANN.key_pem, None)
    locked = key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")
    )
    assert problem_messages(files(key=locked)) == [
        "--key-file contains no readable private key"
    ]


def test_private_key_file_readable_by_other_users_is_reported_as_a_warning(files):
    assert problem_messages(files(mode=0o644)) == [
        "--key-file is accessible to other users (mode 644)"
    ]


def test_invalid_certificate_file_is_reported_by_flag_name(tmp_path):
    for name, content in (("x", "x"), ("y", "-----BEGIN CERTIFICATE-----\nx\n")):
        (tmp_path / name).write_text(content)
    bad = TlsFiles(certificate=str(tmp_path / "x"), ca=str(tmp_path / "y"))
    assert problem_messages(bad) == [
        "--cert-file contains no readable certificate",
        "--ca-file contains no readable certificate",
    ]


def test_certificate_chain_with_intermediate_ca_is_accepted(files):
    leaf = issue(CHAINED_CA, "ann", now=NOW, days=100)
    assert problem_messages(files(leaf, chain=CHAINED_CA.certificate_pem)) == []
    assert "was not issued by a CA" in problem_messages(files(leaf))[0]


def test_different_ca_with_the_same_name_is_not_accepted_as_the_issuer(files):
    other = make_ca("authority", now=NOW, days=365)
    assert "was not issued by a CA" in problem_messages(files(authority=other))[0]


def der(issued):
    return issued.certificate.public_bytes(Encoding.DER)


def test_check_reports_the_validity_period_of_a_trusted_server_certificate():
    (found,) = check_member_certificates(
        {"https://m1:1": HandshakeResult(der(ANN))}, now=NOW
    )
    assert (found.level, found.message) == (
        Level.OK,
        "https://m1:1: ann is valid for 100 days",
    )


def test_check_lists_the_host_names_of_an_untrusted_server_certificate():
    named = issue(CA, "m", now=NOW, days=100, hosts=["a.example", "10.0.0.1"])
    shown = HandshakeResult(der(named), "Hostname mismatch")
    first, second = check_member_certificates({"https://m1:1": shown}, now=NOW)
    assert first.level is Level.PROBLEM
    assert first.message == (
        "https://m1:1: Hostname mismatch; the certificate is for a.example, 10.0.0.1"
    )
    assert second.level is Level.OK


def test_hostname_mismatch_message_says_when_the_certificate_has_no_host_names():
    shown = HandshakeResult(der(ANN), "Hostname mismatch")
    assert (
        "the certificate is for no host"
        in next(check_member_certificates({"u": shown}, now=NOW)).message
    )


def test_failed_tls_handshake_is_reported_as_a_problem():
    (found,) = check_member_certificates(
        {"https://m1:1": HandshakeResult(b"", "refused")}, now=NOW
    )
    assert (found.level, found.message) == (Level.PROBLEM, "https://m1:1: refused")


def test_unparsable_server_certificate_is_ignored():
    assert list(check_member_certificates({"u": HandshakeResult(b"x")}, now=NOW)) == []


def test_certificate_expiry_that_members_expose_in_their_metrics_is_reported():
    metrics = {
        "kvd_certificate_days_left{file=server.pem}": 200,
        "kvd_certificate_days_left{file=peer.pem}": 3.2,
        "kvd_certificate_renewal_due{file=peer.pem}": 1,
        "kvd_certificate_days_left{file=ca.pem}": -1.0,
        "kvd_certificate_renewal_due{file=ca.pem}": 1,
        "kvd_certificate_days_left{file=client-certificate}": 9.0,
    }
    assert [
        (finding.level, finding.message)
        for finding in check_reported_certificates(
            [healthy_observation(metrics=metrics)]
        )
    ] == [
        (Level.PROBLEM, "m1: ca.pem expired 1 days ago"),
        (Level.WARNING, "m1: a client's certificate expires in 9 days"),
        (Level.WARNING, "m1: peer.pem expires in 3 days"),
    ]
