"""
Parses the certificates, keys and revocation lists in a file.

cryptography parses most fields lazily. These functions read each field that kvd uses,
so that a malformed one fails at once, and not during a handshake.
"""

from collections.abc import Callable

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_private_key

from kvd.net.pem import (
    Block,
    PemError,
    certificate_blocks,
    find_blocks,
    private_key_block,
)
from kvd.net.tls.certificate_names import PARSE_ERRORS, normalize_name


def parse_certificates(data: bytes) -> tuple[x509.Certificate, ...]:
    """:raises PemError: there is no certificate, or one is malformed."""
    return tuple(_parse(block, _load_certificate) for block in certificate_blocks(data))


def parse_private_key(data: bytes) -> PrivateKeyTypes:
    """:raises PemError: there is no key, or the first is encrypted or malformed."""
    return _parse(private_key_block(data), lambda der: load_der_private_key(der, None))


def parse_crls(data: bytes) -> list[x509.CertificateRevocationList]:
    """
    Parse one or more PEM revocation lists, or a single DER one, as etcd does.

    :raises PemError: there is no list, or one is malformed.
    """
    if blocks := [block for block in find_blocks(data) if block.label == b"X509 CRL"]:
        return [_parse(block, _load_crl) for block in blocks]
    try:
        return [_load_crl(data)]
    except PARSE_ERRORS:
        raise PemError("contains no valid certificate revocation list (CRL)") from None


def _parse[T](block: Block, load: Callable[[bytes], T]) -> T:
    der = block.der()
    try:
        return load(der)
    except PARSE_ERRORS:
        raise block.error() from None


def _load_certificate(der: bytes) -> x509.Certificate:
    certificate = x509.load_der_x509_certificate(der)
    normalize_name(certificate.subject)
    certificate.public_key()
    _ = certificate.not_valid_after_utc
    return certificate


def _load_crl(der: bytes) -> x509.CertificateRevocationList:
    revocations = x509.load_der_x509_crl(der)
    normalize_name(revocations.issuer)
    _ = revocations.next_update_utc
    for entry in revocations:
        _ = entry.serial_number
    return revocations
