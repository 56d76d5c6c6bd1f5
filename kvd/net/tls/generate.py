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

from kvd.net.certificate_names import hosts_of
from kvd.net.tls.certificates import (
    BOTH,
    CLIENT,
    SERVER,
    Issued,
    issue,
    make_authority,
    revoke,
    write_private,
)

_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_AUTHORITY_DAYS: Final = 3650.0
_REVOKED: Final = "crl.pem"


def generate(
    folder: str,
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
    os.makedirs(folder, mode=0o700, exist_ok=True)
    made = _Folder(folder)
    made.write(".gitignore", b"*\n")
    authority = made.keep(
        "ca",
        partial(make_authority, "kvd example CA", now=now, days=_AUTHORITY_DAYS),
    )
    certificate = partial(issue, authority, now=now, days=days)
    for name, usage in (("server", SERVER), ("peer", BOTH)):
        before = hosts_of(made.certificate(name)) if made.has(name) else []
        wanted = [*dict.fromkeys((*_HOSTS, *before, *hosts))]
        make = partial(certificate, f"kvd {name}", hosts=wanted, usage=usage)
        made.keep(name, make, anew=renew or len(wanted) > len(before))
    gone = made.revocations()
    serials = {each.serial_number for each in gone}
    for client in revoked:
        found = made.certificate(f"client-{client}")
        if found.serial_number not in serials:
            gone.append(found)
            serials.add(found.serial_number)
    # Before another certificate takes the place of one that is revoked.
    made.write(_REVOKED, revoke(authority, gone, now=now, days=days))
    for client in clients:
        name = f"client-{client}"
        anew = made.has(name) and (
            renew or made.certificate(name).serial_number in serials
        )
        made.keep(name, partial(certificate, client, usage=CLIENT), anew=anew)
    return sorted(made.written, key=_REVOKED.__eq__)


class _Folder:
    """
    The folder of generated files; each is written beside its place and then put there.

    :ivar written: the names of certificates and lists that were written.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self.written: list[str] = []

    def keep(
        self, name: str, make: Callable[[], Issued], *, anew: bool = False
    ) -> Issued:
        """Read an existing certificate, or make it now."""
        is_there = self.has(name)
        if is_there and not anew:
            return self._read(name)
        made = make()
        if is_there:  # it does not fit the new key
            os.remove(self._path(f"{name}.pem"))
        self.write(f"{name}.key", made.key_pem)
        self.write(f"{name}.pem", made.certificate_pem)
        return made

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

    def _read(self, name: str) -> Issued:
        with open(self._path(f"{name}.key"), "rb") as file:
            key = serialization.load_pem_private_key(file.read(), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError(  # noqa: TRY004 -- the file's mistake
                f"{name}.key was not generated by this command; move it away or use "
                "another directory"
            )
        return Issued(self.certificate(name), key)

    def _path(self, name: str) -> str:
        return os.path.join(self._folder, name)
