"""TLS transports: what differs from Twisted's on accepted and on dialled connections."""

# Twisted leaves its TLS transport and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import Final, cast

from OpenSSL import SSL
from twisted.internet.interfaces import (
    IHalfCloseableProtocol,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from kvd.base.twisted_compat import TLSTransport
from kvd.net.tls.handshake import Handshake
from kvd.net.tls.records import HEADER_BYTES, RecordFastPath, record_layer

RECORDS_MAX: Final = 16
"""
Records that are read in one step, and records without data that may come at once: as in Go. New
keys take OpenSSL 0.1 ms, and what is read from a socket at once has room for 2400 of them.
"""


class RecordBoundary:
    """
    Follows a stream of TLS records, to tell where one ends.

    ::

        | header | content ...  | header | content ...
         5 bytes  as many as the header says
    """

    __slots__ = ("_header", "_missing_bytes")

    def __init__(self) -> None:
        self._header = b""  # the first bytes of a record's incomplete header
        self._missing_bytes = 0  # of a record whose header is known

    @property
    def is_reached(self) -> bool:
        """True if a record ends with the last byte that was taken."""
        return not (self._header or self._missing_bytes)

    def take(self, data: bytes) -> tuple[int, int]:
        """
        Take the next bytes of the stream, of so many records that one step may read.

        :return: the number of these bytes, and how many records begin in them.
        """
        before = len(self._header)
        data = self._header + data
        end, records = self._missing_bytes, 0
        while end + HEADER_BYTES <= len(data) and records < RECORDS_MAX:
            end += HEADER_BYTES + int.from_bytes(data[end + 3 : end + 5])
            records += 1
        taken = end if records == RECORDS_MAX and end < len(data) else len(data)
        self._header = data[end:taken]
        self._missing_bytes = max(end - taken, 0)
        return taken - before, records


class RecordTransport(TLSTransport):
    """
    The TLS transport of connections: Twisted's, beside a :class:`RecordFastPath` for
    what most of them do most of the time.

    Twisted's ends the connection with the client's close_notify, which says only
    that the client sends no more (RFC 8446, 6.1). Here a protocol that knows of half
    closes may still answer, as in Go.
    """

    _path: RecordFastPath

    def __init__(
        self, factory: TLSMemoryBIOFactory, wrappedProtocol: IProtocol
    ) -> None:
        super().__init__(factory, wrappedProtocol)
        self._boundary = RecordBoundary()
        self._has_input_ended = False  # the protocol may still write
        self._contents = 0  # records of data that were read

    def makeConnection(self, transport: ITransport) -> None:
        super().makeConnection(transport)
        path = RecordFastPath(self, record_layer(self.getHandle()))
        self._path = path
        self.dataReceived = path.dataReceived  # type: ignore[method-assign]
        self.write = path.write  # type: ignore[method-assign]  # as Twisted's

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        # Both refer to this transport: break the reference cycle.
        del self.dataReceived, self._path

    def receive_slow_path(self, data: bytes) -> None:
        """
        Read what is not one whole record of data, in Twisted's way. A client that sends many
        records without any data is cut off.
        """
        path = self._path
        path.is_between_records = False  # until all of it is read
        size_read, idle = len(data), 0
        while data:
            if idle > RECORDS_MAX:
                self.abortConnection()
                return
            was_done, contents = self.is_handshake_done, self._contents
            size, records = self._boundary.take(data)
            super().dataReceived(data[:size])
            data = data[size:]
            if was_done:
                idle += records - self._contents + contents
        if not (self.is_handshake_done or self.is_shut_down):
            # Behind the last bytes of a handshake there may be a long request.
            cast(Handshake, self.wrappedProtocol).count_received(size_read)
        path.is_between_records = self._boundary.is_reached and self.is_handshake_done

    def deliver_plaintext(self) -> None:
        """Give the protocol all that has come; Twisted's, but for the end."""
        connection = self.getHandle()
        while not (self.is_shut_down or self._has_input_ended):
            try:
                content = connection.recv(1 << 15)
            except SSL.WantReadError:
                break
            except SSL.ZeroReturnError:
                self._end_input()
            except SSL.Error:
                self.finish_shutdown(Failure())
            else:
                self._contents += 1
                if not self.is_aborted:
                    self._path.expects_response = True
                    self.wrappedProtocol.dataReceived(content)
        self.send_ciphertext()

    def _end_input(self) -> None:
        protocol = IHalfCloseableProtocol(self.wrappedProtocol, None)
        if protocol is None or self.disconnecting:
            self.send_close_notify()
            self.finish_shutdown(None)
            return
        self._has_input_ended = True
        # The end of the TCP stream, which may follow, must not end the answer.
        cast(IPushProducer, self.transport).pauseProducing()
        protocol.readConnectionLost()


class OutboundTransport(RecordTransport):
    """
    The TLS transport of dialled connections: it closes without waiting for the other side's
    answer, as Go does.

    Twisted's waits for an answer, which a hanging client never gives.
    """

    def loseConnection(self) -> None:
        super().loseConnection()
        if self.transport is not None:
            self.transport.loseConnection()
