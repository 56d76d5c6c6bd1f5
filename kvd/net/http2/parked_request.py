"""Requests that wait until their client has taken the answers to others."""

from __future__ import annotations

from kvd.net.http2.stream import Stream, StreamReceiver


class ParkedRequest(StreamReceiver):
    """
    Keeps what comes of a request, for the receiver that takes it later.

    The client's windows bound it, and :class:`kvd.net.http2.arrivals.Arrivals` what all
    of them keep.
    """

    def __init__(self, receiver: StreamReceiver) -> None:
        self._receiver = receiver
        self._data = b""

    def received(self, stream: Stream, data: bytes, ended: bool) -> None:  # noqa: ARG002 -- the stream knows
        """See ``StreamReceiver``."""
        self._data += data
        if data:
            stream.layer.arrivals.came(stream, len(data), 0)

    @property
    def size(self) -> int:
        """Bytes of the request body that have arrived."""
        return len(self._data)

    def begin(self, stream: Stream) -> None:
        """Give the request to its receiver."""
        stream.receiver = self._receiver
        if self._data:
            stream.layer.arrivals.leave(stream)
        stream.receiver.opened(stream)
        if (self._data or stream.has_ended) and stream.id in stream.layer.streams:
            stream.receiver.received(stream, self._data, stream.has_ended)
