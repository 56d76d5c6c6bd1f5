"""The atomic file writer, under simulated power losses and on a real file system."""

import errno
import os
from random import Random

import pytest

from kvd.base.atomic_file import atomic_writer, replace_file
from kvd.base.disk import RealDisk
from kvd.testing.clock import SimulatedCrash
from kvd.testing.disk import SimulatedDisk

OLD = b"old"
# The large chunk is written before the block ends, and the last one only afterward.
CHUNKS = [b"first", b"x" * 70_000, b"last"]
NEW = b"".join(CHUNKS)

either_directory = pytest.mark.parametrize("is_shared", [False, True])


def disk_with_old_file(seed=0):
    disk = SimulatedDisk(Random(seed))
    disk.make_directory("/data")
    replace_file(disk, "/data/file", OLD)
    return disk


def write_new(disk, path="/data/file", *, is_shared=False):
    with atomic_writer(disk, path, is_shared=is_shared) as write:
        for chunk in CHUNKS:
            write(chunk)


def content(disk):
    return disk.read("/data/file", 0, 2 * len(NEW))


def fail_with(number):
    def fail(*arguments):
        raise OSError(number, os.strerror(number))

    return fail


@either_directory
def test_replaced_file_survives_a_power_loss(is_shared):
    for seed in range(20):
        disk = disk_with_old_file(seed)
        write_new(disk, is_shared=is_shared)
        disk.power_cut()
        assert content(disk) == NEW, f"seed {seed}"
        assert disk.list("/data") == ["file"], f"seed {seed}"


@either_directory
def test_power_loss_at_any_step_leaves_the_old_or_the_new_content(is_shared):
    found = set()
    for seed in range(20):
        # create, two appends, fsync, rename, directory fsync
        for step in range(6):
            disk = disk_with_old_file(seed)
            disk.crash_after = step
            with pytest.raises(SimulatedCrash):
                write_new(disk, is_shared=is_shared)
            disk.power_cut()
            found.add(content(disk))
            assert found <= {OLD, NEW}, f"seed {seed}, step {step}"
            write_new(disk, is_shared=is_shared)
            assert content(disk) == NEW
            assert is_shared or disk.list("/data") == ["file"]
    assert found == {OLD, NEW}


@either_directory
@pytest.mark.parametrize("call", ["append", "sync", "rename"])
def test_disk_error_keeps_the_old_file_and_removes_the_temporary_one(call, is_shared):
    disk = disk_with_old_file()
    setattr(disk, call, fail_with(errno.ENOSPC))
    with pytest.raises(OSError, match="No space"):
        write_new(disk, is_shared=is_shared)
    assert (disk.list("/data"), content(disk)) == (["file"], OLD)


def test_failed_cleanup_does_not_hide_the_first_error():
    disk = disk_with_old_file()
    disk.sync, disk.remove = fail_with(errno.ENOSPC), fail_with(errno.EROFS)
    with pytest.raises(OSError, match="No space"):
        write_new(disk)


def test_failed_directory_fsync_is_reported():
    disk = disk_with_old_file()
    disk.sync_directory = fail_with(errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        write_new(disk)


@pytest.mark.parametrize("number", [errno.EINVAL, errno.ENOTSUP, errno.EACCES])
def test_file_can_be_written_to_a_directory_that_cannot_be_fsynced(number):
    disk = disk_with_old_file()
    disk.sync_directory = fail_with(number)
    write_new(disk)
    assert content(disk) == NEW


def test_interrupted_atomic_write_keeps_the_old_file(tmp_path):
    (tmp_path / "file").write_bytes(OLD)
    with (
        pytest.raises(KeyboardInterrupt),
        atomic_writer(RealDisk(), str(tmp_path / "file")) as write,
    ):
        write(NEW)
        raise KeyboardInterrupt
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [OLD]


@either_directory
def test_file_is_private_and_not_held_in_memory_while_it_is_written(
    tmp_path, is_shared
):
    with atomic_writer(RealDisk(), f"{tmp_path}/file", is_shared=is_shared) as write:
        write(NEW)
        (status,) = (path.stat() for path in tmp_path.iterdir())
        assert (status.st_mode & 0o777, status.st_size) == (0o600, len(NEW))


def test_link_at_the_temporary_name_is_not_followed(tmp_path):
    (tmp_path / "other").write_bytes(OLD)
    (tmp_path / "file.tmp").symlink_to("other")
    write_new(RealDisk(), str(tmp_path / "file"))
    assert (tmp_path / "other").read_bytes() == OLD
    assert (tmp_path / "file").read_bytes() == NEW


def test_concurrent_writers_in_a_shared_directory_do_not_disturb_each_other():
    disk = disk_with_old_file()
    with atomic_writer(disk, "/data/file", is_shared=True) as write:
        write(b"slower")
        write_new(disk, is_shared=True)
        assert content(disk) == NEW
    assert (disk.list("/data"), content(disk)) == (["file"], b"slower")


@either_directory
def test_path_may_be_a_bare_file_name(tmp_path, monkeypatch, is_shared):
    monkeypatch.chdir(tmp_path)
    write_new(RealDisk(), "file", is_shared=is_shared)
    assert (tmp_path / "file").read_bytes() == NEW
