"""
Closes the open connections whose certificates a port no longer trusts.

A handshake verifies a certificate only once, but a watch or a peer connection can last
for months. So when the CAs or the revocation lists change, each connection is checked
again. Expiry is ignored, because a connection may outlive its certificate's renewal.

A resumed session has only its leaf certificate. The CAs of earlier handshakes are
therefore remembered, and the chains are rebuilt from those.
"""

# Relax mypy, because Twisted has no type annotations for its TLS transport.
# mypy: allow-untyped-calls

from collections.abc import Callable, Iterator
from functools import cache
from typing import Final, cast
from weakref import WeakSet

from cryptography import x509
from twisted.protocols.tls import TLSMemoryBIOProtocol

from kvd.net.tls.certificate_names import display_name
from kvd.net.tls.rejections import CertificateNotAllowed, VerifiedConnection
from kvd.net.tls.trust import Trust

ISSUERS_MAX: Final = 256
"""The number of CAs to remember. Clients of a forgotten one may have to reconnect."""


class OpenConnections:
    """The verified connections of a port in one direction, inbound or outbound."""

    def __init__(self) -> None:
        self._transports: WeakSet[TLSMemoryBIOProtocol] = WeakSet()
        self._issuers: dict[x509.Certificate, None] = {}  # The oldest comes first.

    def add(self, transport: TLSMemoryBIOProtocol) -> None:
        """Track a connection that has just completed its handshake."""
        self._transports.add(transport)
        verified = cast(VerifiedConnection, transport.getHandle()).authorities
        while verified:
            issuer = verified.pop()
            self._issuers.pop(issuer, None)
            self._issuers[issuer] = None
        while len(self._issuers) > ISSUERS_MAX:
            del self._issuers[next(iter(self._issuers))]

    def check(self, transport: TLSMemoryBIOProtocol, trust: Trust) -> None:
        """:raises CertificateNotAllowed: the connection is no longer trusted."""
        if rejection := _rejection(transport, trust.rechecker(self._issuers)):
            raise CertificateNotAllowed(rejection)

    def close_untrusted(self, trust: Trust) -> Iterator[str]:
        """Check one connection in each step. Yield why it was closed, or else ""."""
        recheck = cache(trust.rechecker(self._issuers))
        for transport in list(self._transports):
            if rejection := _rejection(transport, recheck):
                self._transports.discard(transport)
                transport.abortConnection()
            yield rejection


def _rejection(
    transport: TLSMemoryBIOProtocol, recheck: Callable[[x509.Certificate], str]
) -> str:
    """Return why to close a connection, or "" if it is trusted or already closed."""
    connection = cast(VerifiedConnection | None, transport.getHandle())
    if connection is None:
        return ""
    leaf = connection.get_peer_certificate(as_cryptography=True)
    if leaf is None or not (reason := recheck(leaf)):
        return ""
    return f"certificate of {display_name(leaf)}: {reason}"
