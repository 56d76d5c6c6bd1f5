"""Another program fills the disk at any moment, and later frees it."""

import errno
from itertools import count

import pytest
from twisted.internet.defer import Deferred, succeed

from kvd.errors import DiskFull, InsufficientDiskSpace, StorageError
from tests.unit.replica.storage.fakes import (
    DATA_DIR,
    SNAP,
    FakeDisk,
    StorageFixture,
    entries,
    meta_at,
    state,
)

ENOSPC = OSError(errno.ENOSPC, "No space left on device")


class FillingDisk(FakeDisk):
    """
    A disk that fills up just before a given call. Even a rename then needs space.

    :ivar calls_left: the number of calls before that one, or -1 for never.
    :ivar spare_bytes: the space that is left for a partial write.
    """

    def __init__(self, spare_bytes):
        super().__init__()
        self.calls_left = -1
        self.spare_bytes = spare_bytes
        self.was_filled = False

    def called(self, call, path):
        if self.calls_left == 0:
            self.capacity = self.used + self.spare_bytes
            self.failing = {"rename": ENOSPC}
            self.was_filled = True
        self.calls_left -= 1
        super().called(call, path)

    def free(self):
        self.capacity, self.failing, self.calls_left = 1 << 40, {}, -1


def fill_at_each_call(spare_bytes, **settings):
    """Yield storage whose disk fills up one call later each time, until it does not."""
    for calls in count():
        machine = StorageFixture(FillingDisk(spare_bytes), **settings).open()
        machine.save(state(), entries(1, 3))
        machine.disk.calls_left = calls
        yield machine
        if not machine.disk.was_filled:
            assert calls > 5
            return


def save(machine, *what):
    saved = Deferred()
    machine.persistence.save_with_callback(saved.callback, None, *what)
    machine.do(saved)


def steps_of_a_member(machine):
    """Return each step that writes, with the last index that it acknowledges."""
    return [
        (lambda: save(machine, entries(4, 4), None), 4),
        (lambda: machine.write_snapshot(meta_at(4)), 4),
        (lambda: machine.do(machine.persistence.enforce_budget(4)), 4),
        (lambda: save(machine, entries(5, 5), None), 5),
        (lambda: machine.write_snapshot(meta_at(9), received=True), 5),
        (lambda: save(machine, (), meta_at(9)), 9),
        (lambda: save(machine, entries(10, 10), None), 10),
    ]


def last_recovered_index(machine):
    found = machine.recovered
    return found.entries[-1].index if found.entries else found.snapshot.index


WAL_SETTINGS = pytest.mark.parametrize(
    "settings",
    [{}, {"segment_bytes": 1}, {"segment_bytes": 300, "ahead_bytes": 40}],
    ids=["one segment", "rotating", "preallocating"],
)


@WAL_SETTINGS
@pytest.mark.parametrize("spare_bytes", [9, 0])
def test_running_member_resumes_whenever_its_disk_was_filled(spare_bytes, settings):
    for machine in fill_at_each_call(spare_bytes, **settings):
        for step, _ in steps_of_a_member(machine):
            try:
                step()
            except InsufficientDiskSpace:
                machine.do(machine.persistence.write_sync_marker())
                machine.do(machine.persistence.enforce_budget(0))
                machine.disk.free()
                machine.do(machine.persistence.enforce_budget(0))
                step()
        machine.disk.free()
        machine.disk.power_cut(machine.random)
        assert machine.open().recovered.entries == entries(10, 10)
        assert not machine.recovered.notes


@WAL_SETTINGS
@pytest.mark.parametrize("is_clean", [False, True])
def test_member_that_stops_on_a_full_disk_keeps_its_writes(is_clean, settings):
    for machine in fill_at_each_call(9, **settings):
        acknowledged = 3
        for step, index in steps_of_a_member(machine):
            try:
                step()
            except InsufficientDiskSpace:
                break
            acknowledged = index
        if is_clean:
            machine.close()
        machine.disk.free()
        machine.disk.power_cut(machine.random)
        assert last_recovered_index(machine.open()) >= acknowledged


@pytest.mark.parametrize("tail", [b"", b"torn"])
@pytest.mark.parametrize("spare_bytes", [0, 9])
def test_recovery_starts_over_whenever_its_disk_was_filled(spare_bytes, tail):
    waits = []

    def wait_for_space(error):
        waits.append(error)
        assert machine.disk.locks, "no other member may use the directory meanwhile"
        machine.disk.free()
        return succeed(None)

    for machine in fill_at_each_call(spare_bytes, segment_bytes=1):
        machine.disk.inode(machine.segments()[-1]).data += tail
        machine.disk.restart()
        assert machine.recover(wait_for_space=wait_for_space).entries == entries(1, 3)
        machine.disk.free()
        machine.save(None, entries(4, 4))
        assert machine.reopen().recovered.entries == entries(1, 4)
    assert waits


def test_recovery_that_finds_no_space_closes_the_wal():
    machine = StorageFixture().open()
    machine.disk.capacity = machine.disk.used
    with pytest.raises(DiskFull):
        machine.reopen()
    assert machine.disk.calls[-2:] == [("close", machine.segments()[-1])] * 2


def test_recovery_that_cannot_delete_a_segment_closes_the_wal():
    """On a copy-on-write file system, even a deletion needs space."""
    machine = StorageFixture(segment_bytes=1, reserve_bytes=64_000).open()
    machine.save(state(), entries(1, 3))
    machine.write_snapshot(meta_at(3))
    machine.disk.restart()
    machine.disk.capacity = machine.disk.used
    machine.disk.failing["remove"] = ENOSPC
    with pytest.raises(DiskFull):
        machine.recover()
    calls = [call for call in machine.disk.calls if call[0] != "remove failed"]
    assert calls[-1] == ("close", machine.segments()[-1])


@pytest.mark.parametrize(
    ("code", "is_purged"), [(errno.ENOSPC, True), (errno.EMFILE, False)]
)
def test_failed_recovery_deletes_obsolete_files_only_if_it_lacked_space(
    code, is_purged
):
    """The free space that the file system reports may not show the shortage."""
    machine = StorageFixture(segment_bytes=1, wals_keep=9).open()
    for index in (1, 2, 3):
        machine.save(state(), entries(index, index))
        machine.write_snapshot(meta_at(index))
    first_segment = machine.segments()[0]
    machine.disk.restart()

    def fail_to_open(_path):
        raise OSError(code, "failed")

    machine.disk.append_to = fail_to_open
    with pytest.raises(StorageError):
        machine.recover()
    assert len(machine.disk.list(SNAP)) == (1 if is_purged else 3)
    assert machine.disk.exists(first_segment) != is_purged


@pytest.mark.parametrize("full", [f"{DATA_DIR}/member", "/log"])
def test_new_member_does_not_bootstrap_on_a_full_disk(full):
    machine = StorageFixture(wal_dir="/log", reserve_bytes=64_000)
    machine.disk.free_bytes = lambda directory: 1000 - (directory == full)
    with pytest.raises(DiskFull, match=full):
        machine.recover()


@pytest.mark.parametrize(
    ("call", "code"), [("append", errno.EIO), ("sync", errno.ENOSPC)]
)
def test_other_failures_of_a_raft_write_are_not_retried(call, code):
    machine = StorageFixture().open()
    machine.disk.failing[call] = OSError(code, "failed")
    with pytest.raises(StorageError, match="failed"):
        save(machine, (), None)
    machine.disk.failing.clear()
    with pytest.raises(StorageError, match="after an earlier failure"):
        save(machine, (), None)
