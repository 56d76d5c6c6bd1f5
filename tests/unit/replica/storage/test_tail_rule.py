"""A torn write at the end of the WAL is truncated; other corruption fails startup."""

import struct
from itertools import pairwise
from zlib import crc32

import pytest

from kvd.errors import StorageError
from kvd.raft.messages import HardState
from kvd.replica.storage import records, segments
from kvd.replica.storage.records import (
    RANDOM_BYTES,
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    RecordType,
    SegmentHeader,
    decode_record_header,
    decode_segment_header,
    encode_record,
    encode_segment_header,
)
from kvd.replica.storage.segments import SegmentReader, find_record
from tests.simulator.disks import FaultyDisk
from tests.support.sizes import sized
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    SECTOR,
    WAL,
    StorageFixture,
    entries,
    entry,
    seeded,
    state,
)
from tests.unit.replica.storage.tail_rule_helpers import offsets

SAVES = 4  # The number of two-entry saves after the first save.


def unclosed_wal():
    """
    Return a storage with several saves and no clean close, its segment and offsets.
    """
    machine = StorageFixture().open()
    machine.save(state(term=1), entries(1, 1))
    for number in range(SAVES):
        first = 2 + 2 * number
        machine.save(state(term=1, commit=first - 1), entries(first, first + 1))
    (path,) = machine.segments()
    return machine, path, offsets(machine.bytes_of(path))


def salt_and_chain(data, starts):
    _, salt = decode_segment_header(bytes(data[:SEGMENT_HEADER_BYTES]))
    last = bytes(data[starts[-2] : starts[-2] + RECORD_HEADER_BYTES])
    return salt, decode_record_header(last, salt).crc


def indexes(machine):
    return [item.index for item in machine.recovered.entries]


def check_wal_accepts_writes(machine, last):
    """Check that the WAL accepts and recovers new entries after a truncation."""
    commit = machine.recovered.hard_state.commit
    machine.save(state(2, commit=commit), (entry(last + 1, 2), entry(last + 2, 2)))
    machine.reopen()
    assert indexes(machine) == list(range(1, last + 3))
    assert machine.recovered.notes == ()


def check_truncated(machine, path, last, offset):
    """
    Check that recovery truncates at ``offset`` and keeps the entries up to ``last``.

    The truncation must be reported, unless it removed only zeros.
    """
    torn = any(machine.bytes_of(path)[offset:])
    machine.reopen()
    assert indexes(machine) == list(range(1, last + 1))
    notes = [note.partition(" to discard")[0] for note in machine.recovered.notes]
    assert notes == [f"{path}: truncated at offset {offset}"] * torn
    check_wal_accepts_writes(machine, last)


def check_startup_fails(machine, path, offset=None):
    machine.disk.restart()
    before = {name: bytes(machine.bytes_of(name)) for name in machine.segments()}
    with pytest.raises(StorageError) as caught:
        machine.open()
    assert caught.value.path == path
    if offset is not None:
        assert caught.value.offset == offset
    after = {name: bytes(machine.bytes_of(name)) for name in machine.segments()}
    assert after == before
    assert machine.disk.locks == set()
    assert machine.worker.stopped


# -- A torn last record is truncated ---------------------------------------------------


def check_torn_tail():
    _, path, starts = unclosed_wal()
    for kept, start, end in zip((5, 7), starts[-3:], starts[-2:], strict=False):
        for cut in range(start + 1, end):
            machine, _, _ = unclosed_wal()
            data = machine.bytes_of(path)
            machine.set_bytes(path, data[:cut])
            check_truncated(machine, path, kept, start)


def check_torn_tail_at_record_ends():
    machine, path, starts = unclosed_wal()
    data = bytes(machine.bytes_of(path))
    for number, start in enumerate(starts):
        machine, _, _ = unclosed_wal()
        machine.set_bytes(path, data[:start])
        machine.reopen()
        assert machine.recovered.notes == ()
        assert indexes(machine) == list(range(1, 2 * number))


@pytest.mark.slow
def test_torn_write_at_every_offset_is_truncated():
    check_torn_tail()
    check_torn_tail_at_record_ends()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_accepting_a_torn_record_is_caught(monkeypatch):
    def any_body(self, offset, header):
        return self.window.read_at(offset + RECORD_HEADER_BYTES, header.length)

    monkeypatch.setattr(SegmentReader, "_read_valid_body", any_body)
    with pytest.raises((AssertionError, StorageError)):
        check_torn_tail()


# -- Corruption before the tail prevents a start ---------------------------------------


def check_mid_log_corruption():
    machine, path, starts = unclosed_wal()
    good = bytes(machine.bytes_of(path))
    for start, end in pairwise(starts[:-1]):
        for at in range(start, end, sized(1, small=5)):
            machine, _, _ = unclosed_wal()
            bad = bytearray(good)
            bad[at] ^= 0x10
            machine.set_bytes(path, bad)
            check_startup_fails(machine, path, start)


def check_lost_header_before_the_end():
    machine, path, starts = unclosed_wal()
    start = starts[-3]
    zeros = bytes(RECORD_HEADER_BYTES)
    machine.bytes_of(path)[start : start + RECORD_HEADER_BYTES] = zeros
    check_startup_fails(machine, path, start)


def test_corruption_in_the_middle_of_the_wal_fails_startup():
    check_mid_log_corruption()
    check_lost_header_before_the_end()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_ignoring_records_after_a_corrupt_one_is_caught(monkeypatch):
    monkeypatch.setattr(segments, "find_record", lambda *_, **__: -1)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_lost_header_before_the_end()


def test_corruption_of_a_record_recovered_at_an_earlier_startup_is_not_taken_as_torn():
    """
    The record written at startup proves that earlier records were intact and durable.
    """
    machine, path, starts = unclosed_wal()
    machine.reopen()
    for at in range(starts[-2], starts[-1]):
        bad = bytearray(machine.bytes_of(path))
        bad[at] ^= 1
        other, _, _ = unclosed_wal()
        other.set_bytes(path, bad)
        check_startup_fails(other, path, starts[-2])


def test_corrupt_last_wal_record_fails_startup_after_a_clean_shutdown():
    machine, path, starts = unclosed_wal()
    machine.close()
    machine.bytes_of(path)[starts[-1] - 1] ^= 1
    check_startup_fails(machine, path, starts[-2])


@pytest.mark.parametrize("is_rotated", [False, True])
@pytest.mark.parametrize("ahead_bytes", [0, 1000])
def test_recovery_after_a_failed_fsync_does_not_trust_data_in_the_page_cache(
    ahead_bytes, is_rotated
):
    """
    The page cache still shows the record, so writes that build on it could be lost.
    """
    kept = set()
    for seed in range(40):
        disk = FaultyDisk(seeded(seed))
        machine = StorageFixture(disk, ahead_bytes=ahead_bytes).open()
        machine.save(state(), entries(1, 1))
        if is_rotated:
            machine.persistence.wal.cut()
        disk.failing_syncs = 1
        with pytest.raises(StorageError):
            machine.save(None, entries(2, 2))
        disk.process_exit()
        machine.open()
        last = len(machine.recovered.entries)
        kept.add(last)
        machine.save(None, entries(last + 1, last + 1))
        disk.power_cut()
        machine.open()
        assert machine.recovered.entries == entries(1, last + 1)
    assert kept == {1, 2}


def test_corrupt_record_body_followed_by_data_fails_startup():
    """Data after a record proves that the record was fsynced, so it cannot be torn."""
    machine, path, starts = unclosed_wal()
    data = machine.bytes_of(path)
    data[starts[-1] - 1] ^= 1
    data += b"\1"
    check_startup_fails(machine, path, starts[-2])


def test_corruption_in_an_earlier_segment_fails_startup():
    machine = StorageFixture(segment_bytes=1).open()
    machine.save(state(), entries(1, 1))
    machine.save(state(), entries(2, 2))
    first, _ = machine.segments()
    data = machine.bytes_of(first)
    # Only the last segment can have a torn write.
    for at in (
        len(data) - RECORD_HEADER_BYTES - 1,
        SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES,
    ):
        other = StorageFixture(segment_bytes=1).open()
        other.save(state(), entries(1, 1))
        other.save(state(), entries(2, 2))
        other.bytes_of(first)[at] ^= 1
        check_startup_fails(other, first)
    machine.set_bytes(first, data[:-RECORD_HEADER_BYTES])
    check_startup_fails(machine, first, len(data) - RECORD_HEADER_BYTES)


# -- Record headers inside client values -----------------------------------------------


def with_value(value):
    """
    Return a storage whose last record holds ``value``, its segment and that offset.
    """
    machine, path, starts = unclosed_wal()
    machine.save(state(term=1, commit=9), (entry(10, data=value),))
    return machine, path, starts[-1]


def forged(salt, position):
    """Encode an empty record that would be valid at ``position``."""
    data, _ = encode_record(
        salt=salt, position=position, type_=RecordType.SAVE, previous=0, body=b""
    )
    return data


def public_salts():
    """Yield the salts that a client could guess from public information."""
    for random in (bytes(RANDOM_BYTES), b"\1\2\3\4"):
        header = SegmentHeader(
            member_id=IDENTITY.member_id,
            cluster_id=IDENTITY.cluster_id,
            sequence=0,
            first_index=1,
            last_term=0,
            hard_state=HardState(),
            previous=0,
            random=random,
        )
        yield encode_segment_header(header)[1]


def check_torn_value(value, *, lost=0):
    """
    Check truncation when the record's end and its first ``lost`` bytes are missing.
    """
    machine, path, start = with_value(value)
    whole = bytes(machine.bytes_of(path))
    for missing in range(1, len(whole) - start, 7):
        machine, _, _ = with_value(value)
        torn = bytearray(whole[:-missing])
        torn[start : start + lost] = bytes(min(lost, len(torn) - start))
        machine.set_bytes(path, torn)
        check_truncated(machine, path, 9, start)


def test_torn_wal_record_is_truncated_even_if_its_value_contains_a_record_header():
    """This holds even with the right salt, as in a value that is a copy of the WAL."""
    machine, path, starts = unclosed_wal()
    good = bytes(machine.bytes_of(path))
    salt, _ = salt_and_chain(good, starts)
    check_torn_value(forged(salt, 0) + b"x" * 200)
    check_torn_value(good + b"x" * 200)


@pytest.mark.slow
def test_wal_record_header_embedded_in_a_value_is_not_mistaken_for_the_next_record():
    machine, path, starts = unclosed_wal()
    good = bytes(machine.bytes_of(path))
    salt, _ = salt_and_chain(good, starts)
    check_torn_value(forged(salt, 0) + b"x" * 200, lost=SECTOR)
    check_torn_value(good + b"x" * 200, lost=RECORD_HEADER_BYTES)


@pytest.mark.slow
def test_client_cannot_forge_a_valid_wal_record_header_inside_a_value():
    machine, path, _ = with_value(b"")
    value_at = len(machine.bytes_of(path))
    for salt in public_salts():
        value = b"".join(
            forged(salt, value_at + number * RECORD_HEADER_BYTES) for number in range(9)
        )
        check_torn_value(value, lost=SECTOR)


def test_each_wal_segment_salts_its_record_checksums_differently():
    """A recreated data directory may reuse the disk blocks of the old one."""
    salts = set()
    for seed in range(20):
        machine = StorageFixture()
        machine.random = seeded(seed)
        machine.open()
        (path,) = machine.segments()
        salts.add(decode_segment_header(bytes(machine.bytes_of(path)))[1])
    assert len(salts) == 20


# -- Zeros and garbage at the tail -----------------------------------------------------


def tails(machine, data, starts):
    """
    Yield the kinds of trailing data that a power failure can leave after a record.
    """
    random = seeded(3)
    salt, chain = salt_and_chain(data, starts)
    end = starts[-1]

    def head(length, *, body_crc=0):
        packed = struct.pack("<IQIB3xII", salt, end, length, 1, chain, body_crc)
        return packed + struct.pack("<I", crc32(packed))

    whole, _ = encode_record(
        salt=salt,
        position=end,
        type_=RecordType.SAVE,
        previous=chain,
        body=b"x" * 1000,
    )
    other_wal = StorageFixture().open()
    other_wal.save(state(term=3), entries(1, 30, term=3))
    old = bytes(other_wal.bytes_of(other_wal.segments()[0]))
    old = old.replace(struct.pack("<I", salt), b"\1\2\3\4")
    yield from (bytes(size) for size in (1, 31, 32, 33, 512, 4096, 5000))
    yield from (random.randbytes(size) for size in (1, 31, 32, 33, 512, 4096))
    yield from (old[:512], old[512:1024], old[-700:])  # Stale sectors from another WAL.
    yield from (whole[:size] for size in (1, 12, 31, 32, 33, 1031))
    yield whole[: -end % SECTOR].ljust(len(whole), b"\0")
    yield bytes(512) + whole[512:]
    yield from (head(length) for length in (1, 2**31, 2**32 - 1))
    yield head(2**31) + random.randbytes(3000)
    yield head(100) + b"y" * 99
    yield struct.pack("<I", salt) + bytes(600)


def check_zero_and_garbage_tail():
    machine, path, starts = unclosed_wal()
    good = bytes(machine.bytes_of(path))
    for tail in tails(machine, good, starts):
        machine, _, _ = unclosed_wal()
        machine.set_bytes(path, good + tail)
        check_truncated(machine, path, 9, starts[-1])


def test_zeros_and_garbage_after_the_last_wal_record_are_truncated():
    check_zero_and_garbage_tail()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_accepting_a_wal_record_that_extends_past_the_file_is_caught(
    monkeypatch,
):
    monkeypatch.setattr(
        SegmentReader,
        "_read_valid_body",
        lambda self, at, header: self.window.read_at(at + 32, header.length) or None,
    )
    with pytest.raises((AssertionError, StorageError)):
        check_zero_and_garbage_tail()


def test_search_for_the_next_valid_wal_record_crosses_read_buffer_boundaries():
    """The search after an invalid record covers the whole file."""
    machine, path, _ = unclosed_wal()
    data = bytearray(machine.bytes_of(path))
    _, salt = decode_segment_header(bytes(data[:SEGMENT_HEADER_BYTES]))
    for distance in range((1 << 20) - 40, (1 << 20) + 4, 3):
        record, _ = encode_record(
            salt=salt, position=distance, type_=RecordType.SAVE, previous=0, body=b""
        )
        machine.set_bytes(path, bytes(distance) + record + bytes(2_000_000))
        window = segments.BufferedFile(machine.disk, path)
        assert find_record(window, 0, salt=salt, chain=1) == distance
        assert find_record(window, distance + 1, salt=salt, chain=1) == -1


# -- Stale records in reused space are not replayed ------------------------------------


def check_stale_records():
    """Check that an older segment's records after the end of the WAL are truncated."""
    machine = StorageFixture(segment_bytes=250).open()
    machine.save(state(), entries(1, 3))
    machine.save(state(), entries(4, 6))
    machine.save(state(commit=1), entries(7, 7))
    machine.save(state(commit=2), entries(8, 8))
    old, path = machine.segments()
    old_data = bytes(machine.bytes_of(old))
    starts = offsets(machine.bytes_of(path))
    assert starts[-1] < len(old_data)
    machine.bytes_of(path).extend(old_data[starts[-1] :])
    last_old = old_data[offsets(old_data)[1] :]
    same_place = bytes(machine.bytes_of(path)[: starts[1]]) + last_old
    check_truncated(machine, path, 8, starts[-1])
    for index in (4, 5):
        assert [item.term for item in machine.recovered.entries if item.index == index]
    other = StorageFixture(segment_bytes=250).open()
    other.save(state(), entries(1, 3))
    other.save(state(), entries(4, 6))
    other.save(state(commit=1), entries(7, 7))
    other.set_bytes(path, same_place)
    check_truncated(other, path, 7, starts[1])


def test_stale_records_in_reused_disk_space_are_not_replayed():
    check_stale_records()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_accepting_wal_records_left_over_from_another_segment_is_caught(
    monkeypatch,
):
    whole = decode_record_header

    def unsalted(data, salt):
        return whole(data, struct.unpack_from("<I", data)[0]) if len(data) > 3 else None

    monkeypatch.setattr(segments, "decode_record_header", unsalted)
    with pytest.raises((AssertionError, StorageError)):
        check_stale_records()


# -- The checksum covers the headers and the order of records --------------------------


def votes():
    """Return a WAL of vote records, each of which looks plausible at any position."""
    machine = StorageFixture().open()
    for term in (1, 2, 3, 4):
        machine.save(state(term=term, vote=term))
    (path,) = machine.segments()
    data = bytes(machine.bytes_of(path))
    starts = offsets(data)
    chunks = [data[a:b] for a, b in pairwise(starts)]
    return machine, path, data[:SEGMENT_HEADER_BYTES], chunks


def check_order():
    for spoil in (
        lambda p: [p[0], p[2], p[1], p[3]],  # swapped
        lambda p: [p[0], p[1], p[3], p[2]],
        lambda p: [p[0], p[1], p[1], p[2], p[3]],  # repeated
        lambda p: [*p, p[3]],
        lambda p: [*p, p[0]],
        lambda p: [p[0], p[2], p[3]],  # dropped
        lambda p: p[1:],
        lambda p: p[3:],
        lambda p: [p[0], p[1], p[3]],
        lambda p: [p[0][:40], p[1], p[2], p[3]],  # part of one dropped
        lambda p: [p[0], p[1], p[2][:40], p[3]],
        lambda p: [p[0], b"1234567", p[1], p[2], p[3]],  # junk inserted
    ):
        machine, path, head, chunks = votes()
        machine.set_bytes(path, head + b"".join(spoil(chunks)))
        check_startup_fails(machine, path)


def check_header_is_covered():
    """Check that changing any header byte fails startup if a valid record follows."""
    machine, path, head, chunks = votes()
    for at in range(RECORD_HEADER_BYTES):
        machine, path, head, chunks = votes()
        bad = bytearray(chunks[1])
        bad[at] ^= 0xFF
        machine.set_bytes(path, head + chunks[0] + bytes(bad) + chunks[2] + chunks[3])
        check_startup_fails(machine, path, len(head) + len(chunks[0]))


def test_record_crc_detects_a_changed_header_and_reordered_records():
    check_order()
    check_header_is_covered()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_not_chaining_record_crcs_is_caught(monkeypatch):
    def unchained(self, offset):
        head = self.window.read_at(offset, RECORD_HEADER_BYTES)
        return decode_record_header(head, self.salt)

    monkeypatch.setattr(SegmentReader, "_next_header", unchained)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_order()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_skipping_the_header_crc_is_caught(monkeypatch):
    def careless(data, salt):
        if len(data) != RECORD_HEADER_BYTES:
            return None
        fields = records._RECORD.unpack_from(data)
        if fields[0] != salt:
            return None
        return records.RecordHeader(*fields[1:4], *fields[5:], crc32(data[:28]))

    monkeypatch.setattr(segments, "decode_record_header", careless)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_header_is_covered()


def test_swapped_wal_segments_fail_startup():
    machine = StorageFixture(segment_bytes=1).open()
    for index in range(1, 5):
        machine.save(state(), entries(index, index))
    _, second, third, _ = machine.segments()
    two, three = bytes(machine.bytes_of(second)), bytes(machine.bytes_of(third))
    machine.set_bytes(second, three)
    machine.set_bytes(third, two)
    check_startup_fails(machine, second, 0)


def test_segment_from_another_wal_fails_startup():
    """The segment has the right member, sequence and index, but another predecessor."""
    machines = [StorageFixture(segment_bytes=1).open() for _ in range(2)]
    for number, machine in enumerate(machines):
        machine.save(state(), (entry(1, data=b"%d" % number),))
        machine.save(state(), entries(2, 2))
        machine.save(state(), entries(3, 3))
    one, other = machines
    _, second, _ = one.segments()
    one.set_bytes(second, other.bytes_of(second))
    check_startup_fails(one, second, 0)
    assert one.segments()[0].startswith(WAL)
