"""
Makes an authority and the certificates of a cluster: ``kvctl certificates``. ::

    FOLDER/ca.pem  ca.key                    the authority; keep its key off the members
    FOLDER/server.pem  server.key            for client ports
    FOLDER/peer.pem  peer.key                for peer ports, which dial each other
    FOLDER/client-NAME.pem  client-NAME.key  for each client
    FOLDER/crl.pem                           all clients that were ever revoked
    FOLDER/.gitignore                        keeps keys out of a repository
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kvd.net.certificate_names import certificate_hosts
from kvd.net.tls.certificates import (
    BOTH,
    CLIENT,
    SERVER,
    CertificateWithKey,
    issue,
    make_ca,
    revoke,
    write_private,
)

_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_AUTHORITY_DAYS: Final = 3650.0
_REVOKED: Final = "crl.pem"


def generate(
    directory: str,
    *,
    hosts: Sequence[str] = (),
    clients: Sequence[str] = (),
    revoked: Sequence[str] = (),
    days: float = 365,
    renew: bool = False,
    now: datetime,
) -> list[str]:
    """
    Make the missing certificates in the folder, and the revocation list anew.

    Revocations last: a client that was revoked and is named again gets another
    certificate, and the old one stays on the list. The members' certificates keep their
    hosts; a host that they lack makes them anew.

    :returns: the names of the files that were written, without those of keys.
    :raises OSError: a file cannot be written or read.
    :raises ValueError: what lies there is not what this wrote.
    """
    os.makedirs(directory, mode=0o700, exist_ok=True)
    files = _CertificateDirectory(directory)
    files.write(".gitignore", b"*\n")
    authority = files.load_or_create(
        "ca",
        partial(make_ca, "kvd example CA", now=now, days=_AUTHORITY_DAYS),
    )
    certificate = partial(issue, authority, now=now, days=days)
    for name, usage in (("server", SERVER), ("peer", BOTH)):
        before = certificate_hosts(files.certificate(name)) if files.has(name) else []
        wanted = [*dict.fromkeys((*_HOSTS, *before, *hosts))]
        make = partial(certificate, f"kvd {name}", hosts=wanted, usage=usage)
        files.load_or_create(name, make, replace=renew or len(wanted) > len(before))
    revocations = files.revocations()
    serials = {entry.serial_number for entry in revocations}
    for client in revoked:
        found = files.certificate(f"client-{client}")
        if found.serial_number not in serials:
            revocations.append(found)
            serials.add(found.serial_number)
    # Before another certificate takes the place of one that is revoked.
    files.write(_REVOKED, revoke(authority, revocations, now=now, days=days))
    for client in clients:
        name = f"client-{client}"
        replace = files.has(name) and (
            renew or files.certificate(name).serial_number in serials
        )
        files.load_or_create(
            name, partial(certificate, client, usage=CLIENT), replace=replace
        )
    return sorted(files.written, key=_REVOKED.__eq__)


class _CertificateDirectory:
    """
    The folder of generated files; each is written beside its place and then put there.

    :ivar written: the names of certificates and lists that were written.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self.written: list[str] = []

    def load_or_create(
        self,
        name: str,
        make: Callable[[], CertificateWithKey],
        *,
        replace: bool = False,
    ) -> CertificateWithKey:
        """Read an existing certificate, or make it now."""
        is_there = self.has(name)
        if is_there and not replace:
            return self._read(name)
        created = make()
        if is_there:  # it does not fit the new key
            os.remove(self._path(f"{name}.pem"))
        self.write(f"{name}.key", created.key_pem)
        self.write(f"{name}.pem", created.certificate_pem)
        return created

    def has(self, name: str) -> bool:
        return os.path.exists(self._path(f"{name}.pem"))

    def revocations(self) -> list[x509.Certificate | x509.RevokedCertificate]:
        """The revocations of the present list; none before the first run."""
        if not os.path.exists(self._path(_REVOKED)):
            return []
        with open(self._path(_REVOKED), "rb") as file:
            return list(x509.load_pem_x509_crl(file.read()))

    def certificate(self, name: str) -> x509.Certificate:
        with open(self._path(f"{name}.pem"), "rb") as file:
            return x509.load_pem_x509_certificate(file.read())

    def write(self, name: str, data: bytes) -> None:
        write_private(self._path(name), data)
        if name.endswith(".pem"):
            self.written.append(name)

    def _read(self, name: str) -> CertificateWithKey:
        with open(self._path(f"{name}.key"), "rb") as file:
            key = serialization.load_pem_private_key(file.read(), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError(  # noqa: TRY004 -- the file's mistake
                f"{name}.key was not generated by this command; move it away or use "
                "another directory"
            )
        return CertificateWithKey(self.certificate(name), key)

    def _path(self, name: str) -> str:
        return os.path.join(self._directory, name)
