"""Tests for ``kvctl certificates``, which generates a CA and certificates."""

from __future__ import annotations

import os

from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

from tests.cli.kvctl.fake_transport import run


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
