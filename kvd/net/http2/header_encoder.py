"""
Encoder of the header blocks of responses (HPACK, RFC 7541).

It never fills the client's table, so that each block is the same for all connections
and can be made once.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from hpack.hpack import encode_integer
from hpack.table import HeaderTable

_STATUS: Final = 8  # the index of ":status: 200"
_STATUSES: Final = {
    int(value): index + 1
    for index, (name, value) in enumerate(HeaderTable.STATIC_TABLE)
    if name == b":status"
}


def _length(size: int) -> bytes:
    """Encode the length of a string without Huffman code."""
    return bytes((size,)) if size < 0x7F else bytes(encode_integer(size, 7))


def field(name: bytes, value: bytes) -> bytes:
    """Encode a field; the name is in lower case."""
    return b"".join((b"\0", _length(len(name)), name, _length(len(value)), value))


def status(code: int) -> bytes:
    """Encode the status of a response, which comes first."""
    index = _STATUSES.get(code)
    if index is not None:
        return bytes((0x80 | index,))
    return bytes((_STATUS, 3)) + b"%d" % code


def block(code: int, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode the header block of a response."""
    return status(code) + b"".join([field(name, value) for name, value in fields])
