"""Tests with a certificate of thousands of names, which any client could present."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from OpenSSL import SSL, crypto

from kvd.net.tls.certificate_names import display_name, normalize_name
from kvd.net.tls.rejections import VerifiedConnection
from kvd.net.tls.trust import Trust
from tests.support.reactor_timing import ITERATION_MAX_MS, iteration_ms
from tests.unit.net.tls.helpers import NOW

SELF_SIGNED_ERROR = SSL.X509VerificationCodes.ERR_DEPTH_ZERO_SELF_SIGNED_CERT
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
    revoked = {normalize_name(certificate.issuer): frozenset({2})}
    trust = Trust(ExtendedKeyUsageOID.CLIENT_AUTH, (certificate,), revoked)
    connection = VerifiedConnection(SSL.Context(SSL.TLS_METHOD))
    shown = crypto.X509.from_cryptography(certificate)

    def handshake():
        assert trust._verify(connection, shown, error, 0, ok) == ok
        assert display_name(shown.to_cryptography())

    # Only a certificate that the CA has signed is checked in full, which takes longer.
    limit = 2 * ITERATION_MAX_MS if ok else ITERATION_MAX_MS
    assert iteration_ms(handshake, limit=limit) < limit
