"""Tells a browser from a gRPC client before the port is open."""

from typing import Final

from kvd.net.http2 import frames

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
