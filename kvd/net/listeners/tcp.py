"""TCP connections that are read and written without the reactor's own poll set."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from twisted.internet import tcp
from twisted.internet.interfaces import (
    IConsumer,
    IHalfCloseableDescriptor,
    IPushProducer,
    IReadWriteDescriptor,
    ISystemHandle,
    ITLSTransport,
)
from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST
from twisted.python.failure import Failure
from zope.interface import implementer_only

from kvd.net.listeners.poll_set import PollSet

_BATCHED_BYTES_MAX: Final = 16 << 10  # longer answers do not wait for others

_Accepted = Any  # a port's arguments for its transport are Twisted's business


class IServerTransport(
    ITLSTransport,
    ISystemHandle,
    IPushProducer,
    IReadWriteDescriptor,
    IConsumer,
    IHalfCloseableDescriptor,
):
    """
    All that Twisted's own server transport provides, as one interface.

    Twisted's TLS transport declares each interface of the one below it anew, for each connection.
    """


@implementer_only(IServerTransport)
class PolledServer(tcp.Server):
    """An accepted connection of a poll set."""

    def __init__(self, poll_set: PollSet, *accepted: _Accepted) -> None:
        self._poll_set: Final = poll_set
        self._descriptor = -1  # the one in the poll set, if it is there
        self._last_write_iteration = (
            -1
        )  # turn of the last write that went past Twisted's buffer
        self._waiting = b""  # an answer that waits for others
        self._wants_write = False  # Twisted has something to write, or to end
        self._queued = False  # waits for the end of the turn
        self._polled = False  # known to the reactor as a writer
        self._half_closed = False  # loseWriteConnection was called
        super().__init__(*accepted)
        # Else an event waits until the client has confirmed the one before it.
        self.setTcpNoDelay(True)

    # -- reading ----------------------------------------------------------------------------

    def startReading(self) -> None:
        if self._descriptor < 0:
            descriptor = self.fileno()
            self._poll_set.add_reader(self, descriptor)
            self._descriptor = descriptor

    def stopReading(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            self._poll_set.remove_reader(descriptor)

    def read_now(self) -> None:
        """Read once, and end the connection if its other side has."""
        # As Twisted's doRead does, without two more calls for each request.
        lost = False
        try:
            data = self.socket.recv(self.bufferSize)
        except BlockingIOError:
            return
        except OSError:
            data, lost = b"", True
        if data:
            self.protocol.dataReceived(data)
            return
        self.flush_batched()
        self.stopReading()
        if lost:
            self.connectionLost(Failure(CONNECTION_LOST))  # type: ignore[no-untyped-call]  # Twisted's
        else:
            self.readConnectionLost(Failure(CONNECTION_DONE))  # type: ignore[no-untyped-call]  # Twisted's

    # -- writing ----------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """
        Write at once, or when the other connections are read; further data of the same
        turn leave with that, or together at its end, so that a stream of many small
        events is not as many packets.
        """
        iteration = self._poll_set.iteration
        if (
            self._wants_write
            or self._waiting  # since an earlier turn
            or self._last_write_iteration == iteration
            or not self.connected
            or self._half_closed
        ):
            joined = self._waiting + data
            if (
                self._waiting
                and not self._wants_write
                and len(joined) <= _BATCHED_BYTES_MAX
            ):
                self._waiting = joined  # TLS's goodbye, for example
                return
            self.flush_batched()
            super().write(data)  # type: ignore[no-untyped-call]  # Twisted's
            return
        self._last_write_iteration = iteration
        if len(data) <= _BATCHED_BYTES_MAX and self._poll_set.batch_response(self):
            self._waiting = data
        else:
            self._send(data)

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        self.write(b"".join(iovec))

    def flush_batched(self) -> None:
        """Send an answer that waits; it comes before all that follows."""
        waiting, self._waiting = self._waiting, b""
        if waiting and self.connected:
            self._send(waiting)

    def _send(self, data: bytes) -> None:
        try:
            sent = self.socket.send(data)
        except OSError:
            sent = 0  # full, or lost: the reactor will find out
        if sent < len(data):
            super().write(data[sent:])  # type: ignore[no-untyped-call]  # Twisted's

    def loseConnection(self) -> None:
        self.flush_batched()
        super().loseConnection()  # type: ignore[no-untyped-call]  # Twisted's

    def loseWriteConnection(self) -> None:
        self.flush_batched()
        self._half_closed = True
        super().loseWriteConnection()  # type: ignore[no-untyped-call]  # Twisted's

    def abortConnection(self) -> None:
        self.flush_batched()
        super().abortConnection()  # type: ignore[no-untyped-call]  # Twisted's
        # Bytes may have been dropped: none may follow them past Twisted's buffer.
        self._wants_write = True

    def startWriting(self) -> None:
        self._wants_write = True
        if not self._queued and not self._polled:
            self._queued = True
            self._poll_set.write_later(self)

    def stopWriting(self) -> None:
        self._wants_write = False
        if self._polled:
            self._polled = False
            super().stopWriting()  # type: ignore[no-untyped-call]  # Twisted's

    def write_now(self) -> None:
        """Write what the socket takes; leave the rest, and any end, to the reactor."""
        self._queued = False
        if not self._wants_write or self.disconnected:
            return
        ended = self.doWrite()  # type: ignore[no-untyped-call]  # Twisted's
        if (ended is not None or self._wants_write) and not self.disconnected:
            self._wants_write = self._polled = True
            super().startWriting()  # type: ignore[no-untyped-call]  # Twisted's
