"""Checks the names in peer certificates, and describes why one was rejected."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
from cryptography import x509
from OpenSSL import SSL, crypto

from kvd.net.certificate_names import (
    display_name,
    dns_names,
    is_valid_for_host,
    read_common_name,
)

SELF_SIGNED_ERROR: Final = 18
"""OpenSSL's verification error code for a self-signed certificate."""

# Descriptions of OpenSSL's X509_V_ERR_* codes, for which Python has no public table.
_REASONS: Final = {
    2: "its issuer's certificate is missing",
    7: "its signature is invalid",
    9: "it is not yet valid",
    10: "it has expired",
    SELF_SIGNED_ERROR: "it is self-signed",
    19: "it is signed by an untrusted CA",
    20: "it is signed by an untrusted CA",
    21: "it is signed by an untrusted CA",
    22: "its chain is too long",
    24: "it is signed by a certificate that is not a CA",
    25: "its chain exceeds the CA's path length constraint",
    26: "its key usage does not allow this purpose",
    66: "its key is too weak",
    67: "its CA's key is too weak",
    68: "its signature uses a weak hash algorithm",
    79: "it is signed by a certificate that is not a CA",
}
_TEXT_MAX: Final = 200


@attrs.define
class CertificateRejection:
    """
    Why the peer's certificate was rejected during a handshake.

    :ivar name: the subject name of the rejected certificate, or "" if none was
        rejected.
    """

    name: str = ""
    reason: str = ""

    def record(self, certificate: x509.Certificate | None, reason: str) -> None:
        """
        Record why a certificate was rejected, unless a reason is already recorded.

        :param certificate: None if the certificate could not be parsed.
        """
        if not self.reason:
            self.name = display_name(certificate)
            self.reason = reason


class VerifiedConnection(SSL.Connection):
    """
    An OpenSSL connection that records why the peer's certificate was rejected.

    :param speaks_http2: true to offer HTTP/2 through ALPN.
    """

    def __init__(self, context: SSL.Context, *, speaks_http2: bool = False) -> None:
        super().__init__(context, None)
        self.speaks_http2 = speaks_http2
        self.rejection = CertificateRejection()


class CertificateNotAllowed(Exception):
    """Raised if the peer's certificate is valid but does not have an allowed name."""


def describe_verify_error(error_number: int) -> str:
    """Describe an OpenSSL verification error code."""
    return _REASONS.get(error_number, f"verification error {error_number}")


def check_names(
    connection: SSL.Connection,
    *,
    allowed_cn: Sequence[str],
    allowed_hostname: Sequence[str],
) -> None:
    """
    Check a client certificate against the allowed common names and host names.

    :raises CertificateNotAllowed: the certificate is missing or has no allowed name.
    """
    if not allowed_cn and not allowed_hostname:
        return
    presented = connection.get_peer_certificate(as_cryptography=True)
    if presented is None:
        raise CertificateNotAllowed("no certificate was presented")
    name = read_common_name(presented)
    if allowed_cn and name not in allowed_cn:
        expected = " or ".join(map(repr, allowed_cn))
        raise CertificateNotAllowed(
            f"the certificate's common name is {name!r}, expected {expected}"
        )
    if allowed_hostname and not any(
        is_valid_for_host(presented, host) for host in allowed_hostname
    ):
        expected = " or ".join(map(repr, allowed_hostname))
        names = ", ".join(dns_names(presented)) or "none"
        raise CertificateNotAllowed(
            f"the certificate is not valid for {expected}; it is valid for: {names}"
        )


def check_host(connection: SSL.Connection, host: str) -> None:
    """
    Check that the server's certificate is valid for the requested host.

    :raises CertificateNotAllowed: the certificate is missing or is for another host.
    """
    presented = connection.get_peer_certificate(as_cryptography=True)
    if presented is None or not is_valid_for_host(presented, host):
        owner = display_name(presented) if presented else "an unknown server"
        raise CertificateNotAllowed(
            f"the certificate of {owner} is not valid for host {host}"
        )


def error_text(error: BaseException) -> str:
    """Return the last entry in OpenSSL's error stack, or any other error's message."""
    if isinstance(error, SSL.Error | crypto.Error) and error.args and error.args[0]:
        entry = error.args[0][-1]
        return str(entry[-1] or entry[0])[:_TEXT_MAX]
    return (str(error) or type(error).__name__)[:_TEXT_MAX]
