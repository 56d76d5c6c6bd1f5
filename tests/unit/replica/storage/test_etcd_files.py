"""etcd data directories are recognized, rejected and left unchanged."""

import pytest

from kvd.errors import StorageError
from kvd.features.backup.directory.data_dir_copy import back_up
from kvd.replica.storage.data_dir import DataDir, StorageSettings
from tests.unit.replica.storage.fakes import FakeDisk, StorageFixture, entries, state

# The first bytes of two WAL files from etcd 3.4.23: an initial and a later segment.
FIRST = bytes.fromhex("0400000000000084080410000000000020")
LATER = bytes.fromhex("0800000000000000080410bb81c7fc0500")
NAME = f"{0:016x}-{0:016x}.wal"


def with_files(files):
    disk = FakeDisk()
    for path, data in files.items():
        disk.make_directory(path.rpartition("/")[0])
        disk.create(path).append(data)
    return disk


def rejected_path(disk, wal_dir=""):
    settings = StorageSettings(data_dir="/data", wal_dir=wal_dir)
    directories, calls = set(disk.directories), len(disk.calls)
    with pytest.raises(StorageError, match="this is etcd data") as caught:
        DataDir(disk, settings).open()
    backup = StorageSettings(data_dir="/backup")
    with pytest.raises(StorageError, match="this is etcd data"):
        list(
            back_up(
                disk,
                member=settings,
                backup=backup,
                identity=None,
                random_bytes=bytes,
                pause=lambda _: None,
            )
        )
    assert set(disk.directories) == directories
    assert len(disk.calls) == calls
    assert not disk.locks
    return caught.value.path


@pytest.mark.parametrize("head", [FIRST, LATER])
def test_etcd_wal_file_is_recognized(head):
    path = f"/data/member/wal/{NAME}"
    assert rejected_path(with_files({path: head})) == path


def test_etcd_database_is_recognized_without_its_wal():
    assert (
        rejected_path(with_files({"/data/member/snap/db": b"x"}))
        == "/data/member/snap/db"
    )


def test_separate_etcd_wal_directory_is_recognized():
    path = f"/log/{NAME}"
    assert rejected_path(with_files({"/log/0.tmp": b"", path: FIRST}), "/log") == path


def test_stray_etcd_database_does_not_block_an_existing_kvd_member():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 1))
    machine.disk.create("/data/member/snap/db")
    machine.reopen()
    assert len(machine.recovered.entries) == 1
