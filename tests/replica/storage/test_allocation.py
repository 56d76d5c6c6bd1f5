"""Space allocated ahead in the log: what lies behind the last record, and when it goes."""

import errno
from itertools import pairwise, product

import pytest

from kvd.errors import StorageError
from kvd.replica.storage import segments
from kvd.replica.storage.records import SEGMENT_HEADER_BYTES
from tests.replica.storage.fakes import SECTOR, StorageFixture, entries, state

AHEAD = 500


def end(machine):
    """The end of the records in a machine's first segment."""
    return SEGMENT_HEADER_BYTES + machine.persistence.log.written_bytes


def preallocated_wal(**settings):
    """A log of three saves with space behind them, where each begins, and their end."""
    machine = StorageFixture(**{"ahead_bytes": AHEAD} | settings).open()
    starts = [end(machine)]
    for index in (1, 2, 3):
        machine.save(state(commit=index - 1), entries(index, index))
        starts.append(end(machine))
    return machine, machine.segments()[0], starts


def check_recovers(machine, last):
    """All entries up to that index are there, and the log goes on."""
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


# -- the rule ---------------------------------------------------------------------------


def test_unused_space_is_the_end_of_the_log_and_no_damage():
    machine, path, starts = preallocated_wal()
    assert not any(machine.bytes_of(path)[starts[-1] :])
    assert len(machine.bytes_of(path)) > starts[-1]
    machine.reopen()
    assert machine.recovered.notes == ()
    check_recovers(machine, 3)
    assert machine.segments() == [path]


def test_any_sectors_of_the_last_record_may_be_missing():
    """Later ones may have reached the disk, and earlier ones not."""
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


def test_damage_and_zeros_before_a_good_record_are_no_end():
    check_corruption_is_rejected()


def test_zeros_that_are_taken_for_the_end_at_once_are_noticed(monkeypatch):
    monkeypatch.setattr(segments, "is_unused", lambda *_: True)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_corruption_is_rejected()


def test_a_corrupt_body_is_rejected_whatever_follows_it():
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


def test_zeros_are_looked_through_to_the_end_of_a_long_file():
    machine, path, starts = preallocated_wal()
    machine.bytes_of(path)[starts[-1] - 1] ^= 1
    machine.bytes_of(path).extend(bytes(3_000_000) + b"\1")
    check_startup_fails(machine, path, starts[-2])


def test_a_segment_before_the_last_has_no_unused_space():
    machine, path, starts = preallocated_wal(segment_bytes=300)
    machine.save(None, entries(4, 4))
    assert len(machine.segments()) == 2
    size = len(machine.bytes_of(path))
    assert size > starts[-1]
    machine.bytes_of(path).extend(bytes(10))
    check_startup_fails(machine, path, size)


# -- when it is allocated, and given back ---------------------------------------------------


def test_space_is_allocated_before_a_record_that_would_not_fit():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    save = [("append", "wal"), ("sync", "wal")]
    allocate = ("allocate", "wal")
    assert calls(machine, lambda: machine.save(state())) == [allocate, *save]
    seen = [calls(machine, lambda: machine.save(state())) for _ in range(20)]
    assert {tuple(each) for each in seen} == {tuple(save), (allocate, *save)}
    assert 1 < seen.count([allocate, *save]) < 5


def test_a_segment_is_cut_to_its_records_before_it_is_sealed():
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


def test_a_clean_end_leaves_no_unused_space():
    """So that a kvd without this rule reads it, too."""
    machine, path, _ = preallocated_wal()
    machine.close()
    assert len(machine.bytes_of(path)) == end(machine)
    check_recovers(machine, 3)


def test_a_file_system_that_cannot_allocate_is_asked_once_a_segment():
    machine = StorageFixture(ahead_bytes=AHEAD, segment_bytes=300)
    machine.disk.allocates = False
    machine.open()
    for index in range(1, 11):
        machine.save(state(), entries(index, index))
    asked = [path for call, path in machine.disk.calls if call == "allocate"]
    assert asked == machine.segments()
    check_recovers(machine, 10)


def test_a_disk_too_full_to_allocate_takes_records_while_they_fit():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    machine.disk.capacity = machine.disk.used + AHEAD // 2
    machine.save(state(), entries(1, 1))
    machine.save(state(), entries(2, 2))
    with pytest.raises(StorageError, match="No space left"):
        machine.save(state(), entries(3, 9))
    machine.disk.capacity = 1 << 40
    check_recovers(machine, 2)


def test_an_allocation_that_fails_otherwise_is_final():
    machine = StorageFixture(ahead_bytes=AHEAD).open()
    machine.disk.failing = {"allocate": OSError(errno.EIO, "Input/output error")}
    for expected in ("Input/output error", "after an earlier failure"):
        with pytest.raises(StorageError, match=expected):
            machine.save(state(), entries(1, 1))
        machine.disk.failing = {}
