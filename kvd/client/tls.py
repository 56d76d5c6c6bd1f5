"""The client's TLS settings: trusted CAs and an optional client certificate."""

# Relax mypy, because Twisted has no type annotations for its certificates.
# mypy: allow-untyped-calls

from __future__ import annotations

from os import PathLike
from pathlib import Path
from typing import Any

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates
from OpenSSL.crypto import X509, Error
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    optionsForClientTLS,
    platformTrust,
    trustRootFromCertificates,
)
from twisted.logger import Logger
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from kvd.client.validation import checked
from kvd.net.http_client import HostnameVerifier


@checked
@attrs.frozen
class TLS:
    """
    PEM-encoded certificates and a private key for HTTPS endpoints.

    :ivar ca_certificates: the CAs to trust. If empty, the system's CAs are used.
    :ivar certificate: the client certificate, followed by any intermediate
        certificates.
    :ivar key: the private key for the client certificate.

    .. versionadded:: 1.0
    """

    ca_certificates: bytes = b""
    certificate: bytes = b""
    key: bytes = attrs.field(default=b"", repr=False)
    # The files that the three values were read from, if any.
    _paths: tuple[Path | None, ...] = attrs.field(
        default=(), init=False, eq=False, repr=False
    )

    @classmethod
    def from_files(
        cls,
        *,
        ca_file: str | PathLike[str] = "",
        cert_file: str | PathLike[str] = "",
        key_file: str | PathLike[str] = "",
    ) -> TLS:
        """
        Read the PEM data from files. Empty file names are skipped.

        A client reads the files again for each new connection, so certificates can be
        renewed while it runs.

        :raises OSError: a file cannot be read.
        :raises ValueError: a file is empty.
        """
        files = (ca_file, cert_file, key_file)
        paths = tuple(Path(file) if file else None for file in files)
        tls = cls(*map(_read_pem, paths))
        object.__setattr__(
            tls, "_paths", tuple(path and path.absolute() for path in paths)
        )
        return tls


def _read_pem(path: Path | None) -> bytes:
    data = b"" if path is None else path.read_bytes()
    # An empty CA file must not select the system's CAs.
    if path is not None and not data:
        raise ValueError(f"{path} is empty")
    return data


@implementer(IPolicyForHTTPS)
class ClientTlsPolicy:
    """
    Creates the TLS connection options for each host from the client's settings.

    :raises ValueError: the PEM data is invalid, or only one of the certificate and its
        key is given.
    """

    _log = Logger()

    def __init__(self, tls: TLS) -> None:
        self._paths = tls._paths  # noqa: SLF001
        self._logged_problem = ""
        self._load(tls)

    def _reload(self) -> None:
        """Load renewed files. While they are invalid, keep the previous settings."""
        try:
            if (tls := TLS(*map(_read_pem, self._paths))) != self._loaded:
                self._load(tls)
        except (OSError, ValueError) as problem:
            if str(problem) != self._logged_problem:
                self._log.warn(
                    "cannot reload the TLS files: {problem}", problem=problem
                )
            self._logged_problem = str(problem)
        else:
            self._logged_problem = ""

    def _load(self, tls: TLS) -> None:
        if bool(tls.certificate) != bool(tls.key):
            raise ValueError(
                "a client certificate and its private key must be given together"
            )
        try:
            trust = _trust_root(tls.ca_certificates)
            own = _client_certificate_options(tls) if tls.key else None
        except (ValueError, TypeError, UnsupportedAlgorithm, Error) as problem:
            raise ValueError(
                f"invalid PEM certificate or private key: {problem}"
            ) from None
        self._loaded: TLS = tls
        self._trust, self._own = trust, own

    def creatorForNetloc(
        self,
        hostname: bytes,
        port: int,  # noqa: ARG002 -- required by the interface
    ) -> IOpenSSLClientConnectionCreator:
        if self._paths:
            self._reload()
        host = hostname.decode("ascii")
        options = optionsForClientTLS(
            host, trustRoot=self._trust, extraCertificateOptions=self._own
        )
        return HostnameVerifier(options, host)


def _client_certificate_options(tls: TLS) -> dict[str, Any]:
    """
    Return the client certificate, key and chain as ``CertificateOptions`` arguments.
    """
    first, *others = load_pem_x509_certificates(tls.certificate)
    key = load_pem_private_key(tls.key, None)
    if key.public_key() != first.public_key():
        raise ValueError("the private key does not match the certificate")
    return {"certificate": first, "privateKey": key, "extraCertChain": others}


def _trust_root(ca_certificates: bytes) -> Any:  # noqa: ANN401 -- the type is private in Twisted
    if not ca_certificates:
        return platformTrust()
    found = load_pem_x509_certificates(ca_certificates)
    if len(found) < ca_certificates.count(b"-----BEGIN CERTIFICATE"):
        raise ValueError("one of the CA certificates is truncated")
    return trustRootFromCertificates(
        [Certificate(X509.from_cryptography(certificate)) for certificate in found]
    )
