"""Reading entries back from the WAL of a running member."""

import errno
from random import Random

import pytest

from kvd.errors import StorageError
from kvd.replica.storage.wal_index import EXTENT_BYTES, EXTENT_ENTRIES
from tests.support.internal_sizes import with_drawn_sizes
from tests.support.sizes import random_runs
from tests.unit.replica.storage.fakes import (
    StorageFixture,
    entries,
    entry,
    meta_at,
    state,
)


def read(machine, first, last):
    return machine.do(machine.persistence.read_entries(first, last))


@pytest.mark.parametrize("seed", range(random_runs(10)))
@with_drawn_sizes
def test_wal_reads_match_a_list_through_overwrites_rotations_and_restarts(seed):
    random, log, term = Random(seed), [], 1
    machine = StorageFixture(segment_bytes=random.choice((1, 700, 1 << 20))).open()
    for _ in range(60):
        if random.random() < 0.3:
            term += 1
            del log[max(0, len(log) - random.randrange(12)) :]
        added = entries(len(log) + 1, len(log) + random.randint(1, 6), term)
        machine.save(state(term), added)
        log += added
        if random.random() < 0.1:
            machine.reopen()
        first, last = sorted(random.choices(range(1, len(log) + 1), k=2))
        found = []
        while batch := read(machine, first + len(found), last):
            found += batch
        assert found == log[first - 1 : last]


@pytest.mark.parametrize(
    ("size", "count"), [(1, EXTENT_ENTRIES), (EXTENT_BYTES // 2, 2)]
)
def test_one_wal_read_is_bounded(size, count):
    machine = StorageFixture().open()
    for index in range(1, count + 2):
        machine.save(state(), [entry(index, data=bytes(size))])
    assert len(read(machine, 1, count + 1)) == count


def test_purged_entries_are_reported_as_missing():
    machine = StorageFixture(segment_bytes=1).open()
    for index in range(1, 5):
        machine.save(state(commit=index), [entry(index)])
    machine.write_snapshot(meta_at(2))
    machine.do(machine.persistence.compact(2))
    assert read(machine, 2, 4) == []
    assert read(machine, 3, 4) == [entry(3)]


def test_entries_that_a_leaders_snapshot_replaced_are_not_read():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 9))
    machine.write_snapshot(meta_at(5, term=2), received=True)
    machine.save(state(2, commit=5), entries(6, 7, 2), meta_at(5, term=2))
    assert read(machine, 4, 7) == []
    assert read(machine, 6, 9) == list(entries(6, 7, 2))


def test_size_of_entries_in_the_wal_is_estimated():
    machine = StorageFixture(segment_bytes=5000).open()
    for index in range(1, 31):
        machine.save(state(), [entry(index, data=bytes(1000))])
    assert 10_000 < machine.do(machine.persistence.measure_entries(8, 17)) < 11_000


def test_wal_read_detects_every_corrupt_or_missing_byte():
    machine = StorageFixture(ahead_bytes=0).open()
    (path,) = machine.segments()
    start = len(machine.bytes_of(path))
    machine.save(state(), [entry(1)])
    middle = len(machine.bytes_of(path))
    machine.save(state(), [entry(2)])
    intact = bytes(machine.bytes_of(path))
    variants = [intact[:middle] + intact[start:middle]]
    for at in range(start, len(intact)):
        flipped = bytes([intact[at] ^ 1])
        variants += [intact[:at], intact[:at] + flipped + intact[at + 1 :]]
    for data in variants:
        machine.set_bytes(path, data)
        with pytest.raises(StorageError, match="corrupt WAL record"):
            read(machine, 1, 2)


def test_failed_wal_read_leaves_the_storage_usable():
    machine = StorageFixture().open()
    machine.save(state(), [entry(1)])
    machine.disk.failing["read"] = OSError(errno.EIO, "Input/output error")
    with pytest.raises(StorageError, match="Input/output error"):
        read(machine, 1, 1)
    machine.save(state(), [entry(2)])
