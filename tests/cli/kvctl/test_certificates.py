"""Tests for ``kvctl certificates``, which generates a CA and certificates."""

from __future__ import annotations

import os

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
    for words in (f"{tmp_path}/file", f"{tmp_path}/new --revoke nobody", "one two"):
        result = run(f"certificates {words}")
        assert result.status == 1
        assert result.err.startswith("certificates: ")
        assert result.err.count("\n") == 1
