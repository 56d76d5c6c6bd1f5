"""The real disk, on a real file system."""

import errno
import fcntl
import os
import shutil
import stat
import subprocess
import sys
from contextlib import suppress
from itertools import count

import pytest

from kvd.base.disk import UNKNOWN_FREE_BYTES, RealDisk
from kvd.errors import DiskFull, StorageError
from kvd.replica.storage.data_dir import take_lock
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.unit.replica.storage.disk_helpers import opened
from tests.unit.replica.storage.fakes import entries, meta_at, state

JOURNALLED = {"ext4/sdx1/journal_task": "417\n"}


@pytest.fixture
def disk(tmp_path_factory):
    return disk_on(tmp_path_factory.mktemp("sys"), JOURNALLED)


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "file")


def disk_on(directory, file_systems):
    """Return a ``RealDisk`` with a fake sysfs that describes its device, sdx1."""
    device = os.stat(directory).st_dev
    link = directory / "dev" / "block" / f"{os.major(device)}:{os.minor(device)}"
    link.parent.mkdir(parents=True)
    link.symlink_to("../../devices/sdx/sdx1")
    for name, content in file_systems.items():
        file = directory / "fs" / name
        file.parent.mkdir(parents=True)
        file.write_text(content)
    return RealDisk(str(directory))


def test_appended_data_can_be_read_back(disk, path):
    file = disk.create(path)
    file.append(b"hello ")
    file.append(b"")
    file.append(b"world")
    file.sync()
    file.close()
    file.close()
    file = disk.append_to(path)
    file.append(b"!")
    file.sync()
    file.close()
    assert disk.size(path) == 12
    assert disk.read(path, 0, 100) == b"hello world!"
    assert disk.read(path, 6, 3) == b"wor"
    assert disk.read(path, 12, 3) == b""
    disk.truncate(path, 5)
    assert disk.read(path, 0, 100) == b"hello"
    assert stat.S_IMODE(os.stat(path).st_mode) == 0o600


def test_appends_overwrite_preallocated_space(disk, path):
    file = disk.create(path)
    file.append(b"one")
    assert file.preallocate(100)
    assert disk.read(path, 0, 1000) == b"one" + bytes(100)
    file.append(b"two")
    assert disk.read(path, 0, 1000) == b"onetwo" + bytes(97)
    assert file.preallocate(10)
    assert disk.size(path) == 113
    file.truncate_preallocated()
    assert disk.read(path, 0, 1000) == b"onetwo"
    file.append(b"three")
    file.close()
    file = disk.append_to(path)
    file.append(b"four")
    file.truncate_preallocated()
    assert disk.read(path, 0, 1000) == b"onetwothreefour"
    file.close()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EFBIG])
def test_appends_still_work_when_preallocating_file_space_fails(
    disk, path, monkeypatch, number
):
    def refuse(descriptor, data, offset, pwrite=os.pwrite):
        pwrite(descriptor, data[: len(data) // 2], offset)
        raise OSError(number, "refused")

    monkeypatch.setattr(os, "pwrite", refuse)
    file = disk.create(path)
    file.append(b"one")
    assert not file.preallocate(4)
    file.append(b"two")
    assert disk.read(path, 0, 1000) == b"onetwo"
    file.close()


@pytest.mark.parametrize(
    ("file_systems", "allocates"),
    [
        (JOURNALLED, True),
        ({"xfs/sdx1/stats/stats": ""}, True),
        ({"ext4/sdx1/journal_task": "<none>\n"}, True),
        ({"ext4/sdx2/journal_task": "417\n"}, False),
        ({}, False),
    ],
)
def test_preallocation_is_used_only_on_ext4_and_xfs(
    tmp_path, path, file_systems, allocates
):
    (tmp_path / "sys").mkdir()
    file = disk_on(tmp_path / "sys", file_systems).create(path)
    file.append(b"one")
    assert file.preallocate(10) == allocates
    assert os.path.getsize(path) == (13 if allocates else 3)
    file.close()


def test_preallocation_writes_and_syncs_zeros_first(disk, path, monkeypatch):
    """
    Without a journal, Linux 6.1.176 lost data that was fsynced into reserved space.
    """
    made = []
    pwrite, fsync = os.pwrite, os.fsync

    def write(descriptor, data, offset):
        made.append((len(data), offset))
        return pwrite(descriptor, data[:1_000_000], offset)

    def sync(descriptor):
        made.append("fsync")
        fsync(descriptor)

    monkeypatch.setattr(os, "pwrite", write)
    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.delattr(os, "posix_fallocate")
    file = disk.create(path)
    file.append(b"one")
    assert file.preallocate(1_500_000)
    assert made == [(1 << 20, 3), (500_000, 1_000_003), "fsync"]
    file.append(b"two")
    assert disk.read(path, 0, 8) == b"onetwo\0\0"
    assert disk.size(path) == 1_500_003
    file.close()


def test_file_is_fsynced_before_it_is_evicted_from_the_page_cache(
    disk, path, monkeypatch
):
    disk.create(path).append(b"one")
    made = []
    monkeypatch.setattr(os, "fdatasync", lambda _: made.append("sync"))
    monkeypatch.setattr(os, "posix_fadvise", lambda *args: made.append(args[1:]))
    disk.drop_cache(path)
    assert made == ["sync", (0, 0, os.POSIX_FADV_DONTNEED)]
    monkeypatch.undo()
    disk.drop_cache(path)
    assert disk.read(path, 0, 9) == b"one"


def test_file_is_fsynced_on_a_system_that_cannot_evict_it(disk, path, monkeypatch):
    disk.create(path).close()
    synced = []
    monkeypatch.setattr(os, "fdatasync", synced.append)
    monkeypatch.delattr(os, "posix_fadvise")
    disk.drop_cache(path)
    assert len(synced) == 1


def test_files_can_be_created_renamed_listed_and_removed(disk, path):
    disk.create(path).close()
    with pytest.raises(FileExistsError):
        disk.create(path)
    disk.create(path + "2").close()
    disk.rename(path, path + "2")
    directory = os.path.dirname(path)
    disk.sync_directory(directory)
    assert not disk.exists(path)
    assert disk.exists(path + "2")
    assert disk.list(directory) == ["file2"]
    disk.remove(path + "2")
    assert disk.list(directory) == []
    assert disk.free_bytes(directory) > 0


def test_open_file_stays_readable_after_rename_and_deletion(disk, path):
    file = disk.create(path)
    file.append(b"hello")
    held = disk.open_for_reading(path)
    disk.rename(path, path + "2")
    file.append(b" world")
    disk.remove(path + "2")
    assert held.size() == 11
    assert held.read(0, 5) == b"hello"
    assert held.read(6, 100) == b"world"
    held.close()
    held.close()
    file.close()


def test_open_for_reading_rejects_symlinks_and_pipes(disk, path):
    with pytest.raises(FileNotFoundError):
        disk.open_for_reading(path)
    disk.create(path + ".there").close()
    os.symlink(path + ".there", path)
    with pytest.raises(
        OSError, match="expected a regular file, found a symbolic link"
    ) as caught:
        disk.open_for_reading(path)
    assert caught.value.filename == path
    os.remove(path)
    os.mkfifo(path)  # Opening a pipe must not wait for a writer.
    with pytest.raises(OSError, match="not a regular file") as caught:
        disk.open_for_reading(path)
    assert caught.value.filename == path


def test_renaming_a_directory_replaces_an_empty_one(disk, path):
    disk.make_directory(path + "/inner")
    disk.create(path + "/inner/file").close()
    disk.make_directory(path + "2")
    disk.rename(path, path + "2")
    assert disk.list(path + "2/inner") == ["file"]
    with pytest.raises(OSError) as caught:
        disk.remove_directory(path + "2/inner")
    assert caught.value.errno == errno.ENOTEMPTY
    disk.remove(path + "2/inner/file")
    disk.remove_directory(path + "2/inner")
    assert disk.list(path + "2") == []


def test_file_existence_check_raises_for_errors_other_than_file_not_found(disk, path):
    disk.create(path).close()
    with pytest.raises(NotADirectoryError):
        disk.exists(path + "/inside")


def test_make_directory_fsyncs_each_new_directory_before_its_parent(
    disk, tmp_path, monkeypatch
):
    synced = []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}"))
    )
    disk.make_directory(f"{tmp_path}/a/b/c")
    a, b, c = f"{tmp_path}/a", f"{tmp_path}/a/b", f"{tmp_path}/a/b/c"
    assert synced == [a, f"{tmp_path}", b, a, c, b]
    assert stat.S_IMODE(os.stat(f"{tmp_path}/a/b").st_mode) == 0o700
    disk.make_directory(c)
    assert len(synced) == 6


def test_make_directory_tolerates_a_process_that_creates_the_same_parents(
    disk, tmp_path, monkeypatch
):
    monkeypatch.setattr(os, "fsync", lambda _: (tmp_path / "a/b").mkdir(exist_ok=True))
    disk.make_directory(f"{tmp_path}/a/b/c")
    assert (tmp_path / "a/b/c").is_dir()


def test_make_directory_rejects_a_file(disk, path):
    disk.create(path).close()
    with pytest.raises(FileExistsError):
        disk.make_directory(path)


# -- Short reads and writes ------------------------------------------------------------


def test_partial_reads_and_writes_are_continued_until_complete(disk, path, monkeypatch):
    """A system call may transfer fewer bytes than requested, any number of times."""
    real, sizes = os.write, []

    def short(descriptor, data):
        sizes.append(len(data))
        return real(descriptor, bytes(data[: max(1, len(data) // 3)]))

    monkeypatch.setattr(os, "write", short)
    data = bytes(range(256)) * 5
    file = disk.create(path)
    file.append(data)
    file.close()
    assert disk.read(path, 0, 5000) == data
    assert len(sizes) > 5
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: pread(fd, min(size, 7), at))
    assert disk.read(path, 0, 5000) == data


def test_write_interrupted_by_a_signal_completes(disk, path):
    """
    A child process receives signals while it is blocked writing to a pipe (PEP 475).
    """
    code = """
import os, signal, sys, threading
from kvd.base.disk import UNKNOWN_FREE_BYTES, _RealFile
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
read, write = os.pipe()
got = []
def drain():
    while piece := os.read(read, 1000):
        got.append(piece)
reader = threading.Thread(target=drain)
reader.start()
file = _RealFile(write, "pipe", "/sys")
data = bytes(range(256)) * 8000
file.append(data)
signal.setitimer(signal.ITIMER_REAL, 0)
file.close()
reader.join()
sys.exit(b"".join(got) != data)
"""
    done = subprocess.run(
        [sys.executable, "-c", code], check=False, timeout=WAIT_TIMEOUT_SECONDS
    )
    assert done.returncode == 0


def held_read(disk, path):
    held = disk.open_for_reading(path)
    try:
        held.read(0, 1)
    finally:
        held.close()


def trim(disk, path):
    file = disk.append_to(path)
    try:
        file.truncate_preallocated()
    finally:
        file.close()


@pytest.mark.parametrize(
    ("call", "act"),
    [
        ("write", lambda disk, path: disk.append_to(path).append(b"x")),
        ("fdatasync", lambda disk, path: disk.append_to(path).sync()),
        ("pwrite", lambda disk, path: disk.append_to(path).preallocate(9)),
        ("ftruncate", trim),
        ("pread", lambda disk, path: disk.read(path, 0, 1)),
        ("pread", held_read),
        ("ftruncate", lambda disk, path: disk.truncate(path, 0)),
        ("fdatasync", lambda disk, path: disk.drop_cache(path)),
        ("fsync", lambda disk, path: disk.sync_directory(os.path.dirname(path))),
    ],
)
def test_io_errors_include_the_file_name(disk, path, monkeypatch, call, act):
    disk.create(path).close()

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    opened = []
    real_open = os.open

    def note(*args):
        opened.append(real_open(*args))
        return opened[-1]

    monkeypatch.setattr(os, "open", note)
    monkeypatch.setattr(os, call, fail)
    with pytest.raises(OSError) as caught:
        act(disk, path)
    assert caught.value.filename in {path, os.path.dirname(path)}
    if call in {"pread", "ftruncate", "fsync"}:
        with pytest.raises(OSError):
            os.fstat(opened[0])
    else:
        with suppress(OSError):
            os.close(opened[0])


def test_files_are_opened_with_close_on_exec(disk, path, monkeypatch):
    flags = []
    real = os.open

    def note(path, flag, *rest):
        flags.append(flag)
        return real(path, flag, *rest)

    monkeypatch.setattr(os, "open", note)
    file = disk.create(path)
    file.append(b"x")
    file.close()
    disk.append_to(path).close()
    disk.read(path, 0, 1)
    disk.truncate(path, 0)
    disk.sync_directory(os.path.dirname(path))
    disk.lock(path + ".lock").release()
    assert len(flags) == 7
    assert all(flag & os.O_CLOEXEC for flag in flags)


def test_removing_a_missing_file_succeeds(disk, path):
    disk.remove(path)
    assert not disk.exists(path)


def test_released_lock_is_free_although_a_child_has_its_descriptors(disk, path):
    lock = disk.lock(path)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=lock._descriptors):
        lock.release()
        RealDisk().lock(path).release()


def test_forked_child_cannot_release_its_parents_lock(disk, path, monkeypatch):
    lock = disk.lock(path)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=lock._descriptors):
        monkeypatch.setattr(os, "getpid", os.getppid)  # Swap the roles.
        lock.release()
        with pytest.raises(BlockingIOError):
            RealDisk().lock(path)


def test_directory_stays_locked_when_the_lock_file_is_deleted(disk, path):
    """An operator or a cleanup job may delete the lock file as stale."""
    lock = disk.lock(path)
    os.unlink(path)
    with pytest.raises(BlockingIOError):
        RealDisk().lock(path)
    with pytest.raises(StorageError, match="in use by another kvd"):
        take_lock(RealDisk(), os.path.dirname(path))
    lock.release()
    RealDisk().lock(path).release()


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_lock_does_without_the_process_id_only_on_a_full_disk(
    disk, path, monkeypatch, code
):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", fail)
        if code == errno.EIO:
            with pytest.raises(OSError, match="Input/output"):
                disk.lock(path)
            return
        lock = disk.lock(path)
    with pytest.raises(BlockingIOError):
        RealDisk().lock(path)
    lock.release()


def test_lock_works_on_a_file_system_without_directory_locks(disk, path, monkeypatch):
    real = fcntl.flock

    def files_only(descriptor, operation):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EBADF, "Bad file descriptor")
        real(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", files_only)
    lock = disk.lock(path)
    with pytest.raises(BlockingIOError):
        RealDisk().lock(path)
    lock.release()
    RealDisk().lock(path).release()


def test_directory_lock_names_its_holder_and_excludes_other_processes(disk, path):
    lock = disk.lock(path)
    assert disk.read(path, 0, 64) == b"%d\n" % os.getpid()
    with pytest.raises(BlockingIOError) as caught:
        RealDisk().lock(path)
    assert caught.value.filename == path
    code = (
        "import sys; from kvd.base.disk import RealDisk; RealDisk().lock(sys.argv[1])"
    )
    command = [sys.executable, "-c", code, path]
    done = subprocess.run(
        command, check=False, capture_output=True, timeout=WAIT_TIMEOUT_SECONDS
    )
    assert done.returncode != 0
    assert b"BlockingIOError" in done.stderr
    lock.release()
    lock.release()
    assert (
        subprocess.run(command, check=False, timeout=WAIT_TIMEOUT_SECONDS).returncode
        == 0
    )


# -- Storage on a real disk ------------------------------------------------------------


def test_storage_recovers_its_data_on_a_real_file_system(tmp_path, disk):
    settings = {
        "disk": disk,
        "segment_bytes": 3000,
        "ahead_bytes": 1 << 20,
        "snapshots_keep": 1,
        "wals_keep": 1,
        "wal_dir": str(tmp_path / "w"),
    }
    persistence, _, worker = opened(tmp_path, **settings)
    for index in range(1, 101):
        saving = persistence.save(state(commit=index), entries(index, index), None)
        worker.finish(saving)
    for index in (50, 90):
        writer = persistence.create_snapshot(meta_at(index), 0)
        for _ in range(40):
            worker.finish(writer.write(b"z" * 65536))
        worker.finish(writer.commit())
    worker.finish(persistence.compact(90))
    with pytest.raises(StorageError, match=f"another kvd .process {os.getpid()}."):
        opened(tmp_path, **settings)
    worker.finish(persistence.close())
    persistence, recovered, worker = opened(tmp_path, **settings)
    assert recovered.snapshot == meta_at(90)
    assert recovered.entries == entries(91, 100)
    assert recovered.hard_state == state(commit=100)
    reader = worker.finish(persistence.open_snapshot())
    size = 0
    while chunk := worker.finish(reader.read(1 << 22)):
        assert len(chunk) <= 1 << 20
        size += len(chunk)
    assert size == reader.size == 40 * 65536
    reader.close()
    assert worker.finish(persistence.enforce_budget(0)).free_bytes > 0
    worker.finish(persistence.close())
    assert len(os.listdir(tmp_path / "w")) < 5


def test_torn_write_in_a_real_wal_file_is_truncated(tmp_path):
    persistence, _, worker = opened(tmp_path)
    worker.finish(persistence.save(state(), entries(1, 5), None))
    worker.finish(persistence.close())
    (path,) = (tmp_path / "d/member/wal").glob("*.wal")
    with open(path, "ab") as file:
        file.write(b"\x17" * 777)
    persistence, recovered, worker = opened(tmp_path)
    assert recovered.entries == entries(1, 5)
    assert len(recovered.notes) == 1
    worker.finish(persistence.close())


def test_failed_fsync_of_a_real_file_stops_the_storage(tmp_path, monkeypatch):
    persistence, _, worker = opened(tmp_path)
    worker.finish(persistence.save(state(), entries(1, 1), None))

    def fail(_):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as broken:
        broken.setattr(os, "fdatasync", fail)
        with pytest.raises(StorageError, match=r"wal at offset .*Input/output error"):
            worker.finish(persistence.save(None, entries(2, 2), None))
    with pytest.raises(StorageError, match="after an earlier failure"):
        worker.finish(persistence.save(None, entries(2, 2), None))
    worker.finish(persistence.close())


def test_recovery_does_not_retry_an_fsync_that_reports_a_full_disk(
    tmp_path, monkeypatch
):
    def sync(_):
        if next(calls) == failing:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.setattr(os, "fdatasync", sync)
    for number in count():
        calls, failing, root = count(), -1, tmp_path / str(number)
        persistence, _, worker = opened(root)
        worker.finish(persistence.close())
        (path,) = root.glob("d/member/wal/*.wal")
        path.write_bytes(path.read_bytes() + b"torn")
        calls, failing = count(), number
        try:
            persistence, _, worker = opened(root)
        except DiskFull:
            pytest.fail(f"recovery would start over after fsync {number}")
        except StorageError:
            continue
        is_past_the_last = next(calls) <= number
        worker.finish(persistence.close())
        if is_past_the_last:
            break
    assert number > 10


@pytest.mark.skipif(
    not os.path.exists("/dev/full"), reason="Linux has a device that is always full"
)
def test_writing_to_a_full_disk_raises_an_error(disk):
    file = disk.append_to("/dev/full")
    with pytest.raises(OSError) as caught:
        file.append(b"x")
    assert caught.value.errno == errno.ENOSPC
    assert caught.value.filename == "/dev/full"
    file.close()


def test_copy_of_a_data_directory_is_recognized_after_a_forced_start(tmp_path):
    persistence, _, worker = opened(tmp_path)
    assert worker.finish(persistence.is_forced_copy()), "kvd 1.0 recorded no file ID"
    worker.finish(persistence.record_forced_start())
    assert worker.finish(persistence.has_forced_start())
    worker.finish(persistence.clear_forced_start())
    assert not worker.finish(persistence.has_forced_start())
    assert not worker.finish(persistence.is_forced_copy())
    identity = tmp_path / "d/member/identity"
    os.rename(shutil.copy2(identity, tmp_path / "copy"), identity)
    assert worker.finish(persistence.is_forced_copy())
    worker.finish(persistence.close())


def test_probe_modifies_the_directory_but_adds_no_file(disk, tmp_path):
    os.utime(tmp_path, (0, 0))
    disk.probe(str(tmp_path))
    assert tmp_path.stat().st_mtime > 0
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("blocks", "expected"), [(0, UNKNOWN_FREE_BYTES), (9, 0)])
def test_file_system_that_reports_no_size_is_not_full(monkeypatch, blocks, expected):
    """A ramfs reports 0 blocks."""
    found = os.statvfs_result((4096, 4096, blocks, 0, 0, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: found)
    assert RealDisk().free_bytes("/data") == expected


def test_etcd_peer_is_recorded_in_the_documented_file(tmp_path):
    persistence, _, worker = opened(tmp_path)
    worker.finish(persistence.record_etcd_peer())
    worker.finish(persistence.close())
    assert (tmp_path / "d/member/dialed-by-etcd").exists()
