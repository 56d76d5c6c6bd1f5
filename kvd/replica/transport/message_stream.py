"""
Frames messages in a stream of bytes: each is four bytes of length, big endian, and
itself.

::

    | length | message | length | message | ...     cut anywhere into pieces
    | Batch: piece | Batch: piece | ...             each in an AMP box of its own
"""

from __future__ import annotations

import struct
from typing import Final

from kvd.errors import PeerError
from kvd.raft.codec import Data

_LENGTH: Final = struct.Struct(">I")
FRAME_BYTES: Final = _LENGTH.size


def frame(message: bytes) -> bytes:
    """Encode one message as a frame of the stream."""
    return _LENGTH.pack(len(message)) + message


class MessageReassembler:
    """
    Makes messages out of pieces again; holds at most one incomplete message.

    :param message_bytes_max: a longer one is refused when its length arrives.
    """

    def __init__(self, message_bytes_max: int) -> None:
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray()
        self._wanted = FRAME_BYTES

    def add(self, piece: bytes) -> list[Data]:
        """
        Take a piece; :returns: the messages that are complete now.

        :raises PeerError: a length beyond the bound, or of nothing.
        """
        whole: Data = piece
        messages: list[Data] = []
        if self._buffer:
            self._buffer += piece
            if len(self._buffer) < self._wanted:
                return messages
            # A view, so that a long message is not copied as a whole, only its parts are.
            whole, self._buffer = memoryview(self._buffer), bytearray()
        position, end = 0, len(whole)
        while True:
            start = position + FRAME_BYTES
            if start > end:
                self._wanted = FRAME_BYTES
                break
            length: int = _LENGTH.unpack_from(whole, position)[0]
            if not 0 < length <= self._message_bytes_max:
                raise PeerError(
                    f"a Raft message from the peer has an invalid length: {length} "
                    "bytes"
                )
            if start + length > end:
                self._wanted = FRAME_BYTES + length
                break
            position = start + length
            messages.append(whole[start:position])
        if position < end:
            self._buffer += whole[position:]
        return messages


_PIECE_HEAD: Final = b"\0\x08_command\0\x05Batch\0\x05piece"
_PIECE_LENGTH: Final = struct.Struct(">H")
_PIECE_START: Final = len(_PIECE_HEAD) + _PIECE_LENGTH.size


def parse_batch_boxes(data: bytes) -> tuple[list[bytes], bytes]:
    """
    Cut all complete ``Batch`` boxes off the beginning of ``data``: their pieces, and
    the rest.

    Only boxes as :func:`batch_box` makes them; any other is left to the general way.
    """
    pieces: list[bytes] = []
    at = 0
    while at + _PIECE_START <= len(data) and data.startswith(_PIECE_HEAD, at):
        start = at + _PIECE_START
        end = start + (data[start - 2] << 8 | data[start - 1])
        if end + 2 > len(data) or data[end] or data[end + 1]:
            break
        pieces.append(data[start:end])
        at = end + 2
    return pieces, data[at:]


def batch_box(piece: Data) -> bytes:
    """
    Serialise a ``Batch`` box directly.

    The general way costs ten times as much, and this is the box of the hot path; a
    test compares both.
    """
    return b"".join((_PIECE_HEAD, _PIECE_LENGTH.pack(len(piece)), piece, b"\0\0"))
