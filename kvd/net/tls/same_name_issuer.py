"""
Verifies certificates that have the same subject name as the CA that signed them.

Such certificates result from giving the same answers to ``openssl``'s prompts for both.
If they lack key identifiers, OpenSSL compares only the names and treats them as
self-signed. Go checks the signature instead, so etcd accepts them.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from kvd.net.certificate_names import PARSE_ERRORS

_DIGEST_BYTES_MIN: Final = 28
_RSA_BITS_MIN: Final = 2048
# The extensions that a CA certificate may have. Any other extension might restrict what
# the CA can sign.
_SUPPORTED_EXTENSIONS: Final = (
    x509.BasicConstraints,
    x509.KeyUsage,
    x509.SubjectKeyIdentifier,
    x509.AuthorityKeyIdentifier,
)


def is_signed_by_trusted_ca(
    certificate: x509.Certificate,
    authorities: Iterable[x509.Certificate],
    *,
    now: datetime,
) -> bool:
    """
    Return whether a certificate is signed by one of these CAs, and that CA is valid.

    The CA is checked at least as strictly as OpenSSL would. OpenSSL still checks the
    rest of the certificate.
    """
    digest = certificate.signature_hash_algorithm
    if digest is not None and digest.digest_size < _DIGEST_BYTES_MIN:
        return False
    return any(
        _is_valid_ca(authority, now=now) and _is_issuer_of(authority, certificate)
        for authority in authorities
    )


def _is_issuer_of(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (InvalidSignature, *PARSE_ERRORS):
        return False
    return True


def _is_valid_ca(authority: x509.Certificate, *, now: datetime) -> bool:
    if not authority.not_valid_before_utc <= now <= authority.not_valid_after_utc:
        return False
    key = authority.public_key()
    if isinstance(key, RSAPublicKey) and key.key_size < _RSA_BITS_MIN:
        return False
    is_authority = False
    for extension in authority.extensions:
        value = extension.value
        if not isinstance(value, _SUPPORTED_EXTENSIONS):
            return False
        if isinstance(value, x509.KeyUsage) and not value.key_cert_sign:
            return False
        is_authority = is_authority or (
            isinstance(value, x509.BasicConstraints) and value.ca
        )
    return is_authority
