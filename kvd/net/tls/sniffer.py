"""
Accepts plaintext and TLS connections on one port, by inspecting their first byte.

::

    TCP --- AwaitingFirstByteProtocol                  until the first byte arrives
    TCP --- TLSMemoryBIOProtocol --- ...      if it is 22, a TLS handshake
    TCP --- the plaintext protocol            otherwise
"""

from typing import Any, Final, cast, override

from twisted.protocols.tls import TLSMemoryBIOFactory

from kvd.net.tls.handshake import (
    HandshakePolicy,
    InnerFactory,
    PendingConnection,
    PendingConnectionFactory,
)

_HANDSHAKE: Final = 22  # the record type of a TLS handshake (RFC 8446 5.1)


class AwaitingFirstByteProtocol(PendingConnection):
    """
    A connection that has sent no data yet, so it is not known whether it uses TLS.
    """

    _factory: SnifferFactory

    def dataReceived(self, data: bytes) -> None:
        self._remove_from_pending()
        # typed as Any, because no Twisted interface declares transport.protocol
        transport: Any = self.transport
        protocol = self._factory.factory_for(data).buildProtocol(self._address)
        if protocol is None:  # the factory is not accepting connections
            transport.loseConnection()
            return
        transport.protocol = protocol
        protocol.makeConnection(transport)
        protocol.dataReceived(data)

    @override
    def abort_handshake(self, why: str) -> None:
        self._remove_from_pending()
        transport: Any = self.transport
        transport.abortConnection()


class SnifferFactory(PendingConnectionFactory):
    """
    Routes each connection to the plaintext factory or the TLS factory.

    :param plain: builds the application protocol.
    :param secure: the same factory, wrapped in TLS.
    :param rules: the timeout and limit for connections that have not sent any data.
    """

    connection = AwaitingFirstByteProtocol

    def __init__(
        self, plain: InnerFactory, secure: TLSMemoryBIOFactory, rules: HandshakePolicy
    ) -> None:
        super().__init__(cast(InnerFactory, secure), rules)
        self._plain = plain

    def factory_for(self, data: bytes) -> Any:  # noqa: ANN401 -- no common factory type
        """
        Choose the TLS or the plaintext factory, by the first byte that the client sent.
        """
        return self.inner if data[0] == _HANDSHAKE else self._plain

    def logPrefix(self) -> str:
        return self._plain.logPrefix()
