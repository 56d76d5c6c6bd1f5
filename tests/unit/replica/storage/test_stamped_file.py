"""A data directory tells copies from changes that leave its files in place."""

import errno
import os
import shutil

import pytest

from kvd.base.disk import RealDisk
from kvd.replica.storage.data_dir import DataDir, StorageSettings
from tests.unit.replica.storage.fakes import DATA_DIR, FakeDisk, StorageFixture

subclasses_the_disk = pytest.mark.source_only("subclasses compiled code")


def data_at(path, disk=None):
    return DataDir(disk or RealDisk(), StorageSettings(data_dir=str(path)))


def copy(source, target):
    """Copy a tree, and repeat that until the file system's clock has advanced."""
    birth_time_ns = RealDisk().birth_time_ns
    while True:
        shutil.copytree(source, target)
        old, new = (birth_time_ns(f"{it}/member/born") for it in (source, target))
        assert old
        if old != new:
            return target
        shutil.rmtree(target)


@pytest.fixture
def original(tmp_path):
    if not RealDisk().birth_time_ns(str(tmp_path)):
        pytest.skip("this file system has no birth times")
    (tmp_path / "data/member").mkdir(parents=True)
    (tmp_path / "data/member/identity").touch()
    data_at(tmp_path / "data").mark_original()
    return tmp_path / "data"


class FailingDisk(RealDisk):
    def __init__(self, number):
        super().__init__()
        self.number = number

    def create(self, path):
        raise OSError(self.number, os.strerror(self.number), path)


def test_copy_is_recognized_until_it_is_marked(original, tmp_path):
    copied = data_at(copy(original, tmp_path / "copy"))
    assert copied.is_copy()
    copied.mark_original()
    assert not copied.is_copy()


def test_new_owner_mode_name_and_hard_links_do_not_make_a_copy(original, tmp_path):
    for path in original.rglob("*"):
        os.chown(path, os.getuid(), os.getgid())
        path.chmod(0o770)
    renamed = original.rename(tmp_path / "renamed")
    linked = shutil.copytree(renamed, tmp_path / "linked", copy_function=os.link)
    assert not data_at(renamed).is_copy()
    assert not data_at(linked).is_copy()


def test_copy_without_the_stamp_passes_for_the_original(original, tmp_path):
    """This is a move by the manual's steps, or the data of an earlier release."""
    moved = copy(original, tmp_path / "moved")
    (moved / "member/born").unlink()
    assert not data_at(moved).is_copy()


@subclasses_the_disk
def test_file_system_without_birth_times_has_no_copies(original, tmp_path):
    class TimelessDisk(RealDisk):
        def birth_time_ns(self, path):
            return 0

    assert not data_at(copy(original, tmp_path / "copy"), TimelessDisk()).is_copy()


@subclasses_the_disk
def test_file_system_that_changes_birth_times_at_a_rename_has_no_copies(original):
    class TunnelingDisk(RealDisk):
        def birth_time_ns(self, path):
            return super().birth_time_ns(path) and len(path)

    data = data_at(original, TunnelingDisk())
    data.mark_original()
    assert not data.is_copy()


@subclasses_the_disk
def test_copy_on_a_full_disk_is_a_copy_only_once(original, tmp_path):
    copied = data_at(copy(original, tmp_path / "copy"), FailingDisk(errno.ENOSPC))
    copied.mark_original()
    assert not copied.is_copy()


@subclasses_the_disk
def test_original_on_a_full_disk_keeps_its_stamp(original, tmp_path):
    data_at(original, FailingDisk(errno.ENOSPC)).mark_original()
    assert data_at(copy(original, tmp_path / "copy")).is_copy()


@subclasses_the_disk
def test_failing_disk_is_reported(original):
    with pytest.raises(OSError, match="Input/output"):
        data_at(original, FailingDisk(errno.EIO)).mark_original()


@pytest.mark.parametrize("is_copy", [False, True])
def test_clean_stop_renews_only_the_stamp_of_an_original(is_copy):
    class DatedDisk(FakeDisk):
        def birth_time_ns(self, path):
            return id(self.inode(path)) if self.exists(path) else 0

    machine, path = StorageFixture(DatedDisk()).open(), f"{DATA_DIR}/member/born"
    machine.do(machine.persistence.mark_original())
    if is_copy:
        machine.set_bytes(path, b"1\n")
    before = machine.disk.inode(path)
    machine.close()
    assert (machine.disk.inode(path) is before) == is_copy
    assert machine.do(machine.reopen().persistence.is_copy()) == is_copy
