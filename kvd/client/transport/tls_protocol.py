"""
TLS for the client's connections, which may be lost while they deliver a response.

A response can complete the last Deferred that a stopping reactor waits for, as when a
service releases a lock in ``stopService``. The reactor then closes all connections at
once, from inside that connection's ``dataReceived``. Twisted's TLS protocol frees its
OpenSSL state when that happens, and fails with ``AttributeError`` as it continues.
"""

from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOFactory
from twisted.python.failure import Failure


class _TlsProtocol(BufferingTLSTransport):
    """Postpones the loss of its connection until it has processed the current data."""

    _is_receiving = False
    _postponed_loss: Failure | None = None

    def dataReceived(self, data: bytes) -> None:
        self._is_receiving = True
        try:
            super().dataReceived(data)  # type: ignore[no-untyped-call]
        finally:
            self._is_receiving = False
            reason, self._postponed_loss = self._postponed_loss, None
            if reason is not None:
                self.connectionLost(reason)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._is_receiving:
            self._postponed_loss = reason
        else:
            super().connectionLost(reason)


class _TlsFactory(TLSMemoryBIOFactory):
    protocol = _TlsProtocol


def connect_with_tls(
    endpoint: IStreamClientEndpoint,
    creator: IOpenSSLClientConnectionCreator,
    factory: IProtocolFactory,
    clock: IReactorTime,
) -> Deferred[IProtocol]:
    """Connect as ``wrapClientTLS`` does, and fire with the factory's protocol."""
    connecting = endpoint.connect(_TlsFactory(creator, True, factory, clock=clock))
    return connecting.addCallback(lambda tls: cast(Any, tls).wrappedProtocol)
