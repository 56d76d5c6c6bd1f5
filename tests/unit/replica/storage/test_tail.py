"""The evidence that tells a torn write, which is dropped, from corruption."""

from zlib import crc32

import pytest

from kvd.replica.storage.tail import (
    WalPosition,
    is_torn_by_zeroed_sector,
    last_synced_position,
    repair_flipped_bit,
    sync_marker_name,
    zeroed_sectors,
)

DATA = b"the body of a record"


def flip(data, index, bit=0):
    changed = bytearray(data)
    changed[index] ^= 1 << bit
    return bytes(changed)


def test_latest_sync_marker_gives_the_exact_synced_position():
    positions = [WalPosition(0x1A, 0xFFFF), WalPosition(0x1B, 0x2C0)]
    assert last_synced_position(map(sync_marker_name, positions)) == positions[1]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (bytes(12) + b"x" * 600, [range(12)]),
        (b"x" + bytes(523) + b"x", [range(12, 524)]),
        (b"x" * 13 + bytes(512) + b"x", []),
        (b"x" * 524 + bytes(3), [range(524, 527)]),
    ],
    ids=["first", "middle", "unaligned", "last"],
)
def test_zeros_count_only_if_they_fill_a_records_part_of_a_sector(data, expected):
    assert zeroed_sectors(data, offset=500) == expected


def test_any_single_flipped_bit_is_repaired():
    for position in range(8 * len(DATA)):
        assert repair_flipped_bit(flip(DATA, *divmod(position, 8)), crc32(DATA)) == DATA


def test_two_flipped_bits_are_not_repaired():
    corrupt = flip(flip(DATA, 0), 5)
    assert repair_flipped_bit(corrupt, crc32(DATA)) == corrupt


def test_record_without_a_zeroed_sector_is_not_torn():
    assert not is_torn_by_zeroed_sector([], DATA.upper(), crc32(DATA))


def test_flipped_bit_counts_as_a_torn_write_only_inside_a_zeroed_sector():
    zeroed = range(8, 16)
    for index in range(len(DATA)):
        is_torn = is_torn_by_zeroed_sector([zeroed], flip(DATA, index, 3), crc32(DATA))
        assert is_torn == (index in zeroed)
