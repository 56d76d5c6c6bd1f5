"""
Accepts plain and TLS connections on one port, told apart by their first byte.

::

    TCP --- SilentConnection                              until there is a byte
    TCP --- TLSMemoryBIOProtocol --- ...                  22: a TLS handshake
    TCP --- the plain factory's protocol                  any other
"""

from __future__ import annotations

from typing import Any, Final, cast

from twisted.protocols.tls import TLSMemoryBIOFactory

from kvd.net.tls.handshake import (
    HandshakePolicy,
    InnerFactory,
    PendingConnection,
    PendingFactory,
)

_HANDSHAKE: Final = 22  # RFC 8446, 5.1: the type of the first record


class SilentConnection(PendingConnection):
    """A connection that has sent no byte yet."""

    _factory: SnifferFactory

    def dataReceived(self, data: bytes) -> None:
        self._remove_from_pending()
        transport: Any = self.transport  # no interface has the protocol of a transport
        protocol = self._factory.factory_for(data).buildProtocol(self._address)
        if protocol is None:  # the factory takes no connection now
            transport.loseConnection()
            return
        transport.protocol = protocol
        protocol.makeConnection(transport)
        protocol.dataReceived(data)

    def abort_handshake(self, why: str) -> None:  # noqa: ARG002 -- nobody waits for a reason
        self._remove_from_pending()
        transport: Any = self.transport
        transport.abortConnection()


class SnifferFactory(PendingFactory):
    """
    Chooses plain or TLS for each connection.

    :param plain: makes the protocol of a plain connection.
    :param secure: makes that of a connection with TLS, which stands before the plain one.
    :param rules: rules of handshakes.
    """

    connection = SilentConnection

    def __init__(
        self, plain: InnerFactory, secure: TLSMemoryBIOFactory, rules: HandshakePolicy
    ) -> None:
        super().__init__(cast(InnerFactory, secure), rules)
        self._plain = plain

    def factory_for(self, data: bytes) -> Any:  # noqa: ANN401 -- Twisted's two kinds have nothing in common
        """Choose the factory for a connection that begins with these bytes."""
        return self.inner if data[0] == _HANDSHAKE else self._plain

    def logPrefix(self) -> str:
        return self._plain.logPrefix()
