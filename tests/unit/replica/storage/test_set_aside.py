"""Setting data aside keeps every file, and never leaves usable leftovers."""

import errno
from itertools import count
from random import Random

import pytest

from kvd.errors import Quarantined, StorageError
from kvd.replica.storage.data_dir import DataDir, Identity, StorageSettings
from kvd.replica.storage.set_aside import (
    COPIES_MAX,
    set_aside_member_data,
    stored_cluster_id,
)
from kvd.testing.clock import SimulatedCrash
from kvd.testing.disk import SimulatedDisk

SETTINGS = StorageSettings(data_dir="/data", wal_dir="/wal")


def add_member(disk):
    data = DataDir(disk, SETTINGS)
    data.open()
    data.write_identity(Identity(1, 2))
    data.release_locks()
    for name in ("1.wal", "2.wal"):
        disk.create(f"/wal/{name}").sync()
    disk.sync_directory("/wal")
    return disk


def test_corrupt_data_stays_marked_unusable_if_power_fails_while_it_is_moved_aside():
    for operations in count():
        disk = add_member(SimulatedDisk(Random(operations)))
        disk.crash_after = operations
        try:
            set_aside_member_data(disk, SETTINGS, "corrupt")
            break
        except SimulatedCrash:
            disk.power_cut()
        if disk.exists("/data/member") and not disk.exists("/wal/1.wal"):
            with pytest.raises(Quarantined):
                DataDir(disk, SETTINGS).open()
    assert operations > 5
    assert disk.list("/wal/set-aside/1") == ["1.wal", "2.wal"]
    assert "identity" in disk.list("/data/set-aside/1")


def test_only_the_newest_numbered_copies_of_unusable_data_are_kept():
    disk = SimulatedDisk(Random(0))
    disk.make_directory("/data/set-aside/renamed")
    for _ in range(8 + COPIES_MAX):
        set_aside_member_data(add_member(disk), SETTINGS, "")
    assert disk.list("/data/set-aside") == ["10", "11", "9", "renamed"]
    assert disk.list("/wal/set-aside") == ["10", "11", "9"]


def test_interrupted_moves_do_not_count_as_copies_of_unusable_data():
    disk = SimulatedDisk(Random(0))
    first = set_aside_member_data(add_member(disk), SETTINGS, "")
    for number in range(2, 6):
        disk.make_directory(f"/wal/set-aside/{number}")
    set_aside_member_data(add_member(disk), SETTINGS, "")
    assert disk.exists(first)
    assert len(disk.list("/wal/set-aside")) == 6


def test_data_dir_in_use_by_another_process_is_not_moved_aside():
    disk = add_member(SimulatedDisk(Random(0)))
    DataDir(disk, SETTINGS).open()
    with pytest.raises(StorageError, match="in use"):
        set_aside_member_data(disk, SETTINGS, "")


def test_cluster_id_is_read_from_corrupt_member_data_if_its_identity_file_is_intact():
    disk = add_member(SimulatedDisk(Random(0)))
    DataDir(disk, SETTINGS).quarantine("corrupt")
    assert stored_cluster_id(disk, SETTINGS) == 2
    disk.remove("/data/member/identity")
    assert stored_cluster_id(disk, SETTINGS) is None
    disk.create("/data/member/identity").append(b"garbage")
    assert stored_cluster_id(disk, SETTINGS) is None


def test_moving_corrupt_data_aside_leaves_unrelated_files_in_the_wal_directory():
    disk = add_member(SimulatedDisk(Random(0)))
    disk.create("/wal/notes.txt").sync()
    set_aside_member_data(disk, SETTINGS, "corrupt")
    assert disk.exists("/wal/notes.txt")
    assert disk.list("/wal/set-aside/1") == ["1.wal", "2.wal"]


def test_disk_error_while_moving_corrupt_data_aside_is_reported_as_a_storage_error(
    monkeypatch,
):
    disk = add_member(SimulatedDisk(Random(0)))

    def fail(*_paths):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(SimulatedDisk, "rename", fail)
    with pytest.raises(StorageError, match="Input/output error"):
        set_aside_member_data(disk, SETTINGS, "corrupt")
    assert disk.exists("/data/member/identity")


def test_corrupt_data_without_a_separate_wal_directory_can_be_moved_aside():
    disk = SimulatedDisk(Random(0))
    settings = StorageSettings(data_dir="/data")
    data = DataDir(disk, settings)
    data.open()
    data.write_identity(Identity(1, 2))
    data.release_locks()
    assert "identity" in disk.list(set_aside_member_data(disk, settings, "corrupt"))
    assert DataDir(disk, settings).open() is None
