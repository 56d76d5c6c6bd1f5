"""
An HPACK decoder (RFC 7541), including the dynamic table.

It is optimized for the blocks that clients repeat with every request, in which most
fields are a one-byte index. The static table and Huffman decoding come from the
``hpack`` library.
"""

from typing import ClassVar, Final

from hpack.exceptions import HPACKDecodingError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from kvd.net.http2.frames import COMPRESSION_ERROR

# Positions in a header field. Each request builds several, so they are plain tuples
# (see docs/design/native-build.rst).
_NAME: Final = 0
_VALUE: Final = 1

type Field = tuple[bytes, bytes]

TABLE_BYTES: Final = 4096
"""The default size of the HPACK dynamic table."""

FIELD_OVERHEAD_BYTES: Final = 32
"""The overhead that each field adds to table and header list sizes (RFC 7541 4.1)."""

_STATIC: Final[list[Field]] = [
    (bytes(name), bytes(value)) for name, value in HeaderTable.STATIC_TABLE
]
_STATIC_COUNT: Final = len(_STATIC)
_INTEGER_BYTES_MAX: Final = 5
# Maximum number of dynamic table size updates at the start of a header block (RFC 7541
# 4.2).
_RESIZES_MAX: Final = 2


class HeaderBlockError(Exception):
    """Raised for a block that cannot be decoded. The dynamic table is then unusable."""

    code: ClassVar[int] = COMPRESSION_ERROR


class HeaderDecoder:
    """
    Decodes the HPACK header blocks of one connection, in order.

    :param list_bytes_max: the maximum decoded size of a block. A larger block is still
        decoded to keep the dynamic table in sync, but its fields are discarded. Twice
        this size is an error.
    :ivar changes: counts changes to the dynamic table. While it is unchanged, identical
        blocks decode to identical fields.
    """

    def __init__(self, list_bytes_max: int) -> None:
        self._list_bytes_max = list_bytes_max
        self._entries: list[Field] = []  # the dynamic table, newest entry last
        self._table_bytes = 0
        self._table_bytes_max = TABLE_BYTES
        self.changes = 0

    def decode(self, block: bytes) -> list[Field] | None:
        """
        Decode a header block. Return None if its fields exceed the size limit.

        :raises HeaderBlockError: the block violates RFC 7541.
        """
        fields: list[Field] = []
        left = self._list_bytes_max
        end = len(block)
        entries = self._entries
        at = self._apply_table_size_updates(block)
        while at < end:
            first = block[at]
            if first >= 0x80:  # an indexed header field
                index = first & 0x7F
                at += 1
                if index == 0x7F:
                    index, at = _decode_integer(block, at, 0x7F)
                if 0 < index <= _STATIC_COUNT:
                    field = _STATIC[index - 1]
                elif _STATIC_COUNT < index <= _STATIC_COUNT + len(entries):
                    field = entries[_STATIC_COUNT - index]
                else:
                    raise HeaderBlockError("HPACK table index is out of range")
            elif first & 0x60 == 0x20:
                raise HeaderBlockError("HPACK table size update after a header field")
            else:
                mask = 0x3F if first & 0x40 else 0x0F
                index = first & mask
                at += 1
                if index == mask:
                    index, at = _decode_integer(block, at, mask)
                if index:
                    name = self._field_name_at_index(index)
                else:
                    name, at = _decode_string(block, at)
                value, at = _decode_string(block, at)
                field = (name, value)
                if first & 0x40:
                    self._add_entry(field)
            left -= len(field[_NAME]) + len(field[_VALUE]) + FIELD_OVERHEAD_BYTES
            if left >= 0:
                fields.append(field)
            elif left < -self._list_bytes_max:
                raise HeaderBlockError("the HTTP/2 header list is too large")
        return fields if left >= 0 else None

    def _field_name_at_index(self, index: int) -> bytes:
        if index <= _STATIC_COUNT:
            return _STATIC[index - 1][_NAME]
        if index <= _STATIC_COUNT + len(self._entries):
            return self._entries[_STATIC_COUNT - index][_NAME]
        raise HeaderBlockError("HPACK table index is out of range")

    def _add_entry(self, field: Field) -> None:
        size = len(field[_NAME]) + len(field[_VALUE]) + FIELD_OVERHEAD_BYTES
        self.changes += 1
        self._evict_entries(max(self._table_bytes_max - size, 0))
        if size <= self._table_bytes_max:
            self._entries.append(field)
            self._table_bytes += size

    def _evict_entries(self, table_bytes_max: int) -> None:
        """Evict the oldest entries until the table fits in ``table_bytes_max``."""
        entries = self._entries
        count = 0
        while self._table_bytes > table_bytes_max:
            name, value = entries[count]
            self._table_bytes -= len(name) + len(value) + FIELD_OVERHEAD_BYTES
            count += 1
        if count:
            del entries[:count]

    def _apply_table_size_updates(self, block: bytes) -> int:
        """
        Apply a block's leading table size updates, and return the offset after them.
        """
        at = 0
        resizes = 0
        while at < len(block) and block[at] & 0xE0 == 0x20:
            size = block[at] & 0x1F
            at += 1
            if size == 0x1F:
                size, at = _decode_integer(block, at, 0x1F)
            resizes += 1
            if size > TABLE_BYTES or resizes > _RESIZES_MAX:
                raise HeaderBlockError(
                    "HPACK table size update is too large or repeated too often"
                )
            self.changes += 1
            self._table_bytes_max = size
            self._evict_entries(size)
        return at


def _decode_integer(block: bytes, at: int, value: int) -> tuple[int, int]:
    """Decode an HPACK integer's continuation bytes. Return it and the next offset."""
    shift = 0
    for position in range(at, min(at + _INTEGER_BYTES_MAX, len(block))):
        byte = block[position]
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position + 1
        shift += 7
    raise HeaderBlockError("HPACK integer is truncated or too large")


def _decode_string(block: bytes, at: int) -> tuple[bytes, int]:
    """Decode an HPACK string literal. Return it and the next offset."""
    if at >= len(block):
        raise HeaderBlockError("HPACK string literal is missing")
    first = block[at]
    size = first & 0x7F
    at += 1
    if size == 0x7F:
        size, at = _decode_integer(block, at, 0x7F)
    end = at + size
    if end > len(block):
        raise HeaderBlockError("HPACK string literal is truncated")
    text = block[at:end]
    if first >= 0x80:
        try:
            text = decode_huffman(text)
        except HPACKDecodingError as error:
            raise HeaderBlockError(
                "invalid Huffman encoding in an HPACK string"
            ) from error
    return text, end
