"""
Distinguishes a torn write at the end of the WAL from corruption.

Two kinds of evidence are used (``docs/design/disk-format.rst``, The tail rule):

* The *sync marker* is an empty file whose name is a position in the WAL. Everything
  before that position was fsynced, so none of it can be torn.
* After that position, only a record with a missing or zeroed sector can be torn.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from kvd.base.atomic_file import TEMPORARY

SECTOR_BYTES: Final = 512
"""The smallest unit that a disk writes atomically."""

# The file that records the fsynced WAL position. Its name ends in .tmp, but it is
# permanent, and stored data directories have it under this name.
_MARKER_SUFFIX: Final = ".seal" + TEMPORARY
_MARKER_NAME: Final = re.compile(
    r"([0-9a-f]{16})-([0-9a-f]{16})" + re.escape(_MARKER_SUFFIX)
)
_ALL_BITS: Final = 0xFFFFFFFF


class WalPosition(NamedTuple):
    """
    A position in the WAL: a segment's sequence number and a byte offset within it.
    """

    sequence: int
    offset: int


START: Final = WalPosition(0, 0)


def sync_marker_name(position: WalPosition) -> str:
    """
    Return the name of the empty file that marks the WAL as fsynced up to ``position``.
    """
    return f"{position.sequence:016x}-{position.offset:016x}{_MARKER_SUFFIX}"


def last_synced_position(names: Iterable[str]) -> WalPosition:
    """
    Return how far the WAL is known to be fsynced, given its directory's file names.

    The position is encoded in the name of a marker file. Without one, it is ``START``.
    """
    matches = filter(None, map(_MARKER_NAME.fullmatch, names))
    positions = [WalPosition(int(match[1], 16), int(match[2], 16)) for match in matches]
    return max(positions, default=START)


def zeroed_sectors(data: bytes, offset: int) -> list[range]:
    """
    Split ``data`` at disk sector boundaries, and return the parts that are all zeros.

    :param offset: the file offset of ``data``, which determines sector boundaries.
    """
    parts = [
        range(max(start, 0), min(start + SECTOR_BYTES, len(data)))
        for start in range(-(offset % SECTOR_BYTES), len(data), SECTOR_BYTES)
    ]
    return [part for part in parts if data.count(0, part.start, part.stop) == len(part)]


def find_flipped_bit(data: bytes, expected_crc: int) -> int:
    """
    Locate the single flipped bit that explains a CRC mismatch.

    CRC-32 is linear: the mismatch depends only on the flipped bit and its distance from
    the end. Feeding a zero byte to the mismatch moves that bit one byte toward the
    start, so the search takes one step per byte.

    :returns: the bit's position as ``8 * byte_index + bit_number``, or -1 if no single
        bit explains the mismatch.
    """
    rest = bytes(max(len(data) - 1, 0))
    baseline = crc32(rest, crc32(b"\0"))
    in_first_byte = {
        crc32(rest, crc32(bytes([1 << bit]))) ^ baseline: bit for bit in range(8)
    }
    mismatch = crc32(data) ^ expected_crc
    for index in range(len(data)):
        if mismatch in in_first_byte:
            return 8 * index + in_first_byte[mismatch]
        mismatch = crc32(b"\0", mismatch ^ _ALL_BITS) ^ _ALL_BITS
    return -1


def repair_flipped_bit(data: bytes, expected_crc: int) -> bytes:
    """Undo a single flipped bit that explains a CRC mismatch, if there is one."""
    index, bit = divmod(find_flipped_bit(data, expected_crc), 8)
    if index < 0:
        return data
    return data[:index] + bytes([data[index] ^ 1 << bit]) + data[index + 1 :]


def is_torn_by_zeroed_sector(
    zeroed: list[range], data: bytes, expected_crc: int
) -> bool:
    """
    Return whether unwritten (all-zero) disk sectors likely caused a CRC mismatch.

    Stored values may legitimately contain zeros. A zeroed sector is therefore not taken
    as a torn write if a single flipped bit elsewhere explains the mismatch.
    """
    if not zeroed:
        return False
    index = find_flipped_bit(data, expected_crc) // 8
    return index < 0 or any(index in part for part in zeroed)
