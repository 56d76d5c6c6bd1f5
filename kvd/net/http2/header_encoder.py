"""
An HPACK encoder (RFC 7541) for response headers.

It never uses the dynamic table, so an encoded block is valid on every connection and
can be reused.
"""

from collections.abc import Iterable
from typing import Final

from hpack.hpack import encode_integer
from hpack.table import HeaderTable

_STATUS: Final = 8  # the static table index of ":status: 200"
_STATUSES: Final = {
    int(value): index + 1
    for index, (name, value) in enumerate(HeaderTable.STATIC_TABLE)
    if name == b":status"
}


def _encode_length(size: int) -> bytes:
    """Encode the length prefix of a string literal that is not Huffman-coded."""
    return bytes((size,)) if size < 0x7F else bytes(encode_integer(size, 7))


def encode_field(name: bytes, value: bytes) -> bytes:
    """Encode a literal header field without indexing. The name must be lowercase."""
    return b"".join(
        (b"\0", _encode_length(len(name)), name, _encode_length(len(value)), value)
    )


def encode_status(code: int) -> bytes:
    """Encode the ``:status`` pseudo-header, which must come first in a block."""
    index = _STATUSES.get(code)
    if index is not None:
        return bytes((0x80 | index,))
    return bytes((_STATUS, 3)) + b"%d" % code


def encode_header_block(code: int, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode the header block of a response."""
    return encode_status(code) + b"".join(
        [encode_field(name, value) for name, value in fields]
    )
