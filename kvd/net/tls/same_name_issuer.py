"""
Accepts certificates that have the same name as the authority that signed them.

The same answers to openssl's questions for both make such certificates. Without identifiers of
keys in them OpenSSL, which goes by names, takes them for signed by themselves. Go, and so
etcd, looks at the signature.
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
# Extensions that an authority's certificate may have; any other may limit what it vouches for.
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
    True if one of these authorities has signed it, and may.

    It checks the authority as OpenSSL would, or more strictly; OpenSSL itself checks
    the rest of the certificate.
    """
    digest = certificate.signature_hash_algorithm
    if digest is not None and digest.digest_size < _DIGEST_BYTES_MIN:
        return False
    return any(
        _may_sign(authority, now=now) and _has_signed(authority, certificate)
        for authority in authorities
    )


def _has_signed(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (InvalidSignature, *PARSE_ERRORS):
        return False
    return True


def _may_sign(authority: x509.Certificate, *, now: datetime) -> bool:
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
