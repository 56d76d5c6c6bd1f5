"""
gRPC message framing: each message has a compression flag and a length prefix.

::

    | flag   | length  | protobuf ...
      1 byte   4 bytes
"""

import struct
import zlib
from typing import Final

from kvd.errors import Incident
from kvd.net.http2.stream import RequestHeaders
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

PREFIX_BYTES: Final = 5
ENCODINGS: Final = (b"identity", b"gzip")
"""The compression algorithms that requests may use. Responses are never compressed."""

_GZIP_FORMAT: Final = 16 + zlib.MAX_WBITS

encode_length_prefix: Final = struct.Struct(">xI").pack
"""Encodes the prefix of an uncompressed message of the given size."""


class MessageReader:
    """
    Splits a request body into gRPC messages, independently of HTTP/2 frame boundaries.

    :param bytes_max: maximum size of a message, both before and after decompression.
    :param headers: the request headers, which name the compression algorithm.
    """

    def __init__(self, bytes_max: int, headers: RequestHeaders) -> None:
        self._headers = headers
        self._bytes_max = bytes_max
        self._data = bytearray()
        self._at = 0  # bytes at the start of the buffer that were already parsed

    def feed(self, data: bytes) -> None:
        """Append received body data to the buffer."""
        self.discard_consumed()
        self._data += data

    def discard_consumed(self) -> None:
        """Free the buffer space of the messages that were already consumed."""
        if self._at:
            del self._data[: self._at]
            self._at = 0

    @property
    def unread_bytes(self) -> int:
        """Number of buffered bytes that have not been returned as a message yet."""
        return len(self._data) - self._at

    @property
    def missing_bytes(self) -> int:
        """Minimum number of bytes still needed to complete the next message."""
        if self.unread_bytes < PREFIX_BYTES:
            return PREFIX_BYTES - self.unread_bytes
        return max(self._next_message_size() + PREFIX_BYTES - self.unread_bytes, 0)

    @property
    def decoded_bytes(self) -> int:
        """The size to which the next message may expand, or 0 if it is not gzipped."""
        if self.unread_bytes < PREFIX_BYTES or self._data[self._at] != 1:
            return 0
        if self.missing_bytes:
            return self._bytes_max
        # The message ends with its original size, which zlib verifies (RFC 1952 2.3.1).
        end = self._at + PREFIX_BYTES + self._next_message_size()
        return min(int.from_bytes(self._data[end - 4 : end], "little"), self._bytes_max)

    def next_message(self) -> bytes | None:
        """
        Return the next message, or None if it is still incomplete.

        :raises RequestRejected: the message is too large, or cannot be decompressed.
        """
        if self.unread_bytes < PREFIX_BYTES:
            return None
        size = self._next_message_size()
        if size > self._bytes_max:
            more = f"larger than max ({size} vs. {self._bytes_max})"
            text = f"grpc: received message {more}"
            raise RequestRejected(
                Rejection(
                    Status.RESOURCE_EXHAUSTED, text, incident=Incident.REQUEST_SIZE
                )
            )
        flag = self._data[self._at]
        if flag and (
            flag > 1 or (b"grpc-encoding", b"gzip") not in self._headers.fields
        ):
            raise RequestRejected(COMPRESSED)
        begin = self._at + PREFIX_BYTES
        if len(self._data) < begin + size:
            return None
        self._at = begin + size
        message = bytes(self._data[begin : self._at])
        return self._decompress(message) if flag else message

    def _decompress(self, data: bytes) -> bytes:
        decompressor = zlib.decompressobj(_GZIP_FORMAT)
        try:
            message = decompressor.decompress(data, self._bytes_max + 1)
        except zlib.error:
            raise RequestRejected(_BAD_GZIP) from None
        if len(message) > self._bytes_max:
            more = f"after decompression larger than max {self._bytes_max}"
            text = f"grpc: received message {more}"
            raise RequestRejected(
                Rejection(
                    Status.RESOURCE_EXHAUSTED, text, incident=Incident.REQUEST_SIZE
                )
            )
        if not decompressor.eof or decompressor.unused_data:
            raise RequestRejected(_BAD_GZIP)
        return message

    def _next_message_size(self) -> int:
        at = self._at
        return int.from_bytes(self._data[at + 1 : at + PREFIX_BYTES])


COMPRESSED: Final = Rejection(
    Status.INTERNAL, "grpc: compressed flag set with identity or empty encoding"
)
_BAD_GZIP: Final = Rejection(
    Status.INTERNAL, "grpc: failed to decompress the received message"
)
TRUNCATED_MESSAGE: Final = Rejection(
    Status.INTERNAL, "grpc: the request ended in the middle of a message"
)
MISSING_REQUEST: Final = Rejection(Status.INTERNAL, "grpc: the call has no request")
MULTIPLE_REQUESTS: Final = Rejection(
    Status.INTERNAL, "grpc: the call has more than one request"
)
