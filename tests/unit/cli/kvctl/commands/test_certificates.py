"""Tests for ``kvctl certificates``, which generates a CA and certificates."""

import os

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

from tests.unit.cli.kvctl.fake_transport import run


def test_certificates_are_generated_renewed_and_revoked(tmp_path):
    result = run(f"certificates {tmp_path}/pki --client anna --host kvd1 --host kvd2")
    assert (result.status, result.sent) == (0, [])
    assert {"ca.pem", "server.pem", "peer.key", "client-anna.pem", "crl.pem"} <= set(
        os.listdir(tmp_path / "pki")
    )
    assert result.out.startswith(
        "wrote ca.pem, server.pem, peer.pem, client-anna.pem, crl.pem"
    )
    before = (tmp_path / "pki" / "server.pem").read_bytes()
    result = run(f"certificates {tmp_path}/pki --renew --revoke anna")
    assert (result.status, result.out.count("\n")) == (0, 1)
    assert result.out.startswith(
        f"wrote server.pem, peer.pem, crl.pem to {tmp_path}/pki;"
    )
    assert (tmp_path / "pki" / "server.pem").read_bytes() != before


def test_certificate_generation_errors_print_one_line(tmp_path):
    (tmp_path / "file").write_bytes(b"")
    for words in (f"{tmp_path}/file", f"{tmp_path}/new --revoke nobody"):
        result = run(f"certificates {words}")
        assert result.status == 1
        assert result.err.startswith("certificates: ")
        assert result.err.count("\n") == 1
    assert "extra argument" in run("certificates one two").err


def test_browser_flag_writes_a_private_pkcs12_file_with_the_printed_password(tmp_path):
    result = run(f"certificates {tmp_path} --client anna --browser anna")
    file = tmp_path / "client-anna.p12"
    password = result.out.split()[-1].encode()
    key, certificate, _ = pkcs12.load_key_and_certificates(file.read_bytes(), password)
    assert (
        certificate.public_bytes(Encoding.PEM) == file.with_suffix(".pem").read_bytes()
    )
    assert key.public_key() == certificate.public_key()
    assert file.stat().st_mode & 0o077 == 0


def certificates(directory, flags=""):
    result = run(f"certificates {directory} {flags}")
    assert result.status == 0, result.err


def read(directory, name):
    return x509.load_pem_x509_certificate((directory / f"{name}.pem").read_bytes())


def revoked_serials(directory):
    entries = x509.load_pem_x509_crl((directory / "crl.pem").read_bytes())
    return sorted(entry.serial_number for entry in entries)


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.mark.parametrize(
    ("deleted", "again"),
    [
        (None, "--renew --client anna"),
        (None, "--renew --browser anna"),
        ("client-anna.pem", "--client anna"),
        ("issued.crt", "--renew --client anna"),  # A directory of kvd 27.2.2.
    ],
)
def test_revocation_covers_all_certificates_of_only_that_client(
    tmp_path, deleted, again
):
    certificates(tmp_path, "--client anna --client anna-2")
    first = read(tmp_path, "client-anna").serial_number
    if deleted:
        (tmp_path / deleted).unlink(missing_ok=True)
    certificates(tmp_path, again)
    second = read(tmp_path, "client-anna").serial_number
    assert revoked_serials(tmp_path) == []

    certificates(tmp_path, "--revoke anna --client anna")
    certificates(tmp_path)

    assert revoked_serials(tmp_path) == sorted([first, second])
    assert read(tmp_path, "client-anna").serial_number not in {first, second}


def test_unrecorded_certificate_is_revoked_once_it_is_copied_back(tmp_path):
    certificates(tmp_path, "--client anna")
    (tmp_path / "issued.crt").unlink(missing_ok=True)
    (tmp_path / "client-anna.pem").rename(tmp_path / "client-old.pem")
    certificates(tmp_path, "--revoke anna")
    assert revoked_serials(tmp_path) == [read(tmp_path, "client-old").serial_number]


@pytest.mark.parametrize("lost", ["crl.pem", "revoked.crt"])
def test_revocation_survives_the_loss_of_one_file(tmp_path, lost):
    certificates(tmp_path, "--client anna")
    certificates(tmp_path, "--revoke anna")
    (tmp_path / lost).unlink(missing_ok=True)
    certificates(tmp_path)
    assert revoked_serials(tmp_path) == [read(tmp_path, "client-anna").serial_number]


def test_truncated_record_of_certificates_fails_a_revocation(tmp_path):
    certificates(tmp_path, "--client anna --client bert")
    record = tmp_path / "issued.crt"
    record.write_bytes(record.read_bytes()[:-50])
    result = run(f"certificates {tmp_path} --revoke bert")
    assert result.status == 1
    assert "issued.crt is truncated" in result.err


@pytest.mark.parametrize(
    ("deleted", "flags", "message"),
    [
        ("ca.pem ca.key", "", "no ca.pem"),
        ("ca.pem ca.key server.pem peer.pem", "", "no ca.pem"),
        ("ca.pem", "--renew", "no ca.pem"),
        ("", "--renew --revoke anna --revoke ann", "no certificate of ann,"),
        ("", "--client 'kvd peer'", "would pass for a member"),
        ("", "--browser 'kvd peer'", "would pass for a member"),
    ],
)
def test_rejected_command_changes_no_certificate_file(
    tmp_path, deleted, flags, message
):
    certificates(tmp_path, "--client anna")
    for name in deleted.split():
        (tmp_path / name).unlink()
    before = contents(tmp_path)
    result = run(f"certificates {tmp_path} {flags}")
    assert result.status == 1
    assert message in result.err
    assert contents(tmp_path) == before


@pytest.mark.parametrize("flag", ["--client", "--browser"])
def test_renewal_does_not_readmit_a_revoked_client(tmp_path, flag):
    certificates(tmp_path, "--client anna --client bert")
    certificates(tmp_path, "--revoke anna")
    before = contents(tmp_path)
    result = run(f"certificates {tmp_path} --renew --client bert {flag} anna")
    assert result.status == 1
    assert "anna is revoked" in result.err
    assert contents(tmp_path) == before

    certificates(tmp_path, "--client anna")
    certificates(tmp_path, f"--renew {flag} anna")
    certificates(tmp_path, f"--renew --revoke anna {flag} anna")
    assert read(tmp_path, "client-anna").serial_number not in revoked_serials(tmp_path)


def test_certificates_of_a_replaced_ca_are_reissued_when_requested(tmp_path):
    certificates(tmp_path, "--client anna")
    for name in ("ca.pem", "ca.key"):
        (tmp_path / name).unlink()
    certificates(tmp_path, "--renew")
    certificates(tmp_path, "--client anna")
    for name in ("server", "peer", "client-anna"):
        read(tmp_path, name).verify_directly_issued_by(read(tmp_path, "ca"))
