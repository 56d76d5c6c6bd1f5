"""Checks certificates: the client's own files, and those that members present."""

from __future__ import annotations

import datetime as dt
import socket
import ssl
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Final

import attrs
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization

from kvd.cli.kvctl.endpoint import endpoint_of
from kvd.cli.kvctl.tls import Files
from kvd.cli.kvctl.wire import error_text
from kvd.frontend.checks.expiry import check_days_left
from kvd.frontend.checks.findings import Finding, findings_about
from kvd.net.certificate_names import UNREADABLE, hosts_of, read_name

_, warning, problem = findings_about("certificates")
_DAY_SECONDS: Final = 86_400
HANDSHAKE_SECONDS: Final = 5.0


@attrs.frozen
class HandshakeResult:
    """
    The outcome of a TLS handshake with an endpoint.

    :ivar certificate: certificate that the member showed, in DER; empty if it showed none.
    :ivar trouble: reason why it was not trusted, or why there was no handshake; else empty.
    """

    certificate: bytes = b""
    trouble: str = ""


def check_files(files: Files, *, now: dt.datetime) -> Iterator[Finding]:
    """
    Check this client's certificate and its trusted authorities. A file that cannot be read is
    left out: the first request tells of it.
    """
    found: dict[str, list[x509.Certificate]] = {}
    for option, path in (("--cert-file", files.certificate), ("--ca-file", files.ca)):
        data = _content(path)
        if data is None:
            continue
        found[option] = _read(data)
        if not found[option]:
            yield problem(
                f"{option} contains no readable certificate",
                "use a file of PEM-encoded certificates",
            )
        for each in found[option]:
            yield _dated(f"{option}: {read_name(each)}", each, now)
    chain, authorities = found.get("--cert-file"), found.get("--ca-file")
    if chain:
        yield from _key(chain[0], files.key)
    if chain and authorities and not _is_issued(chain, authorities):
        yield warning(
            f"--cert-file: {read_name(chain[0])} was not issued by a CA in --ca-file",
            "members that trust only these CAs will reject it; ignore this if "
            "clients have a separate CA",
        )


def _content(path: str) -> bytes | None:
    """Read a file; None: it is not given, or cannot be read."""
    try:
        return Path(path).read_bytes() if path else None
    except OSError:
        return None


def check_presented(
    shown: Mapping[str, HandshakeResult], *, now: dt.datetime
) -> Iterator[Finding]:
    """Check the certificates that members present on their client ports, by URL."""
    for url, each in shown.items():
        certificate = _read_der(each.certificate) if each.certificate else None
        if each.trouble:
            hosts = ", ".join(hosts_of(certificate)) or "no host" if certificate else ""
            names = f"; the certificate is for {hosts}" if hosts else ""
            yield problem(
                f"{url}: {each.trouble}{names}",
                "use a certificate that is valid for this host name and issued by a "
                "CA in --ca-file",
            )
        if certificate is not None:
            yield _dated(f"{url}: {read_name(certificate)}", certificate, now)


def _dated(what: str, certificate: x509.Certificate, now: dt.datetime) -> Finding:
    if certificate.not_valid_before_utc > now:
        begins = certificate.not_valid_before_utc.isoformat(" ", "seconds")
        return problem(
            f"{what} is not valid until {begins}",
            "check the system clocks, or wait until then",
        )
    left = certificate.not_valid_after_utc - now
    return check_days_left(what, left.total_seconds() / _DAY_SECONDS)


def _key(certificate: x509.Certificate, path: str) -> Iterator[Finding]:
    data = _content(path)
    if data is None:
        return
    try:
        key = serialization.load_pem_private_key(data, None)
        fits = key.public_key() == certificate.public_key()
    except UNREADABLE:
        yield problem(
            "--key-file contains no readable private key",
            "use the unencrypted PEM key that belongs to --cert-file",
        )
        return
    if not fits:
        yield problem(
            "--key-file does not match --cert-file",
            "use a certificate and key that were generated together",
        )
    mode = Path(path).stat().st_mode
    if mode & 0o077:
        yield warning(
            f"--key-file is accessible to other users (mode {mode & 0o777:o})",
            "chmod 600",
        )


def _is_issued(
    chain: Sequence[x509.Certificate], authorities: Sequence[x509.Certificate]
) -> bool:
    """True if an authority has issued a certificate of the chain."""
    for certificate, authority in product(chain, authorities):
        with suppress(InvalidSignature, *UNREADABLE):
            certificate.verify_directly_issued_by(authority)
            return True
    return False


def _read(data: bytes) -> list[x509.Certificate]:
    """Parse certificates; empty if they are none."""
    try:
        found = x509.load_pem_x509_certificates(data)
        for each in found:
            _ = each.not_valid_after_utc, each.public_key(), each.subject
    except UNREADABLE:
        return []
    return found


def _read_der(data: bytes) -> x509.Certificate | None:
    try:
        return x509.load_der_x509_certificate(data)
    except UNREADABLE:
        return None


def secure_urls(urls: Iterable[str]) -> list[str]:
    """The https URLs, each once; without those that are no URLs."""
    found: dict[str, None] = {}
    for url in urls:
        try:
            endpoint = endpoint_of(url)
        except ValueError:
            continue
        if endpoint.scheme == "https" and endpoint.host:
            found[endpoint.url] = None
    return list(found)


class _Unreachable(Exception):
    """The connection failed, so nothing can be said of certificates."""


def handshake(url: str, files: Files) -> HandshakeResult:
    """
    Connect with the trust of the flags; once more without, to see the certificate
    anyway.

    Of a member that cannot be reached nothing is shown, and that is no trouble with
    certificates: who looks at the members tells of it.
    """
    try:
        return HandshakeResult(_shown(url, files, files.context()))
    except _Unreachable:
        return HandshakeResult()
    except ssl.SSLCertVerificationError as error:
        trouble = error_text(error)
    except (OSError, ValueError) as error:
        return HandshakeResult(trouble=error_text(error))
    anyone = files.context()
    anyone.check_hostname = False
    anyone.verify_mode = ssl.CERT_NONE
    try:
        return HandshakeResult(_shown(url, files, anyone), trouble)
    except (OSError, ValueError, _Unreachable):
        return HandshakeResult(trouble=trouble)


def _shown(url: str, files: Files, context: ssl.SSLContext) -> bytes:
    endpoint = endpoint_of(url)
    name = files.server_name or endpoint.host
    try:
        plain = socket.create_connection(
            (endpoint.host, endpoint.port), HANDSHAKE_SECONDS
        )
    except OSError as error:
        raise _Unreachable from error
    with plain, context.wrap_socket(plain, server_hostname=name) as secured:
        return secured.getpeercert(binary_form=True) or b""
