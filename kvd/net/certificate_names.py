"""Reads the names in certificates, of members, of clients and in files."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.x509.oid import NameOID

# The errors of cryptography for data that is no certificate or list, or a damaged one.
# OpenSSL reads some that are not well-formed, and parts are looked at when asked for.
PARSE_ERRORS: Final = (
    TypeError,
    ValueError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
NameKey: TypeAlias = tuple[frozenset[tuple[str, str]], ...]
_NAME_MAX: Final = 200
_NO_NAME: Final = "(no name)"


def read_common_name(certificate: x509.Certificate) -> str:
    """
    Read the subject's common name; the last of several, as Go.

    Empty when it has none, or none that can be read.
    """
    try:
        found = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    except PARSE_ERRORS:
        return ""
    return str(found[-1].value) if found else ""


def display_name(certificate: x509.Certificate | None) -> str:
    """
    Read the owner's name for the log: its common name, or its whole subject.

    :param certificate: None: one that cannot be read.
    """
    if certificate is None:
        return _NO_NAME
    try:
        name = read_common_name(certificate) or certificate.subject.rfc4514_string()
    except PARSE_ERRORS:
        return _NO_NAME
    shown = "".join(char if char.isprintable() else "?" for char in name)
    return shown[:_NAME_MAX] or _NO_NAME


def name_key(name: x509.Name) -> NameKey:
    """
    Normalise a name: equal for names that OpenSSL takes for the same, whatever their
    encoding, case and number of spaces.
    """
    return tuple(
        frozenset(
            (
                attribute.oid.dotted_string,
                " ".join(str(attribute.value).lower().split()),
            )
            for attribute in part
        )
        for part in name.rdns
    )


def dns_names(certificate: x509.Certificate) -> list[str]:
    """The host names of a certificate."""
    names = _alternative_names(certificate)
    return names.get_values_for_type(x509.DNSName) if names is not None else []


def is_valid_for_host(certificate: x509.Certificate, host: str) -> bool:
    """
    True if a certificate is for a host, by its name or its address (RFC 9525).

    As in Go, names in it that no host can have make the others worth no less: many a
    certificate has ``*.local``, or an address among the names.
    """
    names = _alternative_names(certificate)
    if names is None:
        return False
    with suppress(ValueError):
        return ip_address(host) in names.get_values_for_type(x509.IPAddress)
    with suppress(ValueError):
        name = host.encode("idna").decode("ascii").lower().removesuffix(".")
        wanted = {name, f"*.{name.partition('.')[2]}"}
        return not wanted.isdisjoint(
            dns_name.lower() for dns_name in dns_names(certificate)
        )
    return False


def certificate_hosts(certificate: x509.Certificate) -> list[str]:
    """The host names and IP addresses of a certificate, in their order."""
    return [
        str(name.value)
        for name in _alternative_names(certificate) or ()
        if isinstance(name, x509.DNSName | x509.IPAddress)
    ]


def _alternative_names(
    certificate: x509.Certificate,
) -> x509.SubjectAlternativeName | None:
    try:
        return certificate.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        ).value
    except (x509.ExtensionNotFound, *PARSE_ERRORS):
        return None
