"""Builds kvctl's TLS context from the certificate files named by the flags."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Callable
from threading import Lock
from typing import NamedTuple

from kvd.cli.kvctl.errors import CommandError, RetryNotices


class TlsFiles(NamedTuple):
    """
    The paths of a client's TLS files.

    :ivar ca: the trusted CA certificates. If empty, the system's CAs are used.
    :ivar certificate: the client certificate, or empty.
    :ivar key: the client certificate's private key.
    :ivar server_name: the name that server certificates must have. It defaults to the
        endpoint's host.
    """

    ca: str = ""
    certificate: str = ""
    key: str = ""
    server_name: str = ""

    def check(self) -> None:
        """
        Check that the files are usable, before any request is sent.

        :raises CommandError: if a file is missing, unreadable or invalid.
        """
        if bool(self.certificate) != bool(self.key):
            raise CommandError("a client certificate needs both --cert and --key")
        if self.certificate or self.ca:
            self.context()

    def context(self) -> ssl.SSLContext:
        """
        Create the TLS context.

        :raises CommandError: if a file is unreadable or invalid.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.hostname_checks_common_name = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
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

    def unverified_context(self) -> ssl.SSLContext:
        """Like :meth:`context`, but accept any server certificate."""
        context = self.context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context

    def connect(
        self, dial: Callable[[], socket.socket], context: ssl.SSLContext, host: str
    ) -> ssl.SSLSocket:
        """
        Open a TLS connection to a server whose certificate members would trust.

        The standard library imports quickly, but its verification cannot be corrected.
        If it rejects a certificate, the members' own rules have the last word.

        :param dial: opens a new connection to the server.
        :param context: the result of :meth:`context`.
        :raises OSError: the connection or the handshake has failed.
        """
        try:
            return context.wrap_socket(dial(), server_hostname=host)
        except ssl.SSLCertVerificationError:
            from kvd.net.tls.trust import fetch_trusted_leaf  # noqa: PLC0415 -- slow

            with dial() as plain, open(self.ca or os.devnull, "rb") as file:
                leaf = fetch_trusted_leaf(plain, host, file.read() if self.ca else None)
            if leaf is None:
                raise
            pinned = self.unverified_context().wrap_socket(dial(), server_hostname=host)
            if pinned.getpeercert(binary_form=True) != leaf:
                pinned.close()
                raise
            return pinned


class ReloadingContext:
    """
    Provides the TLS context for new connections, and follows renewals of its files.

    :param warn: prints why renewed files cannot be used.
    """

    def __init__(self, files: TlsFiles, warn: Callable[[str], object]) -> None:
        self._files = files
        self._context: ssl.SSLContext | None = None
        self._versions: list[tuple[int, ...]] = []
        self._notices = RetryNotices(warn, "still using the previous TLS files")
        self._lock = Lock()

    def current(self) -> ssl.SSLContext:
        """
        Return the context of the newest files that were valid.

        :raises CommandError: if the files have never been valid.
        """
        files = self._files
        with self._lock:
            versions = [*map(_file_version, (files.ca, files.certificate, files.key))]
            if self._context is None:
                self._context, self._versions = files.context(), versions
            elif versions != self._versions:
                try:
                    self._context, self._versions = files.context(), versions
                except CommandError as error:
                    self._notices.report(error)
                else:
                    self._notices.reset()
            return self._context


def _file_version(path: str) -> tuple[int, ...]:
    """Return a value that changes when a file is rewritten, replaced or removed."""
    try:
        status = os.stat(path)
    except OSError:
        return ()
    return status.st_ino, status.st_ctime_ns, status.st_size


def _reject_encrypted_key() -> str:
    raise ValueError("encrypted private keys are not supported")


def _check_readable(path: str) -> None:
    try:
        with open(path, "rb"):
            pass
    except OSError as error:
        why = os.strerror(error.errno or 0).lower()
        raise CommandError(f"cannot read {path}: {why}") from None


def _invalid_file_error(what: str, error: Exception) -> CommandError:
    why = getattr(error, "reason", "") or error
    return CommandError(f"{what}: {str(why).replace('_', ' ').lower()}")
