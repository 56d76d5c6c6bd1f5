"""WAL preallocation, and how recovery treats the unused space."""

import errno
from itertools import count, pairwise, product

import pytest

from kvd.errors import StorageError
from kvd.replica.storage import segments
from kvd.replica.storage.records import SEGMENT_HEADER_BYTES
from tests.unit.replica.storage.fakes import SECTOR, StorageFixture, entries, state

AHEAD = 500


def end(machine):
    """Return the offset at which the records in the first WAL segment end."""
    return SEGMENT_HEADER_BYTES + machine.persistence.wal.written_bytes


def preallocated_wal(**settings):
    """
    Return a storage with three preallocated saves, its segment and the record offsets.
    """
    machine = StorageFixture(**{"ahead_bytes": AHEAD} | settings).open()
    starts = [end(machine)]
    for index in (1, 2, 3):
        machine.save(state(commit=index - 1), entries(index, index))
        starts.append(end(machine))
    return machine, machine.segments()[0], starts


def check_recovers(machine, last):
    """
    Check that entries up to ``last`` are recovered, and that the WAL accepts more.
    """
    machine.reopen()
    assert machine.recovered.entries == entries(1, last)
    machine.save(None, entries(last + 1, last + 1))
    machine.reopen()
    assert machine.recovered.entries == entries(1, last + 1)


def check_startup_fails(machine, path, offset):
    machine.disk.restart()
    before = bytes(machine.bytes_of(path))
    with pytest.raises(StorageError) as caught:
        machine.open()
    assert (caught.value.path, caught.value.offset) == (path, offset)
    assert bytes(machine.bytes_of(path)) == before


def calls(machine, action):
    machine.disk.calls.clear()
    action()
    return [(call, path[-3:]) for call, path in machine.disk.calls]


# -- Recovery --------------------------------------------------------------------------


def test_unused_preallocated_wal_space_is_not_reported_as_corruption():
    machine, path, starts = preallocated_wal()
    assert not any(machine.bytes_of(path)[starts[-1] :])
    assert len(machine.bytes_of(path)) > starts[-1]
    machine.reopen()
    assert machine.recovered.notes == ()
    check_recovers(machine, 3)
    assert machine.segments() == [path]


def test_last_wal_record_is_discarded_if_any_of_its_disk_sectors_were_not_written():
    """Later sectors may have reached the disk although earlier ones did not."""
    machine, path, starts = preallocated_wal()
    whole = bytes(machine.bytes_of(path))
    first, last = starts[-2:]
    edges = [first, *range((first // SECTOR + 1) * SECTOR, last, SECTOR), last]
    for arrived in product((True, False), repeat=len(edges) - 1):
        machine, _, _ = preallocated_wal()
        data = bytearray(whole)
        for (at, upto), there in zip(pairwise(edges), arrived, strict=True):
            if not there:
                data[at:upto] = bytes(upto - at)
        machine.set_bytes(path, data)
        machine.reopen()
        assert len(machine.recovered.notes) == (bytes(data) != whole and any(arrived))
        check_recovers(machine, 3 if bytes(data) == whole else 2)


def check_corruption_is_rejected():
    machine, path, starts = preallocated_wal()
    whole = bytes(machine.bytes_of(path))
    for start, upto in pairwise(starts[:-1]):
        for at in range(start, upto):
            machine.set_bytes(path, whole[:at] + b"\xff" + whole[at + 1 :])
            check_startup_fails(machine, path, start)
        for at in range(start, upto, 8):
            zeros = bytes(upto - at)
            machine.set_bytes(path, whole[:at] + zeros + whole[upto:])
            check_startup_fails(machine, path, start)


def test_corrupt_or_zeroed_wal_record_followed_by_a_valid_one_fails_startup():
    check_corruption_is_rejected()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_treating_any_zeros_as_the_wal_end_is_caught(monkeypatch):
    monkeypatch.setattr(segments, "has_only_zeros_from", lambda *_: True)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_corruption_is_rejected()


def test_corrupt_record_body_fails_startup_regardless_of_the_bytes_after_it():
    machine, path, starts = preallocated_wal()
    whole = bytearray(machine.bytes_of(path))
    whole[starts[-1] - 1] ^= 1
    for at in (starts[-1], starts[-1] + 100, len(whole) - 1):
        data = whole.copy()
        data[at] = 1
        machine.set_bytes(path, data)
        check_startup_fails(machine, path, starts[-2])
    machine.set_bytes(path, whole)
    check_startup_fails(machine, path, starts[-2])


def test_invalid_wal_record_followed_by_zeros_and_then_stray_data_fails_startup():
    machine, path, starts = preallocated_wal()
    machine.bytes_of(path)[starts[-1] - 1] ^= 1
    machine.bytes_of(path).extend(bytes(3_000_000) + b"\1")
    check_startup_fails(machine, path, starts[-2])


def test_only_the_last_wal_segment_has_unused_preallocated_space():
    machine, path, starts = preallocated_wal(segment_bytes=300)
    machine.save(None, entries(4, 4))
    assert len(machine.segments()) == 2
    size = len(machine.bytes_of(path))
    assert size > starts[-1]
    machine.bytes_of(path).extend(bytes(10))
    check_startup_fails(machine, path, size)


# -- Allocating and truncating ---------------------------------------------------------


def test_more_wal_space_is_preallocated_before_writing_a_record_that_would_not_fit():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    save = [("append", "wal"), ("sync", "wal")]
    allocate = ("allocate", "wal")
    assert calls(machine, lambda: machine.save(state())) == [allocate, *save]
    seen = [calls(machine, lambda: machine.save(state())) for _ in range(20)]
    assert {tuple(item) for item in seen} == {tuple(save), (allocate, *save)}
    assert 1 < seen.count([allocate, *save]) < 5


def test_wal_space_is_not_preallocated_while_records_are_large():
    machine = StorageFixture(ahead_bytes=AHEAD, large_record_bytes=200).open()
    indexes = count(1, 20)

    def allocations(*, large_every):
        machine.disk.calls.clear()
        for number in range(1, 31):
            first = next(indexes) if large_every and not number % large_every else 0
            machine.save(state(), entries(first, first + 19) if first else ())
        return [call for call, _ in machine.disk.calls].count("allocate")

    assert allocations(large_every=0) > 1
    allocations(large_every=1)
    assert allocations(large_every=2) == 0, "small records in between change nothing"
    assert allocations(large_every=0) > 1
    check_recovers(machine, next(indexes) - 1)


def test_unused_preallocated_space_is_truncated_before_a_wal_segment_is_rotated():
    machine, _, _ = preallocated_wal(segment_bytes=300)
    made = calls(machine, lambda: machine.save(None, entries(4, 4)))
    at = made.index(("trim", "wal"))
    assert ("sync", "tmp") in made[:at]
    assert made[at + 1 :] == [
        ("append", "wal"),
        ("sync", "wal"),
        ("close", "wal"),
        ("rename", "wal"),
        ("sync_directory", "wal"),
        ("allocate", "wal"),
        ("append", "wal"),
        ("sync", "wal"),
    ]
    check_recovers(machine, 4)


def test_clean_shutdown_leaves_no_preallocated_space():
    """Releases that predate preallocation can then read the WAL."""
    machine, path, _ = preallocated_wal()
    machine.close()
    assert len(machine.bytes_of(path)) == end(machine)
    check_recovers(machine, 3)


def test_unsupported_preallocation_is_attempted_only_once_per_wal_segment():
    machine = StorageFixture(ahead_bytes=AHEAD, segment_bytes=300)
    machine.disk.allocates = False
    machine.open()
    for index in range(1, 11):
        machine.save(state(), entries(index, index))
    requested = [path for call, path in machine.disk.calls if call == "allocate"]
    assert requested == machine.segments()
    check_recovers(machine, 10)


def test_disk_too_full_to_preallocate_still_accepts_records_that_fit():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    machine.disk.capacity = machine.disk.used + AHEAD // 2
    machine.save(state(), entries(1, 1))
    machine.save(state(), entries(2, 2))
    with pytest.raises(StorageError, match="No space left"):
        machine.save(state(), entries(3, 9))
    machine.disk.capacity = 1 << 40
    check_recovers(machine, 2)


def test_io_error_during_preallocation_is_fatal():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    machine.disk.failing = {"allocate": OSError(errno.EIO, "Input/output error")}
    for expected in ("Input/output error", "after an earlier failure"):
        with pytest.raises(StorageError, match=expected):
            machine.save(state(), entries(1, 1))
        machine.disk.failing = {}
