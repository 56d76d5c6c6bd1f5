"""Storage postpones what it can while the process has no file descriptor."""

import errno
import os
from random import Random

import pytest

from kvd.base.fsync import fsync
from kvd.errors import OutOfDescriptors, StorageError
from tests.unit.replica.storage.fakes import (
    SNAP,
    WAL,
    StorageFixture,
    entries,
    meta_at,
    state,
)

NO_DESCRIPTOR = OSError(errno.EMFILE, "Too many open files")


@pytest.fixture
def storage():
    """Storage with three entries, each in its own WAL segment."""
    fixture = StorageFixture(segment_bytes=1, snapshots_keep=1).open()
    for index in (1, 2, 3):
        fixture.save(state(commit=index), entries(index, index))
    return fixture


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE])
def test_periodic_work_is_skipped_without_descriptors(storage, number):
    persistence, error = storage.persistence, OSError(number, os.strerror(number))
    storage.disk.failing = dict.fromkeys(["create", "read", "probe"], error)
    storage.do(persistence.probe_disk())
    storage.do(persistence.write_sync_marker())
    storage.do(persistence.enforce_budget(3))
    assert not persistence.repair_index
    assert not persistence.wal.is_sync_marker_current


def test_damage_is_found_by_the_check_after_a_skipped_one():
    storage = StorageFixture().open()
    storage.save(state(), entries(1, 1))
    data = storage.bytes_of(storage.segments()[-1])
    data[:] = bytes(len(data))
    storage.save(state(), entries(2, 2))
    storage.disk.failing["read"] = NO_DESCRIPTOR
    storage.do(storage.persistence.enforce_budget(2))
    storage.disk.failing.clear()
    storage.do(storage.persistence.enforce_budget(2))
    assert storage.persistence.repair_index == 2


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("call", ["create", "sync_directory"])
def test_wal_segment_keeps_growing_without_descriptors(storage, call, seed):
    before = storage.disk.list(WAL)
    storage.disk.failing[call] = NO_DESCRIPTOR
    for index in (4, 5):
        storage.save(None, entries(index, index))
    assert storage.disk.list(WAL) == before
    storage.disk.power_cut(Random(seed))
    assert tuple(storage.recover().entries) == entries(1, 5)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("is_retried", [False, True])
def test_shortage_after_sealing_a_segment_loses_nothing(storage, is_retried, seed):
    def rename(old, new):
        del storage.disk.rename
        storage.disk.rename(old, new)
        storage.disk.failing["sync_directory"] = NO_DESCRIPTOR

    storage.disk.rename = rename
    with pytest.raises(OutOfDescriptors):
        storage.save(None, entries(4, 4))
    assert storage.do(storage.persistence.enforce_budget(3)).wal_free_bytes
    storage.disk.failing.clear()
    if is_retried:
        storage.save(None, entries(4, 4))
    storage.disk.power_cut(Random(seed))
    assert tuple(storage.recover().entries) == entries(1, 4 if is_retried else 3)


def test_purge_deletes_no_second_segment_before_an_fsync(storage):
    storage.write_snapshot(meta_at(3))
    before = storage.segments()
    storage.disk.failing["sync_directory"] = NO_DESCRIPTOR
    for _ in range(2):
        storage.do(storage.persistence.compact(3))
        storage.do(storage.persistence.enforce_budget(3))
    assert storage.segments() == before[1:]
    assert not storage.persistence.repair_index
    storage.disk.failing.clear()
    storage.do(storage.persistence.compact(3))
    assert storage.segments() == before[-1:]


@pytest.mark.parametrize("index", [2, 3], ids=["replacement", "newer"])
@pytest.mark.parametrize("call", ["create", "sync_directory"])
def test_snapshot_without_descriptors_leaves_the_previous_one(storage, call, index):
    storage.write_snapshot(meta_at(2))
    before = storage.disk.list(SNAP)
    storage.disk.failing[call] = NO_DESCRIPTOR
    with pytest.raises(OutOfDescriptors, match="ulimit -n"):
        storage.write_snapshot(meta_at(index))
    assert storage.disk.list(SNAP) == before
    storage.disk.failing.clear()
    storage.write_snapshot(meta_at(3))


def test_quarantine_marker_that_cannot_be_written_is_logged(storage, log_lines):
    storage.disk.failing["create"] = NO_DESCRIPTOR
    with pytest.raises(OutOfDescriptors):
        storage.do(storage.persistence.quarantine("the state has diverged"))
    assert any("nothing prevents a restart" in line for line in log_lines)


def test_snapshot_that_cannot_be_opened_is_not_lost(storage):
    storage.write_snapshot(meta_at(3))
    storage.disk.failing["read"] = NO_DESCRIPTOR
    with pytest.raises(OutOfDescriptors):
        storage.read_snapshot()
    storage.disk.failing.clear()
    assert storage.read_snapshot() == (meta_at(3), b"content")


@pytest.mark.parametrize("directory", [WAL, SNAP])
def test_recovery_without_descriptors_reports_no_corruption(storage, directory):
    storage.write_snapshot(meta_at(2))
    storage.disk.restart()
    read = storage.disk.read

    def read_or_fail(path, offset, size):
        # The short reads that recognize etcd's files come first.
        if path.startswith(directory) and size > 64:
            raise NO_DESCRIPTOR
        return read(path, offset, size)

    storage.disk.read = read_or_fail
    with pytest.raises(OutOfDescriptors, match="ulimit -n"):
        storage.recover()


@pytest.mark.parametrize(
    "work",
    [
        lambda storage: storage.save(None, entries(4, 4)),
        lambda storage: storage.write_snapshot(meta_at(3)),
        lambda storage: storage.do(storage.persistence.compact(2)),
    ],
    ids=["rotation", "snapshot", "purge"],
)
def test_failed_fsync_is_fatal_even_if_it_blames_descriptors(storage, work):
    storage.write_snapshot(meta_at(2))
    with pytest.raises(OSError, match="Bad file descriptor") as failed:
        fsync(1 << 30)
    failed.value.errno = errno.EMFILE
    storage.disk.failing["sync_directory"] = failed.value
    with pytest.raises(StorageError):
        work(storage)
    storage.disk.failing.clear()
    with pytest.raises(StorageError, match="earlier failure"):
        storage.save(None, entries(4, 4))
