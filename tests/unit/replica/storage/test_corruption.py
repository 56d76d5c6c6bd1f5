"""Corruption at rest never makes a member start with less than it acknowledged."""

import contextlib
import errno
from itertools import combinations
from zlib import crc32

import pytest

from kvd.errors import CorruptionError, StorageError
from kvd.replica.storage.contents import read_contents
from kvd.replica.storage.records import RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES
from kvd.replica.storage.tail import find_flipped_bit
from tests.support.sizes import sized
from tests.unit.replica.storage.backup_helpers import run
from tests.unit.replica.storage.corruption_helpers import (
    LAST_SAVES,
    clone,
    corrupt_value,
    files,
    history,
    member,
    seal,
    started,
    with_snapshot,
)
from tests.unit.replica.storage.fakes import (
    SECTOR,
    WAL,
    StorageFixture,
    entries,
    entry,
    meta_at,
    seeded,
    state,
)
from tests.unit.replica.storage.tail_rule_helpers import offsets


def crash(machine):
    """Leave the last save unsealed."""


ENDS = {"crash": crash, "crash when idle": seal, "clean stop": StorageFixture.close}


def backed_up(machine):
    """Return all entries that a backup would contain."""
    contents, _ = run(read_contents(machine.disk, machine.settings, pause=lambda _: 0))
    return b"".join(contents.snapshot_chunks()) + history(contents.entries)


def check_all_or_nothing(machine, expected, what):
    """
    Return whether the member starts. ``CorruptionError`` is reported with the remedy.
    """
    with contextlib.suppress(CorruptionError):
        assert backed_up(machine) == expected[0], what
    try:
        assert started(machine) == expected, what
    except CorruptionError:
        return False
    return True


def check_bit_flips(machine, *, stride):
    expected = started(clone(machine))
    outcomes = set()
    for path in files(machine):
        for at in range(0, len(machine.bytes_of(path)), stride):
            other = clone(machine)
            other.bytes_of(path)[at] ^= 1 << at % 7
            outcomes.add(check_all_or_nothing(other, expected, (path, at)))
    assert outcomes == {True, False}


@pytest.mark.parametrize(
    "stride", [pytest.param(1, marks=pytest.mark.slow), sized(29, small=87)]
)
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize(
    ("last_save", "settings"),
    [
        ("entry", {"ahead_bytes": 100}),
        ("vote", {"segment_bytes": 1 << 20}),
        ("zeros", {"segment_bytes": 1 << 20, "ahead_bytes": 100}),
    ],
)
def test_bit_flip_in_any_data_file_never_silently_loses_data(
    last_save, settings, end, stride
):
    machine = member(LAST_SAVES[last_save], **settings)
    ENDS[end](machine)
    check_bit_flips(machine, stride=stride)


def test_bit_flip_just_after_a_wal_rotation_never_silently_loses_data():
    machine = member(LAST_SAVES["vote"])
    machine.persistence.wal.cut()
    assert len(machine.bytes_of(machine.segments()[-1])) == SEGMENT_HEADER_BYTES
    check_bit_flips(machine, stride=sized(13, small=39))


def with_last_record_at(start, save):
    """Return a crashed member, and the path and end of its unsealed last record."""
    machine = StorageFixture(ahead_bytes=4 * SECTOR).open()
    overhead = SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + 50
    machine.save(state(), [entry(1, data=b"x" * (start - overhead))])
    (path,) = machine.segments()
    assert SEGMENT_HEADER_BYTES + machine.persistence.wal.written_bytes == start
    machine.save(*save)
    return machine, path, SEGMENT_HEADER_BYTES + machine.persistence.wal.written_bytes


@pytest.mark.parametrize("before_boundary", [0, 3, 20, 32, 50, 60, 68, 200])
def test_corrupt_vote_in_the_last_wal_record_is_not_mistaken_for_a_torn_write(
    before_boundary,
):
    """A vote ends in zeros, which may be all that it has in its last sector."""
    start = SECTOR - before_boundary
    machine, path, end = with_last_record_at(start, (state(7, vote=7), []))
    for at in range(start, end, sized(1, small=3)):
        other = clone(machine)
        other.bytes_of(path)[at] ^= 0x20
        with pytest.raises(CorruptionError, match="not a torn write"):
            other.recover()


def test_corrupt_bytes_in_the_last_wal_record_are_not_mistaken_for_a_torn_write():
    machine, path, end = with_last_record_at(500, (None, [entry(2, data=b"v" * 600)]))
    for at in range(500, end - 8, 5):
        other = clone(machine)
        other.bytes_of(path)[at : at + 8] = b"garbage!"
        with pytest.raises(CorruptionError, match="not a torn write"):
            other.recover()


def test_zeros_in_the_sector_of_a_valid_record_header_are_not_a_torn_write():
    start = SECTOR - RECORD_HEADER_BYTES - 40
    machine, path, _ = with_last_record_at(start, (None, [entry(2, data=b"v" * 600)]))
    machine.bytes_of(path)[SECTOR - 40 : SECTOR] = bytes(40)
    with pytest.raises(CorruptionError, match="not a torn write"):
        machine.reopen()


def test_copy_of_a_record_header_in_a_value_does_not_make_a_lost_header_corruption():
    machine, path, end = with_last_record_at(SECTOR, (state(2), []))
    data = machine.bytes_of(path)
    header = bytes(data[SECTOR : SECTOR + RECORD_HEADER_BYTES])
    machine.save(None, [entry(2, data=b"v" * SECTOR + header)])
    data[end : 2 * SECTOR] = bytes(2 * SECTOR - end)
    assert len(machine.reopen().recovered.entries) == 1


@pytest.mark.parametrize("before_boundary", [1, 3, 12, 22, 31, 32, 33, 60, SECTOR])
@pytest.mark.parametrize("value", [b"v" * 1100, b"v" + bytes(1100) + b"\1"])
def test_last_wal_record_is_truncated_if_any_of_its_sectors_were_not_written(
    before_boundary, value
):
    start = 2 * SECTOR - before_boundary
    machine, path, end = with_last_record_at(start, (None, [entry(2, data=value)]))
    sectors = range(SECTOR, end, SECTOR)
    for count in range(1, len(sectors) + 1):
        for lost in combinations(sectors, count):
            other = clone(machine)
            data = other.bytes_of(path)
            for sector in lost:
                first = max(sector, start)
                data[first : sector + SECTOR] = bytes(sector + SECTOR - first)
            is_whole = data == machine.bytes_of(path)
            assert len(other.recover().entries) == 1 + is_whole


@pytest.mark.parametrize("end", ["crash when idle", "clean stop", "restart"])
@pytest.mark.parametrize("fill", [b"", b"\0", b"\xee"])
def test_zeroed_wal_record_known_to_be_fsynced_is_corruption_and_not_a_torn_write(
    end, fill
):
    machine = member(LAST_SAVES["entry"], segment_bytes=1 << 20)
    (path,) = machine.segments()
    starts = offsets(machine.bytes_of(path))
    ENDS.get(end, StorageFixture.reopen)(machine)
    for at in (SEGMENT_HEADER_BYTES, SECTOR, starts[-2], starts[-1] - 1):
        other = clone(machine)
        data = other.bytes_of(path)
        data[at:] = fill * (len(data) - at)
        for read in (backed_up, started):
            with pytest.raises(CorruptionError):
                read(other)


def test_bit_flip_after_the_last_saved_record_does_not_prevent_startup():
    for end in ENDS.values():
        machine, path, size = with_last_record_at(400, (state(2), []))
        end(machine)
        expected = started(clone(machine))
        for at in range(size, min(size + 60, len(machine.bytes_of(path)))):
            other = clone(machine)
            other.bytes_of(path)[at] ^= 4
            assert started(other) == expected


@pytest.mark.parametrize("last", [3, 5])
def test_bit_flip_in_a_record_covered_by_a_snapshot_does_not_prevent_startup(last):
    machine, path, starts = with_snapshot(3, last=last)
    expected = started(clone(machine))
    for at in range(SEGMENT_HEADER_BYTES, starts[4], sized(1, small=3)):
        other = clone(machine)
        other.bytes_of(path)[at] ^= 1 << at % 7
        assert backed_up(other) == expected[0]
        assert started(other) == expected
        (note,) = other.recovered.notes
        assert "skipped it because it is no longer needed" in note
        other.persistence.wal.cut()
        other.save(None, entries(last + 1, last + 1, term=4))
        assert other.reopen().recovered.entries == entries(4, last + 1, term=4)


def test_zeroing_all_records_covered_by_a_snapshot_does_not_prevent_startup():
    machine, path, starts = with_snapshot(3, last=5)
    expected = started(clone(machine))
    machine.bytes_of(path)[starts[0] : starts[4]] = bytes(starts[4] - starts[0])
    assert started(machine) == expected


@pytest.mark.parametrize("index", [4, 5])
def test_corrupt_record_after_the_snapshot_prevents_startup(index):
    machine, path, starts = with_snapshot(3, last=5)
    corrupt_value(machine, index)
    with pytest.raises(CorruptionError) as caught:
        machine.recover()
    assert (caught.value.path, caught.value.offset) == (path, starts[index])


@pytest.mark.source_only("patches compiled code")
def test_startup_fails_if_the_only_wal_record_that_holds_the_vote_is_corrupt():
    """kvd 1.0 did not restate the hard state after a snapshot."""
    machine = StorageFixture().open()
    machine.save(state(4, vote=9), entries(1, 1, term=4))
    machine.save(None, entries(2, 3, term=4))
    machine.persistence.record_snapshot_in_wal = lambda meta: None
    machine.write_snapshot(meta_at(2, 4))
    corrupt_value(machine, 1)
    with pytest.raises(CorruptionError):
        machine.reopen()


@pytest.mark.parametrize("segment_bytes", [1, 1 << 20])
def test_corrupt_record_that_overwrote_earlier_entries_prevents_startup(segment_bytes):
    machine = StorageFixture(segment_bytes=segment_bytes).open()
    machine.save(state(1), entries(1, 3))
    machine.save(state(2), entries(3, 3, term=2))
    machine.save(state(2, commit=3), entries(4, 4, term=2))
    corrupt_value(machine, 3)
    with pytest.raises(CorruptionError):
        machine.reopen()


@pytest.mark.parametrize(
    "last", [entry(3), entry(2, term=2)], ids=["appended", "replacing"]
)
def test_corrupt_last_entry_before_an_empty_segment_prevents_startup(last):
    """Only the next segment's header shows that the corrupt record held an entry."""
    machine = StorageFixture().open()
    machine.save(state(2), entries(1, 2))
    machine.save(None, [last])
    machine.persistence.wal.cut()
    path = corrupt_value(machine, last.index)
    with pytest.raises(CorruptionError) as caught:
        machine.reopen()
    assert caught.value.path == path


def test_corrupt_end_marker_is_skipped_if_the_next_segment_continues_the_log():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 2))
    machine.persistence.wal.cut()
    machine.save(None, entries(3, 3))
    machine.bytes_of(machine.segments()[0])[-1] ^= 3
    assert machine.reopen().recovered.entries == entries(1, 3)


def test_stale_record_at_its_own_offset_does_not_follow_a_rewritten_record():
    old, new = StorageFixture().open(), StorageFixture().open()  # with the same salt
    old.save(state(), [entry(1, data=b"old")])
    old.save(None, entries(2, 2))
    new.save(state(), [entry(1, data=b"new")])
    (path,) = new.segments()
    new.bytes_of(path).extend(old.bytes_of(path)[len(new.bytes_of(path)) :])
    with pytest.raises(CorruptionError, match="does not follow the previous one"):
        new.reopen()


def test_corrupt_entry_at_the_snapshot_leaves_the_term_of_later_entries_intact():
    machine = StorageFixture().open()
    machine.save(state(2), entries(1, 2))
    machine.save(None, entries(3, 3, term=2))
    machine.write_snapshot(meta_at(2))
    corrupt_value(machine, 2)
    machine.reopen().persistence.wal.cut()  # The new header records the last term.
    machine.write_snapshot(meta_at(3, term=2))
    assert machine.reopen().recovered.snapshot.index == 3


def test_error_names_the_first_of_several_corrupt_records():
    machine, _, starts = with_snapshot(3, last=5)
    for index in (4, 5):
        corrupt_value(machine, index)
    with pytest.raises(CorruptionError) as caught:
        machine.recover()
    assert caught.value.offset == starts[4]


def test_commit_of_a_corrupt_entry_that_a_snapshot_covers_does_not_prevent_startup():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 2))
    machine.save(state(commit=2))
    machine.write_snapshot(meta_at(2))
    machine.save(None, entries(3, 3))
    corrupt_value(machine, 2)
    assert machine.reopen().recovered.entries == entries(3, 3)


def test_leaders_snapshot_of_committed_entries_makes_their_corruption_harmless():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 2))
    machine.save(state(commit=2), entries(3, 3))
    machine.write_snapshot(meta_at(2), received=True)
    machine.persistence._snapshots.install_received_snapshot(meta_at(2))
    corrupt_value(machine, 2)
    assert machine.reopen().recovered.entries == entries(3, 3)


@pytest.mark.parametrize("is_adopted", [False, True])
def test_corrupt_wal_records_are_ignored_once_a_leaders_snapshot_has_replaced_them(
    is_adopted,
):
    machine = StorageFixture().open()
    for index in (1, 2, 3):
        machine.save(state(), entries(index, index))
    meta = meta_at(2, term=2)
    machine.write_snapshot(meta, received=True)
    corrupt_value(machine, 2)
    if is_adopted:
        corrupt_value(machine, 3)
        machine.save(state(2, commit=2), (), meta)
        assert machine.reopen().recovered.entries == ()
    else:
        machine.persistence._snapshots.install_received_snapshot(meta)
        with pytest.raises(CorruptionError):
            machine.reopen()


def test_bit_flip_in_an_older_snapshot_does_not_prevent_startup():
    machine = member(LAST_SAVES["entry"])
    expected = started(clone(machine))
    older = min(path for path in files(machine) if path.endswith(".snap"))
    for at in range(len(machine.bytes_of(older))):
        other = clone(machine)
        other.bytes_of(older)[at] ^= 2
        assert started(other) == expected


def seals(machine):
    return [name for name in machine.disk.list(WAL) if ".seal" in name]


def test_recording_the_fsynced_wal_position_takes_one_rename_and_only_if_it_changed():
    machine = member(LAST_SAVES["entry"])
    machine.disk.calls.clear()
    seal(machine)
    seal(machine)
    (name,) = seals(machine)
    assert machine.disk.calls == [("rename", f"{WAL}/{name}")]
    assert name.endswith(".tmp"), "kvd 1.0 rejects other unknown names"


def test_recording_the_fsynced_wal_position_is_skipped_while_a_wal_write_is_pending():
    machine = member(LAST_SAVES["entry"])
    machine.persistence.save(state(3), (), None)
    assert machine.persistence.write_sync_marker().called
    assert len(machine.worker.jobs) == 1


def test_file_that_records_the_fsynced_wal_position_is_recreated_if_deleted():
    machine = member(LAST_SAVES["entry"])
    machine.disk.remove(f"{WAL}/{seals(machine)[0]}")
    seal(machine)
    assert len(seals(machine)) == 1


def test_recording_the_fsynced_wal_position_ignores_a_full_disk_but_not_io_errors():
    machine = member(LAST_SAVES["entry"])
    machine.disk.failing["rename"] = OSError(errno.ENOSPC, "No space left on device")
    seal(machine)
    machine.disk.failing["rename"] = OSError(errno.EIO, "Input/output error")
    with pytest.raises(StorageError, match="Input/output error"):
        seal(machine)


def test_crc_mismatch_locates_one_flipped_bit_and_never_reports_two_flips_as_one():
    data = seeded(1).randbytes(100)
    for bit in range(8 * len(data)):
        changed = bytearray(data)
        changed[bit // 8] ^= 1 << bit % 8
        assert find_flipped_bit(bytes(changed), crc32(data)) == bit
        changed[(bit // 8 + 7) % len(data)] ^= 1
        assert find_flipped_bit(bytes(changed), crc32(data)) == -1
