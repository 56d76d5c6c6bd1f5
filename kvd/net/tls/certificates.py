"""Creates CA certificates, leaf certificates and revocation lists."""

import ipaddress
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

SERVER: Final = (ExtendedKeyUsageOID.SERVER_AUTH,)
CLIENT: Final = (ExtendedKeyUsageOID.CLIENT_AUTH,)
BOTH: Final = (*SERVER, *CLIENT)
GENERATED_CA_NAME: Final = "kvd example CA"
"""The common name of the CA that ``kvctl certificates`` creates."""
# Certificates are backdated, so that a host with a slightly slow clock accepts them.
_BACKDATED: Final = timedelta(minutes=5)


@attrs.frozen
class CertificateWithKey:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey = attrs.field(repr=False)

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


def make_ca(
    name: str, *, now: datetime, days: float, issuer: CertificateWithKey | None = None
) -> CertificateWithKey:
    """
    Create a CA certificate.

    :param issuer: the CA that signs it, or None for a self-signed root.
    """
    return _build_certificate(
        name,
        issuer,
        now=now,
        days=days,
        extensions=(
            (x509.BasicConstraints(ca=True, path_length=None), True),
            (_key_usage(authority=True), True),
        ),
    )


def issue(
    authority: CertificateWithKey | None,
    name: str,
    *,
    hosts: Iterable[str] = (),
    usage: Sequence[x509.ObjectIdentifier] = BOTH,
    now: datetime,
    days: float,
    not_before: datetime | None = None,
    key: ec.EllipticCurvePrivateKey | None = None,
) -> CertificateWithKey:
    """
    Create a certificate for a server, a client or both.

    :param authority: the CA that signs it, or None to self-sign it.
    :param hosts: the DNS names and IP addresses for which it is valid.
    :param not_before: the start of its validity. The default is shortly before ``now``.
    :param key: its private key. By default, a new key is generated.
    """
    extensions: list[tuple[x509.ExtensionType, bool]] = [
        (x509.BasicConstraints(ca=False, path_length=None), True),
        (_key_usage(authority=False), True),
    ]
    if usage:
        extensions.append((x509.ExtendedKeyUsage(usage), False))
    names = [_general_name(host) for host in hosts]
    if names:
        extensions.append((x509.SubjectAlternativeName(names), False))
    return _build_certificate(
        name,
        authority,
        now=now,
        days=days,
        extensions=extensions,
        not_before=not_before,
        key=key,
    )


def revoke(
    authority: CertificateWithKey,
    certificates: Iterable[x509.Certificate | x509.RevokedCertificate],
    *,
    now: datetime,
    days: float = 30.0,
) -> bytes:
    """
    Return a PEM revocation list that is signed by a CA and valid for ``days``.

    :param certificates: the certificates to revoke, and entries to copy from an earlier
        list.
    """
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(authority.certificate.subject)
        .last_update(now - _BACKDATED)
        .next_update(now + timedelta(days=days))
    )
    for certificate in certificates:
        entry = certificate
        if not isinstance(entry, x509.RevokedCertificate):
            new = x509.RevokedCertificateBuilder().serial_number(entry.serial_number)
            entry = new.revocation_date(now - _BACKDATED).build()
        builder = builder.add_revoked_certificate(entry)
    signed = builder.sign(authority.key, hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


def _build_certificate(
    name: str,
    issuer: CertificateWithKey | None,
    *,
    now: datetime,
    days: float,
    extensions: Iterable[tuple[x509.ExtensionType, bool]],
    not_before: datetime | None = None,
    key: ec.EllipticCurvePrivateKey | None = None,
) -> CertificateWithKey:
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    signer = issuer.key if issuer is not None else key
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer is not None else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(
            not_before or now - max(_BACKDATED, timedelta(days=-2 * days))
        )
        .not_valid_after(now + timedelta(days=days))
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
            critical=False,
        )
    )
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical=critical)
    return CertificateWithKey(builder.sign(signer, hashes.SHA256()), key)


def _key_usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
