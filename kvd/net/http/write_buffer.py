"""Write buffer of a connection: joins answers into one write, and closes in halves."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any, Final, Protocol, cast

from twisted.internet.abstract import FileDescriptor
from twisted.internet.interfaces import (
    INegotiated,
    IProtocol,
    ISystemHandle,
    ITCPTransport,
    ITransport,
)
from twisted.protocols.policies import ProtocolWrapper
from twisted.protocols.tls import TLSMemoryBIOProtocol

_BUFFER_BYTES: Final = 16 << 10
_JOINED_MAX: Final = 64 << 10  # bytes of answers that are joined into one write
_UNSENT_BYTES: Final = 128 << 10
_UNSENT_OPTION: int | None = getattr(socket, "TCP_NOTSENT_LOWAT", None)


class Transport(Protocol):
    """A transport that can be written to, paused and aborted."""

    def write(self, data: bytes) -> None: ...
    def loseConnection(self) -> None: ...
    def abortConnection(self) -> None: ...
    def registerProducer(self, producer: object, streaming: bool) -> None: ...
    def unregisterProducer(self) -> None: ...
    def pauseProducing(self) -> None: ...
    def resumeProducing(self) -> None: ...


def limit_buffers(transport: object) -> None:
    """
    Make the transport's buffers smaller, so that a slow client is noticed earlier.

    Twisted's 64 KiB, each way, would be most of what an idle connection can cost.
    """
    while isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    if isinstance(transport, FileDescriptor):
        transport.bufferSize = _BUFFER_BYTES


def limit_unsent(transport: object) -> None:
    """
    Let the kernel take little more than the client does, where it can be told so.

    Linux would take megabytes of a long answer, and what is written later has to wait
    behind them.
    """
    while isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    handle = transport.getHandle() if ISystemHandle.providedBy(transport) else None
    if isinstance(handle, socket.socket) and _UNSENT_OPTION is not None:
        with suppress(OSError):  # not TCP
            handle.setsockopt(socket.IPPROTO_TCP, _UNSENT_OPTION, _UNSENT_BYTES)


def is_secure(transport: object) -> bool:
    """True if a transport speaks TLS."""
    return INegotiated.providedBy(transport)


def replace_protocol(transport: Transport, protocol: IProtocol, data: bytes) -> None:
    """Let another protocol go on with a connection, beginning with these bytes."""
    if isinstance(transport, ProtocolWrapper):
        transport.wrappedProtocol = protocol
    else:
        owner: Any = transport  # no interface has the protocol of a transport
        owner.protocol = protocol
    protocol.makeConnection(cast(ITransport, transport))
    protocol.dataReceived(data)


class WriteBuffer:
    """Joins the bytes of several answers before they go to the transport."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._joined: list[bytes] = []
        self._joined_bytes = 0

    def put(self, data: bytes) -> None:
        """
        Add bytes; they leave with the next :meth:`flush`, or earlier when there are
        many.
        """
        self._joined.append(data)
        self._joined_bytes += len(data)
        if self._joined_bytes > _JOINED_MAX:
            self.flush()

    def flush(self) -> None:
        """Write all that was put, at once."""
        joined = self._joined
        if joined:
            self._joined = []
            self._joined_bytes = 0
            self._transport.write(joined[0] if len(joined) == 1 else b"".join(joined))

    def close(self) -> None:
        """
        Close the connection, without waiting for the client.

        Twisted would wait for a TLS client's close_notify. A client that looks at its
        connection only when it has a request never sends one.
        """
        transport: object = self._transport
        self._transport.loseConnection()
        if isinstance(transport, TLSMemoryBIOProtocol) and transport.transport:
            transport.transport.loseConnection()

    def half_close(self) -> None:
        """
        Close our sending side; the client may go on.

        Closing a socket with unread bytes would reset the connection, and the client
        might never see its answer. TLS has its own way to close.
        """
        transport: object = self._transport
        if is_secure(transport) or not ITCPTransport.providedBy(transport):
            self._transport.loseConnection()
        else:
            transport.loseWriteConnection()
