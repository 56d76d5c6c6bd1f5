"""Tests for ``kvctl certificates``, which generates a CA and certificates."""

from __future__ import annotations

import os

from tests.cli.kvctl.fake_transport import run


def test_certificates_are_generated_renewed_and_revoked(tmp_path):
    ended = run(f"certificates {tmp_path}/pki --client anna --host kvd1 --host kvd2")
    assert (ended.status, ended.asked) == (0, [])
    assert {"ca.pem", "server.pem", "peer.key", "client-anna.pem", "crl.pem"} <= set(
        os.listdir(tmp_path / "pki")
    )
    assert ended.out.startswith(
        "wrote ca.pem, server.pem, peer.pem, client-anna.pem, crl.pem"
    )
    before = (tmp_path / "pki" / "server.pem").read_bytes()
    ended = run(f"certificates {tmp_path}/pki --renew --revoke anna")
    assert (ended.status, ended.out.count("\n")) == (0, 1)
    assert ended.out.startswith(
        f"wrote server.pem, peer.pem, crl.pem to {tmp_path}/pki;"
    )
    assert (tmp_path / "pki" / "server.pem").read_bytes() != before


def test_certificate_generation_errors_print_one_line(tmp_path):
    (tmp_path / "file").write_bytes(b"")
    for words in (f"{tmp_path}/file", f"{tmp_path}/new --revoke nobody", "one two"):
        ended = run(f"certificates {words}")
        assert ended.status == 1
        assert ended.err.startswith("certificates: ")
        assert ended.err.count("\n") == 1
