"""Tests with a certificate of thousands of names, which any client could present."""

from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from OpenSSL import crypto

from kvd.net.certificate_names import display_name, normalize_name
from kvd.net.tls.contexts import _make_verify_callback
from kvd.net.tls.rejections import SELF_SIGNED_ERROR
from tests.net.tls.test_same_name_issuer import NOW
from tests.reactor_timing import ITERATION_MAX_MS, iteration_ms

NAMES = 3000  # OpenSSL accepts up to 100 KiB of certificates before verifying them


@pytest.fixture(scope="module")
def certificate():
    name = x509.Name(
        [x509.NameAttribute(NameOID.COMMON_NAME, f"a{n}") for n in range(NAMES)]
    )
    key = ec.generate_private_key(ec.SECP256R1())
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(NOW)
        .not_valid_after(NOW)
        .sign(key, hashes.SHA256())
    )


@pytest.mark.parametrize(("error", "ok"), [(SELF_SIGNED_ERROR, False), (0, True)])
def test_verifying_a_huge_certificate_does_not_block_the_reactor(
    certificate, error, ok
):
    assert len(certificate.tbs_certificate_bytes) > 80_000
    known = SimpleNamespace(
        authorities=[certificate], revoked={(normalize_name(certificate.issuer), 2)}
    )
    verify = _make_verify_callback(known)
    shown = crypto.X509.from_cryptography(certificate)

    def handshake():
        assert verify(None, shown, error, 0, ok) == ok
        assert display_name(shown.to_cryptography())

    assert iteration_ms(handshake) < ITERATION_MAX_MS
