"""Holds the gRPC calls that arrive before the port is open."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvd.net.http2 import frames
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver

_FRAME_HEADER_BYTES: Final = 9
_SETUP_FRAMES_MAX: Final = 16


def contains_request(data: bytes) -> bool:
    """Return whether a request is among the first frames after a client's preface."""
    at = len(frames.PREFACE)
    for _ in range(_SETUP_FRAMES_MAX):
        if at + _FRAME_HEADER_BYTES > len(data):
            break
        if data[at + 3] == frames.HEADERS:
            return True
        at += _FRAME_HEADER_BYTES + int.from_bytes(data[at : at + 3], "big")
    return False


class HeldCall(StreamReceiver):
    """
    Buffers one stream's request. The stream's initial window limits its size.

    :param assign_receiver: chooses the real receiver, once the port is open.
    """

    def __init__(self, assign_receiver: Callable[[RequestHeaders], None]) -> None:
        self._assign_receiver = assign_receiver
        self._body = bytearray()

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:  # noqa: ARG002 -- the stream records it
        """Buffer request data, and charge it to the client."""
        self._body += data
        stream.layer.count_stream_memory(stream, len(data))

    def drain(self, stream: Http2Stream) -> None:
        """Reject the call as unprocessed, so that the client may retry it elsewhere."""
        stream.layer.reset(stream, frames.REFUSED_STREAM)

    def on_port_open(self, stream: Http2Stream) -> None:
        """Start the call as if it had just arrived."""
        body = bytes(self._body)
        stream.layer.count_stream_memory(stream, -len(body))
        self._assign_receiver(stream.headers)
        stream.receiver = stream.headers.receiver
        stream.receiver.on_open(stream)
        if stream.id in stream.layer.streams and (body or stream.has_ended):
            stream.receiver.on_data(stream, body, stream.has_ended)
