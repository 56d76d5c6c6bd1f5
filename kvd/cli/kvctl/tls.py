"""TLS settings of kvctl's connections, out of the files that the flags name."""

from __future__ import annotations

import os
import ssl
from typing import NamedTuple

from kvd.cli.kvctl.errors import CommandError


class TlsFiles(NamedTuple):
    """
    The certificate files of a client.

    :ivar ca: authorities to trust; empty: the system's.
    :ivar certificate: this client's, empty without.
    :ivar key: private key of that certificate.
    :ivar server_name: name that certificates of servers must carry; empty: their host's.
    """

    ca: str = ""
    certificate: str = ""
    key: str = ""
    server_name: str = ""

    def check(self) -> None:
        """
        Check that the files can be read, before any request is sent.

        :raises Failed: worded as etcdctl does.
        """
        if bool(self.certificate) != bool(self.key):
            raise CommandError(
                "KeyFile and CertFile must both be present"
                f"[key: {self.key}, cert: {self.certificate}]"
            )
        if self.certificate or self.ca:
            self.context()

    def context(self) -> ssl.SSLContext:
        """
        Make the TLS context.

        :raises Failed: a file cannot be read, or holds something else.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.hostname_checks_common_name = False
        if self.certificate:
            _check_readable(self.certificate)
            _check_readable(self.key)
            try:
                context.load_cert_chain(
                    self.certificate, self.key, _reject_encrypted_key
                )
            except (OSError, ValueError) as error:
                raise _invalid_file_error(
                    f"{self.certificate}, {self.key}", error
                ) from None
        if not self.ca:
            context.load_default_certs()
            return context
        _check_readable(self.ca)
        try:
            context.load_verify_locations(self.ca)
        except OSError as error:
            raise _invalid_file_error(self.ca, error) from None
        return context


def _reject_encrypted_key() -> str:
    raise ValueError("encrypted private keys are not supported")


def _check_readable(path: str) -> None:
    try:
        with open(path, "rb"):
            pass
    except OSError as error:
        why = os.strerror(error.errno or 0).lower()
        raise CommandError(f"open {path}: {why}") from None


def _invalid_file_error(what: str, error: Exception) -> CommandError:
    why = getattr(error, "reason", "") or error
    return CommandError(f"{what}: {str(why).replace('_', ' ').lower()}")
