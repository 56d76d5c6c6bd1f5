"""Builds kvctl's TLS context from the certificate files named by the flags."""

import os
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Lock
from typing import NamedTuple

from kvd.base.process.key_files import FILE_BYTES_MAX, read_key_file
from kvd.cli.kvctl.errors import CommandError, RetryNotices
from kvd.net.pem import Block, PemError, certificate_blocks, private_key_block
lazy from kvd.net.tls.trust import fetch_trusted_leaf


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
            self._load_key_pair(context)
        if self.ca:
            _load_certificates(self.ca, context)
        else:
            context.load_default_certs()
        return context

    def _load_key_pair(self, context: ssl.SSLContext) -> None:
        # OpenSSL would not say which certificate of a chain is malformed.
        scratch = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        chain = _load_certificates(self.certificate, scratch)
        with _reading(self.key) as data:
            key = private_key_block(data)
            with (
                _canonical_file(self.certificate, chain) as chain_path,
                _canonical_file(self.key, [key]) as key_path,
            ):
                try:
                    context.load_cert_chain(chain_path, key_path)
                except ssl.SSLError as error:
                    if error.reason is None:
                        raise key.error() from None
                    why = error.reason.replace("_", " ").lower()
                    raise CommandError(
                        f"cannot use {self.certificate} with {self.key}: {why}"
                    ) from None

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


@contextmanager
def _reading(path: str) -> Iterator[bytes]:
    """Provide a file's contents, and name the file in any error about them."""
    try:
        data = read_key_file(path)
        if len(data) > FILE_BYTES_MAX:
            raise CommandError(f"{path} is larger than {FILE_BYTES_MAX} bytes")
        yield data
    except OSError as error:
        why = os.strerror(error.errno or 0).lower()
        raise CommandError(f"cannot read {path}: {why}") from None
    except PemError as error:
        raise CommandError(f"{path} {error}") from None


def _load_certificates(path: str, context: ssl.SSLContext) -> list[Block]:
    """Make a context trust the certificates in a file, and return them."""
    with _reading(path) as data:
        blocks = certificate_blocks(data)
        for block in blocks:
            der = block.der()
            try:
                context.load_verify_locations(cadata=der)
            except ssl.SSLError, ValueError:
                raise block.error() from None
    return blocks


@contextmanager
def _canonical_file(path: str, blocks: list[Block]) -> Iterator[str]:
    """
    Provide the path of a file that has exactly these blocks, in the strict form.

    The standard library loads a key pair only from files. Unless the original is such a
    file, a pipe stands in for it, so that no copy of a key reaches the disk.
    """
    data = b"".join(block.canonical() for block in blocks)
    if data == read_key_file(path):
        yield path
        return
    reader, writer = os.pipe()
    try:
        os.set_blocking(writer, False)
        with open(writer, "wb", buffering=0) as pipe:
            if pipe.write(data) != len(data):
                raise CommandError(f"{path} is too large for a TLS handshake")
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)
