"""HTTP/2 frame types, error codes and frame encoding (RFC 9113 4, 6 and 7)."""

from struct import Struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES_MAX: Final = 1 << 14
"""Maximum frame payload in both directions. Larger frames would delay other streams."""

WINDOW_MAX: Final = (1 << 31) - 1
WINDOW_BYTES: Final = (1 << 16) - 1
"""The initial size of every flow-control window."""

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

END_STREAM: Final = 1
ACK: Final = 1
END_HEADERS: Final = 4
PADDED: Final = 8
WITH_PRIORITY: Final = 32

NO_ERROR: Final = 0
PROTOCOL_ERROR: Final = 1
INTERNAL_ERROR: Final = 2
FLOW_CONTROL_ERROR: Final = 3
STREAM_CLOSED: Final = 5
FRAME_SIZE_ERROR: Final = 6
REFUSED_STREAM: Final = 7
CANCEL: Final = 8
COMPRESSION_ERROR: Final = 9
ENHANCE_YOUR_CALM: Final = 11

ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

_FRAME_HEADER: Final = Struct(">IBI")
_GOAWAY_PAYLOAD: Final = Struct(">II")
SETTING: Final = Struct(">HI")

SETTINGS_ACK: Final = b"\0\0\0\x04\x01\0\0\0\0"


def frame_header(kind: int, flags: int, stream_id: int, size: int) -> bytes:
    """Encode the nine-byte header of a frame."""
    return _FRAME_HEADER.pack(size << 8 | kind, flags, stream_id)


def frame(kind: int, flags: int, stream_id: int, content: bytes = b"") -> bytes:
    """Encode a complete frame from its type, flags, stream ID and payload."""
    return frame_header(kind, flags, stream_id, len(content)) + content


def goaway(last_id: int, code: int, debug_data: bytes = b"") -> bytes:
    """Encode a GOAWAY frame. Streams above ``last_id`` will not be served."""
    return frame(GOAWAY, 0, 0, _GOAWAY_PAYLOAD.pack(last_id, code) + debug_data)


def rst_stream(stream_id: int, code: int) -> bytes:
    """Encode an RST_STREAM frame, which aborts a stream with an error code."""
    return frame(RST_STREAM, 0, stream_id, code.to_bytes(4))


def window_update(stream_id: int, size: int) -> bytes:
    """Encode a WINDOW_UPDATE frame, which grows a flow-control window."""
    return frame(WINDOW_UPDATE, 0, stream_id, size.to_bytes(4))


def settings(values: dict[int, int]) -> bytes:
    """Encode a SETTINGS frame."""
    content = b"".join([SETTING.pack(name, value) for name, value in values.items()])
    return frame(SETTINGS, 0, 0, content)


class HeaderFrame:
    """
    A pre-encoded HEADERS frame that any stream can send by inserting its stream ID.

    :ivar start: the bytes before the stream ID. ``block`` follows the ID.
    """

    def __init__(self, block: bytes, *, ends_stream: bool) -> None:
        flags = END_HEADERS | (END_STREAM if ends_stream else 0)
        self.start: Final = (len(block) << 8 | HEADERS).to_bytes(4) + bytes((flags,))
        self.block: Final = block

    def encode_for_stream(self, stream_id: int) -> bytes:
        """Return the complete frame for one stream."""
        return self.start + stream_id.to_bytes(4) + self.block
