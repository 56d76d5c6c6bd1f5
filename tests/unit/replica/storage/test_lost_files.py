"""Storage does without the files that it does not need, and reports the others."""

import errno

import pytest
from twisted.logger import capturedLogs

from kvd.errors import CorruptionError, FileLost, StorageError
from kvd.replica.storage.contents import read_contents
from tests.unit.replica.storage.fakes import (
    SNAP,
    WAL,
    StorageFixture,
    entries,
    meta_at,
    state,
)


@pytest.fixture
def storage():
    """Entries 1 to 8, each in its own segment, and snapshots at 2 and 4."""
    storage = StorageFixture(segment_bytes=1, wals_keep=5).open()
    for index in range(1, 9):
        storage.save(state(commit=index), entries(index, index))
    for index in (2, 4):
        storage.write_snapshot(meta_at(index))
    return storage


def paths(storage, directory):
    return [f"{directory}/{name}" for name in storage.disk.list(directory)]


def segment(storage, first_index):
    (path,) = [p for p in paths(storage, WAL) if p.endswith(f"{first_index:016x}.wal")]
    return path


def check_files(storage):
    """Apply the disk budget, and return the paths that are reported as lost."""
    with capturedLogs() as events:
        storage.do(storage.persistence.enforce_budget(0))
    return [event["error"].path for event in events]


def rename_like_etcdctl(storage):
    for path in paths(storage, SNAP):
        storage.disk.rename(path, f"{path}.broken")


def test_intact_files_need_no_repair(storage):
    assert check_files(storage) == []
    assert storage.persistence.repair_index == 0


def test_lost_snapshot_is_reported_once_and_not_sent_until_it_is_replaced(storage):
    newest = paths(storage, SNAP)[-1]
    storage.disk.remove(newest)
    assert (check_files(storage), check_files(storage)) == ([newest], [])
    assert storage.persistence.repair_index == 4
    with pytest.raises(FileLost, match=newest):
        storage.do(storage.persistence.open_snapshot())
    storage.write_snapshot(meta_at(4))
    assert storage.persistence.repair_index == 0
    assert storage.do(storage.persistence.open_snapshot()).meta.index == 4


def test_lost_snapshot_does_not_make_its_fallback_obsolete_on_a_full_disk(storage):
    storage.disk.truncate(paths(storage, SNAP)[-1], 10)
    storage.disk.capacity = storage.disk.used - 1
    check_files(storage)
    storage.disk.capacity = 1 << 40
    recovered = storage.reopen().recovered
    assert (recovered.snapshot.index, recovered.entries) == (2, entries(3, 8))


def test_unreadable_snapshot_is_kept_until_it_is_replaced(storage):
    newest = paths(storage, SNAP)[-1]
    reader = storage.do(storage.persistence.open_snapshot())
    storage.disk.failing["read"] = OSError(errno.EIO, "I/O error")
    for _ in range(2):
        with pytest.raises(FileLost, match=f"{newest}: I/O error"):
            storage.do(reader.read(10))
    storage.disk.failing.clear()
    storage.do(storage.persistence.compact(4))
    assert newest in paths(storage, SNAP)
    storage.write_snapshot(meta_at(8))
    assert storage.read_snapshot() == (meta_at(8), b"content")
    reader.close()
    storage.do(storage.persistence.compact(4))
    assert newest not in paths(storage, SNAP)


def test_snapshot_whose_temporary_file_is_deleted_fails_without_harm(storage):
    writer = storage.persistence.create_snapshot(meta_at(8), 1)
    storage.do(writer.write(b"x"))
    storage.disk.remove(paths(storage, SNAP)[-1])
    with pytest.raises(FileLost, match=r"\.tmp: the file is missing"):
        storage.do(writer.commit())
    storage.write_snapshot(meta_at(8))


def replace_with_a_copy(disk, path):
    content = disk.read(path, 0, disk.size(path))
    disk.remove(path)
    disk.create(path).append(content)


def leave_a_hole(disk, path):
    """Truncate a file as its writer sees it: the next write restores the size."""
    data = disk.inode(path).data
    data[len(data) // 2 :] = bytes(len(data) - len(data) // 2)


@pytest.mark.parametrize(
    ("damage", "ahead_bytes"), [(replace_with_a_copy, 10_000), (leave_a_hole, 0)]
)
def test_current_segment_is_lost_although_its_size_is_right(damage, ahead_bytes):
    storage = StorageFixture(ahead_bytes=ahead_bytes).open()
    for index in range(1, 9):
        storage.save(state(commit=index), entries(index, index))
    assert check_files(storage) == []
    path = segment(storage, 1)
    damage(storage.disk, path)
    storage.save(state(commit=9), entries(9, 9))
    assert (check_files(storage), check_files(storage)) == ([path], [])
    storage.write_snapshot(meta_at(storage.persistence.repair_index))
    assert storage.reopen().recovered.snapshot.index == 9


def test_current_segment_that_cannot_be_read_is_lost(storage):
    current = [path for path in paths(storage, WAL) if path.endswith(".wal")][-1]
    storage.disk.failing["read"] = OSError(errno.EIO, "I/O error")
    assert check_files(storage) == [current]


@pytest.mark.parametrize("index", [6, 8])
def test_lost_segment_needs_a_snapshot_beyond_its_entries(storage, index):
    path = segment(storage, index)
    storage.disk.remove(path)
    assert (check_files(storage), check_files(storage)) == ([path], [])
    storage.write_snapshot(meta_at(index - 1))
    assert storage.persistence.repair_index == index
    storage.write_snapshot(meta_at(index))
    assert storage.persistence.repair_index == 0
    storage.save(state(commit=9), entries(9, 9))
    assert storage.reopen().recovered.entries == entries(index + 1, 9)


@pytest.mark.parametrize(("covered", "is_needed"), [(1, True), (2, True), (3, False)])
def test_lost_segment_is_needed_until_a_snapshot_covers_all_of_it(covered, is_needed):
    storage = StorageFixture(segment_bytes=1, wals_keep=5).open()
    storage.save(state(commit=3), entries(1, 3))
    storage.save(state(commit=4), entries(4, 4))
    storage.write_snapshot(meta_at(covered))
    path = segment(storage, 1)
    storage.disk.remove(path)
    assert check_files(storage) == ([path] if is_needed else [])
    assert storage.persistence.repair_index == (3 if is_needed else 0)


def test_wal_continues_in_a_new_segment_if_the_current_one_is_lost(storage):
    storage.save(state(term=2, vote=3, commit=8), entries(9, 9))
    current = storage.segments()[-1]
    storage.disk.remove(current)
    assert check_files(storage) == [current]
    assert storage.persistence.repair_index == 9
    storage.write_snapshot(meta_at(9))
    assert storage.reopen().recovered.hard_state == state(term=2, vote=3, commit=9)


def test_gap_in_the_wal_is_fatal_at_startup_only_after_the_snapshot(storage):
    storage.disk.remove(segment(storage, 4))
    assert check_files(storage) == []
    assert storage.reopen().recovered.entries == entries(5, 8)
    storage.disk.remove(segment(storage, 6))
    with pytest.raises(CorruptionError, match="previous WAL segment, 5, is missing"):
        storage.reopen()


def test_unreadable_snapshot_is_fatal_at_startup_only_if_it_is_the_newest(storage):
    older, newest = paths(storage, SNAP)
    read, unreadable = storage.disk.read, {older}

    def fail_to_read(path, offset, size):
        if path in unreadable:
            raise OSError(errno.EIO, "I/O error")
        return read(path, offset, size)

    storage.disk.read = fail_to_read
    (note,) = storage.reopen().recovered.notes
    assert note.startswith(older)
    unreadable.add(newest)
    with pytest.raises(StorageError, match=newest):
        storage.reopen()


def test_start_renames_broken_snapshots_back(storage):
    before = paths(storage, SNAP)
    rename_like_etcdctl(storage)
    assert storage.reopen().recovered.snapshot.index == 4
    assert paths(storage, SNAP) == before


def test_broken_snapshot_does_not_replace_its_successor_of_the_same_name(storage):
    newest = paths(storage, SNAP)[-1]
    rename_like_etcdctl(storage)
    storage.write_snapshot(meta_at(4), b"taken again")
    storage.reopen()
    assert b"taken again" in storage.bytes_of(newest)


def test_backup_reads_a_broken_snapshot_in_place(storage):
    rename_like_etcdctl(storage)
    with pytest.raises(StopIteration) as done:
        next(read_contents(storage.disk, storage.settings, pause=print))
    assert done.value.value.snapshot.path.endswith("4-0000000000000001.snap.broken")
