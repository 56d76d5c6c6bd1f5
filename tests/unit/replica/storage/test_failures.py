"""Acknowledged writes stay durable when the disk fails or fills up."""

import contextlib
import errno
from functools import partial

import attrs
import pytest
from twisted.internet.defer import Deferred

from kvd.errors import DiskFull, InsufficientDiskSpace, InvariantViolated, StorageError
from kvd.replica.storage.data_dir import StorageSettings
from kvd.replica.storage.persistence import Storage
from kvd.replica.storage.records import (
    EMPTY_SAVE,
    SEGMENT_HEADER_BYTES,
    RaftStateRecord,
    RecordType,
    encode_record_body,
)
from kvd.replica.storage.segments import BufferedFile
from kvd.replica.storage.wal import Wal
from tests.support.sizes import sized
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    SNAP,
    WAL,
    FakeDisk,
    PowerCut,
    StorageFixture,
    entries,
    entry,
    meta_at,
    seeded,
    state,
)

EIO = OSError(errno.EIO, "Input/output error")


def started(**settings):
    machine = StorageFixture(**settings).open()
    machine.save(state(), entries(1, 3))
    return machine


def storage_error_of(machine, deferred):
    with pytest.raises(StorageError) as caught:
        machine.do(deferred)
    return caught.value


def test_wal_write_callback_reports_either_durability_or_the_failure():
    machine = started()
    results = []
    machine.persistence.save_with_callback(results.append, state(), entries(4, 4), None)
    assert results == []
    machine.worker.run_one()
    assert results == [None]
    assert machine.disk.calls[-1][0] == "sync"

    machine.disk.failing["sync"] = EIO
    machine.persistence.save_with_callback(results.append, state(), entries(5, 5), None)
    machine.worker.run_one()
    assert results[1].check(StorageError)
    assert machine.persistence.load.pending_jobs == 0
    del machine.disk.failing["sync"]
    later = machine.persistence.save(state(), entries(5, 5), None)
    assert "after an earlier failure" in str(storage_error_of(machine, later))


def all_storage_calls(machine):
    """Yield a function for each storage operation that a member may call."""
    persistence = machine.persistence
    yield lambda: persistence.save(state(), (), None)
    yield lambda: persistence.create_snapshot(meta_at(1), 0).write(b"x")
    yield lambda: persistence.create_snapshot(meta_at(1), 0).commit()
    yield lambda: persistence.receive_snapshot(meta_at(9), 1).commit()
    yield persistence.open_snapshot
    yield lambda: persistence.compact(0)
    yield lambda: persistence.enforce_budget(0)
    yield lambda: persistence.initialize(IDENTITY)


# -- A failed fsync is fatal and is never retried --------------------------------------


def check_fsync_failure():
    machine = started()
    (path,) = machine.segments()
    size = len(machine.bytes_of(path))
    machine.disk.failing = {"sync": EIO}
    machine.disk.calls.clear()
    error = storage_error_of(
        machine, machine.persistence.save(None, entries(4, 4), None)
    )
    assert (error.path, error.offset) == (path, size)
    assert "Input/output error" in error.problem
    assert machine.disk.calls == [("append", path), ("sync failed", path)]
    machine.disk.failing = {}
    machine.disk.calls.clear()
    for call in all_storage_calls(machine):
        assert "Input/output error" in str(storage_error_of(machine, call()))
    machine.close()
    assert machine.disk.calls == []


def test_failed_fsync_is_fatal_and_never_retried():
    check_fsync_failure()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_retrying_a_failed_fsync_is_caught(monkeypatch):
    once = Wal._write

    def stubborn(self, type_, body):
        try:
            once(self, type_, body)
        except StorageError:
            self._file.disk.failing = {}
            self._file.sync()

    monkeypatch.setattr(Wal, "_write", stubborn)
    with pytest.raises(pytest.fail.Exception):
        check_fsync_failure()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_continuing_after_a_storage_failure_is_caught(monkeypatch):
    monkeypatch.setattr(
        Storage, "_run_unless_storage_failed", lambda _, job, args: job(*args)
    )
    with pytest.raises((pytest.fail.Exception, AssertionError, InvariantViolated)):
        check_fsync_failure()


@pytest.mark.parametrize(
    "call", ["append", "sync", "rename", "sync_directory", "create"]
)
def test_io_error_while_writing_a_snapshot_is_fatal(call):
    machine = started()
    machine.disk.failing = {call: EIO}
    writer = machine.persistence.create_snapshot(meta_at(2), 0)
    error = storage_error_of(machine, writer.commit())
    assert "Input/output error" in str(error)
    machine.disk.failing = {}
    storage_error_of(machine, machine.persistence.save(state(), (), None))
    machine.do(writer.abort())
    machine.reopen()
    assert [item.index for item in machine.recovered.entries][-1] == 3
    assert [n for n in machine.disk.list(SNAP) if n.endswith(".tmp")] == []


def test_io_error_while_rotating_the_wal_is_fatal():
    for call in ("append", "sync", "rename", "sync_directory", "create"):
        machine = started(segment_bytes=1)
        machine.disk.failing = {call: EIO}
        storage_error_of(machine, machine.persistence.save(None, entries(4, 4), None))
        machine.disk.failing = {}
        storage_error_of(machine, machine.persistence.save(None, entries(4, 4), None))
        machine.reopen()
        assert [item.index for item in machine.recovered.entries] == [1, 2, 3]
        machine.save(None, entries(4, 4))


def test_invariant_violation_during_a_wal_write_is_fatal():
    machine = started()
    with pytest.raises(InvariantViolated):
        machine.save(None, entries(7, 7))
    assert "gap" in str(
        storage_error_of(machine, machine.persistence.save(None, (), None))
    )


def test_writing_to_a_wal_that_is_not_open_raises_an_invariant_violation():
    wal = Wal(FakeDisk(), WAL, IDENTITY, StorageSettings(data_dir="/data"), bytes)
    with pytest.raises(InvariantViolated, match="not open"):
        wal.save(EMPTY_SAVE)


def test_fsyncs_written_bytes_and_disk_jobs_are_counted():
    machine = StorageFixture()
    machine.recover()
    assert machine.persistence.wal is None
    machine = started()
    log = machine.persistence.wal
    before = sum(log.fsync_seconds.counts), log.written_bytes
    machine.save(None, entries(4, 5))
    assert sum(log.fsync_seconds.counts) == before[0] + 1
    (path,) = machine.segments()
    assert log.written_bytes > before[1]
    assert log.written_bytes < len(machine.bytes_of(path))
    assert machine.persistence.load.pending_jobs == 0
    machine.persistence.save(None, entries(6, 6), None)
    assert machine.persistence.load.pending_jobs == 1
    machine.worker.run_one()
    assert machine.persistence.load.pending_jobs == 0


def test_exception_without_a_message_still_stops_storage_with_a_readable_error():
    machine = started()
    machine.disk.failing = {"free_bytes": OSError()}
    assert "failed" in str(
        storage_error_of(machine, machine.persistence.enforce_budget(0))
    )
    machine = started()
    machine.disk.failing = {"free_bytes": ValueError()}
    with pytest.raises(ValueError):
        free_bytes(machine)
    assert "ValueError()" in str(
        storage_error_of(machine, machine.persistence.enforce_budget(0))
    )


# -- A full disk fails a write before it is acknowledged -------------------------------


def check_enospc_in_save():
    machine = started()
    (path,) = machine.segments()
    used = machine.disk.used
    for free_space in range(0, len(machine.bytes_of(path)), sized(1, small=5)):
        machine = started()
        machine.disk.capacity = used + free_space
        saving = machine.persistence.save(None, (entry(4, data=b"x" * 5000),), None)
        error = storage_error_of(machine, saving)
        assert error.path == path
        assert "No space left" in error.problem
        storage_error_of(machine, machine.persistence.save(None, (), None))
        machine.close()
        machine.disk.capacity = 1 << 40
        machine.reopen()
        assert [item.index for item in machine.recovered.entries] == [1, 2, 3]
        machine.save(None, entries(4, 4))
        machine.reopen()
        assert [item.index for item in machine.recovered.entries] == [1, 2, 3, 4]


def check_enospc_behind_snapshot():
    """Check recovery when the snapshot fits on the disk but its WAL mark does not."""
    machine = started()
    used = machine.disk.used
    machine.write_snapshot(meta_at(2), b"z" * 100)
    size = len(machine.bytes_of(f"{SNAP}/{2:016x}-{1:016x}.snap"))
    for free_space in range(size, machine.disk.used - used, 7):
        machine = started()
        machine.disk.capacity = used + free_space
        machine.write_snapshot(meta_at(2), b"z" * 100)
        storage_error_of(machine, machine.persistence.save(None, (), None))
        machine.disk.capacity = 1 << 40
        machine.reopen()
        found = machine.recovered
        first = found.snapshot.index + 1 if found.snapshot else 1
        assert [item.index for item in found.entries] == list(range(first, 4))
        machine.write_snapshot(meta_at(3), b"z" * 100)
        assert machine.read_snapshot() == (meta_at(3), b"z" * 100)


def check_enospc_in_repair():
    def torn():
        machine = started()
        (path,) = machine.segments()
        machine.disk.inode(path).data += b"torn"
        machine.disk.restart()
        return machine

    used = torn().disk.used
    machine = torn()
    machine.recover()
    for free_space in range(machine.disk.used - used):
        machine = torn()
        machine.disk.capacity = used - 4 + free_space
        with pytest.raises(StorageError) as caught:
            machine.open()
        assert "No space left" in str(caught.value)
        assert machine.disk.locks == set()
        machine.disk.capacity = 1 << 40
        machine.reopen()
        assert [item.index for item in machine.recovered.entries] == [1, 2, 3]
        machine.save(None, entries(4, 4))


def test_wal_write_on_a_full_disk_fails_unacknowledged_and_a_restart_recovers():
    check_enospc_in_save()
    check_enospc_behind_snapshot()
    check_enospc_in_repair()


@pytest.mark.parametrize("received", [False, True])
def test_snapshot_that_runs_out_of_disk_space_is_deleted_and_the_wal_keeps_working(
    received,
):
    content = b"z" * 100
    machine = started()
    used = machine.disk.used
    machine.write_snapshot(meta_at(2), content)
    size = len(machine.bytes_of(f"{SNAP}/{2:016x}-{1:016x}.snap"))
    for free_space in range(size - 1, -1, -sized(1, small=5)):
        machine = started()
        machine.disk.capacity = used + free_space
        with pytest.raises(InsufficientDiskSpace):
            machine.write_snapshot(meta_at(9), content, received=received)
        assert machine.persistence.last_snapshot_lacked_space
        assert machine.disk.list(SNAP) == []
        assert machine.disk.used == used
        machine.disk.capacity = 1 << 40
        machine.save(None, entries(4, 4))
        machine.write_snapshot(meta_at(4), content)
        assert not machine.persistence.last_snapshot_lacked_space
        assert machine.read_snapshot() == (meta_at(4), content)


def test_received_snapshot_must_leave_a_quarter_of_the_reserved_disk_space_free():
    machine = started(reserve_bytes=4000)
    machine.disk.capacity = machine.disk.used + 1000 + 99
    machine.disk.calls.clear()
    with pytest.raises(
        InsufficientDiskSpace, match="cannot write 100 bytes: only 1099 bytes are free"
    ):
        machine.write_snapshot(meta_at(9), b"z" * 100, received=True)
    assert machine.disk.calls == []


def test_snapshot_being_received_is_discarded_if_free_disk_space_runs_low():
    machine = started(reserve_bytes=4000)
    machine.disk.capacity = machine.disk.used + 10_000
    writer = machine.persistence.receive_snapshot(meta_at(9), 300)
    machine.do(writer.write(b"z" * 100))
    machine.disk.capacity -= 8800
    with pytest.raises(InsufficientDiskSpace):
        machine.do(writer.write(b"z" * 100))
    assert machine.disk.list(SNAP) == []
    machine.do(writer.abort())
    machine.save(None, entries(4, 4))
    with pytest.raises(InvariantViolated):
        machine.do(writer.write(b"z"))


def free_bytes(machine):
    return machine.do(machine.persistence.enforce_budget(0)).free_bytes


def with_obsolete_files():
    machine = started(reserve_bytes=1000, segment_bytes=1, wals_keep=100)
    for index in range(4, 30):
        machine.save(None, entries(index, index))
    for index in (28, 29):
        machine.write_snapshot(meta_at(index), bytes(500))
    return machine


@pytest.mark.parametrize("snapshot_count", [1, 2])
def test_member_that_crashed_on_a_full_disk_deletes_obsolete_files_to_start(
    snapshot_count,
):
    machine = with_obsolete_files()
    machine.settings = attrs.evolve(machine.settings, reserve_bytes=30_000)
    for name in machine.disk.list(SNAP)[:-snapshot_count]:
        machine.disk.remove(f"{SNAP}/{name}")
    machine.disk.capacity = machine.disk.used
    assert machine.reopen().recovered.snapshot == meta_at(29)


def hide_the_shortage(machine, free_space=0):
    """Fill the disk like a file system quota, which the free space does not show."""
    machine.disk.free_bytes = lambda _: 1 << 40
    machine.disk.capacity = machine.disk.used + free_space


def save_or_defer(machine, *args):
    saved = Deferred()
    machine.persistence.save_with_callback(saved.callback, None, *args)
    machine.do(saved)


def test_wal_write_that_meets_a_hidden_quota_deletes_obsolete_files():
    machine = with_obsolete_files()
    hide_the_shortage(machine)
    with pytest.raises(InsufficientDiskSpace):
        save_or_defer(machine, entries(30, 30), None)
    assert free_bytes(machine) == 0
    assert len(machine.disk.list(SNAP)) == 1
    save_or_defer(machine, entries(30, 30), None)
    assert free_bytes(machine) == 1 << 40
    assert list(machine.reopen().recovered.entries) == list(entries(30, 30))


@pytest.mark.parametrize("received", [False, True])
def test_snapshot_that_meets_a_hidden_quota_deletes_obsolete_files(received):
    machine = with_obsolete_files()
    machine.save(None, entries(30, 30))
    hide_the_shortage(machine, 100)
    with pytest.raises(InsufficientDiskSpace):
        machine.write_snapshot(meta_at(30), bytes(500), received=received)
    free_bytes(machine)
    machine.write_snapshot(meta_at(30), bytes(500), received=received)
    free_bytes(machine)
    assert len(machine.disk.list(SNAP)) == 2, "obsolete files are kept again"


def test_start_that_meets_a_hidden_quota_makes_space_for_the_next_attempt():
    machine = with_obsolete_files()
    hide_the_shortage(machine)
    with pytest.raises(DiskFull):
        machine.reopen()
    assert machine.reopen().recovered.snapshot == meta_at(29)


EDQUOT = OSError(errno.EDQUOT, "Disk quota exceeded")


def test_obsolete_files_that_are_too_costly_to_delete_now_are_deleted_later():
    machine = with_obsolete_files()
    machine.disk.capacity = machine.disk.used
    machine.disk.failing = {"remove": EDQUOT}
    assert free_bytes(machine) == 0
    machine.disk.failing = {}
    assert free_bytes(machine) > 0
    machine.disk.capacity = machine.disk.used
    machine.disk.failing = {"remove": EIO}
    storage_error_of(machine, machine.persistence.enforce_budget(0))


@pytest.mark.parametrize("has_received", [False, True])
def test_snapshot_and_compaction_succeed_on_a_disk_too_full_to_delete(has_received):
    machine = started(segment_bytes=1, wals_keep=1, snapshots_keep=1)
    machine.save(None, entries(4, 4))
    machine.write_snapshot(meta_at(3))
    if has_received:
        machine.write_snapshot(meta_at(4), received=True)
    machine.disk.failing = {"remove": EDQUOT}
    machine.write_snapshot(meta_at(4))
    machine.do(machine.persistence.compact(4))
    assert machine.do(machine.persistence.read_entries(4, 4)) == list(entries(4, 4))
    machine.disk.failing = {}
    machine.do(machine.persistence.compact(4))
    assert len(machine.disk.list(SNAP)) == len(machine.segments()) == 1


@pytest.mark.parametrize("call", ["append", "allocate"])
def test_start_waits_if_the_disk_is_too_full_to_undo_a_write(call):
    machine = started(ahead_bytes=100)
    machine.close()
    machine.disk.failing = {call: EDQUOT, "truncate": EDQUOT}
    with pytest.raises(DiskFull):
        machine.open()
    assert list(machine.reopen().recovered.entries) == list(entries(1, 3))


def test_partial_write_that_cannot_be_undone_yet_is_undone_before_its_retry():
    machine = started(ahead_bytes=0)
    hide_the_shortage(machine, 10)
    machine.disk.failing = {"truncate": EDQUOT}
    for _ in range(2):
        with pytest.raises(InsufficientDiskSpace):
            save_or_defer(machine, entries(4, 4), None)
        machine.disk.capacity = 1 << 40
    machine.disk.failing = {}
    save_or_defer(machine, entries(4, 4), None)
    assert list(machine.reopen().recovered.entries) == list(entries(1, 4))


def test_failed_fsync_while_undoing_a_write_is_fatal(monkeypatch):
    machine = started(ahead_bytes=0)
    hide_the_shortage(machine, 10)
    monkeypatch.setattr("kvd.replica.storage.data_dir.is_fsync_failure", lambda _: True)
    machine.disk.failing = {"truncate": EDQUOT}
    with pytest.raises(StorageError):
        save_or_defer(machine, entries(4, 4), None)


@pytest.mark.parametrize("is_retried", [False, True])
@pytest.mark.parametrize("installed", [None, meta_at(9)])
@pytest.mark.parametrize("free_space", [0, 1, 14])
def test_raft_write_on_a_full_disk_can_be_retried(free_space, installed, is_retried):
    machine = started(reserve_bytes=1000, segment_bytes=1)
    machine.write_snapshot(meta_at(9), received=True)
    index = 10 if installed else 4
    save = partial(save_or_defer, machine, entries(index, index), installed)
    for _ in range(2):
        machine.disk.capacity = machine.disk.used + free_space
        with pytest.raises(InsufficientDiskSpace):
            save()
        free_bytes(machine)
    machine.disk.capacity = 1 << 40
    machine.write_snapshot(meta_at(2))
    free_bytes(machine)
    if is_retried:
        save()
    machine.close()
    indexes = [item.index for item in machine.reopen().recovered.entries]
    assert (index in indexes) is is_retried


def test_spool_file_returns_its_blocks_until_they_are_corrupt():
    machine = started()
    file = machine.persistence.create_spool_file()
    assert [machine.do(file.append(block)) for block in (b"a", b"bc")] == [0, 1]
    assert machine.do(file.read(1)) == b"bc"
    assert machine.do(machine.persistence.enforce_budget(0)).snapshot_bytes == 3
    machine.disk.truncate(f"{SNAP}/spool.1.tmp", 2)
    assert "checksum" in str(storage_error_of(machine, file.read(1)))
    machine.save(None, entries(4, 4))
    assert machine.reopen().disk.list(SNAP) == [], "a restart deletes it"


@pytest.mark.parametrize("blocks", [0, 1])
def test_spool_file_that_is_deleted_during_an_append_stays_deleted(blocks):
    machine = started()
    file = machine.persistence.create_spool_file()
    for _ in range(blocks):
        machine.do(file.append(b"a"))
    appending = file.append(b"b")
    file.delete()
    storage_error_of(machine, appending)
    assert machine.disk.list(SNAP) == []
    assert machine.do(machine.persistence.enforce_budget(0)).snapshot_bytes == 0


def test_reader_of_a_live_segment_accepts_that_a_partial_write_is_undone():
    machine = started()
    (path,) = machine.segments()
    file = BufferedFile(machine.disk, path, may_shrink=True)
    machine.disk.truncate(path, 10)
    assert len(file.read_at(0, 20)) == file.size == 10


@pytest.mark.parametrize("shortage", ["inodes", "disk quota"])
def test_wal_stays_in_its_segment_while_there_is_no_space_for_another(shortage):
    """The free space that the file system reports shows neither shortage."""
    machine = started(segment_bytes=1)
    disk = machine.disk
    disk.free_bytes = lambda _: 1 << 40
    if shortage == "inodes":
        disk.failing["create"] = OSError(errno.ENOSPC, "No space left on device")
    else:
        disk.capacity = disk.used + SEGMENT_HEADER_BYTES - 1
    names = disk.list(WAL)
    machine.save(None, ())
    assert disk.list(WAL) == names
    disk.failing.clear()
    disk.capacity = 1 << 40
    machine.save(None, entries(4, 4))
    assert len(disk.list(WAL)) == len(names) + 1
    assert list(machine.reopen().recovered.entries) == list(entries(1, 4))


@pytest.mark.parametrize(
    ("call", "code"), [("create", errno.EIO), ("sync", errno.ENOSPC)]
)
def test_other_failures_to_create_a_segment_are_fatal(call, code):
    machine = started(segment_bytes=1)
    machine.disk.failing[call] = OSError(code, "failed")
    storage_error_of(machine, machine.persistence.save(None, entries(4, 4), None))
    assert machine.persistence.wal.state.last_index == 3


def test_obsolete_wal_over_budget_is_deleted_long_before_the_reserve_is_reached():
    machine = with_obsolete_files()
    before = machine.do(machine.persistence.enforce_budget(0))
    machine.disk.capacity = machine.disk.used + 5000
    usage = machine.do(machine.persistence.enforce_budget(0))
    assert before.wal_bytes > usage.wal_budget_bytes >= usage.wal_bytes
    assert usage.wal_bytes > usage.wal_budget_bytes - 500, "no more than necessary"
    assert len(machine.disk.list(SNAP)) == 2


@pytest.mark.parametrize("fits", [False, True])
def test_obsolete_files_make_way_only_for_a_snapshot_that_then_fits(fits):
    machine = with_obsolete_files()
    obsolete = machine.do(machine.persistence.enforce_budget(0)).obsolete_bytes
    used = machine.disk.used
    machine.disk.capacity = used + 1000
    writer = machine.persistence.receive_snapshot(meta_at(99), obsolete + 751 - fits)
    with contextlib.nullcontext() if fits else pytest.raises(InsufficientDiskSpace):
        machine.do(writer.write(b"z"))
    assert (machine.disk.used < used) is fits
    assert machine.reopen().recovered.snapshot == meta_at(29)


def test_snapshot_in_progress_counts_as_an_own_file_until_it_is_aborted():
    machine = started()
    writer = machine.persistence.create_snapshot(meta_at(2), 0)
    machine.do(writer.write(bytes(100)))
    assert machine.do(machine.persistence.enforce_budget(0)).snapshot_bytes == 100
    machine.do(writer.abort())
    assert machine.do(machine.persistence.enforce_budget(0)).snapshot_bytes == 0


def test_low_disk_space_keeps_the_whole_wal_without_a_snapshot():
    machine = started(reserve_bytes=1000, segment_bytes=1)
    machine.save(None, entries(4, 4))
    before = machine.segments()
    machine.disk.capacity = machine.disk.used + 999
    assert free_bytes(machine) <= 999
    assert set(machine.segments()) >= set(before)


@pytest.mark.source_only("patches compiled code")
def test_low_disk_space_frees_the_wal_of_a_snapshot_that_a_crash_left_unrecorded():
    machine = started(reserve_bytes=1000, segment_bytes=1)
    machine.save(None, entries(4, 4))
    machine.persistence.record_snapshot_in_wal = lambda _: None
    machine.write_snapshot(meta_at(4))
    machine.reopen()
    for _ in range(20):
        machine.disk.capacity = machine.disk.used + 999
        free_bytes(machine)
    assert len(machine.segments()) == 1
    assert machine.reopen().recovered.snapshot == meta_at(4)


def test_low_disk_space_frees_the_wal_that_only_a_deleted_snapshot_needed():
    machine = started(reserve_bytes=1000, segment_bytes=1)
    for index in range(4, 10):
        machine.save(None, entries(index, index))
    machine.write_snapshot(meta_at(5))
    machine.write_snapshot(meta_at(8))
    for _ in range(20):
        machine.disk.capacity = machine.disk.used + 999
        free_bytes(machine)
    assert machine.segments()[0].endswith("9.wal"), "it starts at entry 9"
    machine.disk.capacity = 1 << 40
    recovered = machine.reopen().recovered
    assert recovered.snapshot == meta_at(8)
    assert [entry.index for entry in recovered.entries] == [9]


@pytest.mark.parametrize("keep", [0, 4])
def test_low_disk_space_triggers_deletion_of_unneeded_snapshots_and_wal_segments(keep):
    machine = started(
        reserve_bytes=1000, segment_bytes=1, snapshots_keep=keep, wals_keep=keep
    )
    for index in range(4, 10):
        machine.save(None, entries(index, index))
        machine.write_snapshot(meta_at(index))
    machine.do(machine.persistence.compact(9))
    machine.save(None, entries(10, 10))

    def files():
        return len(machine.disk.list(SNAP)), len(machine.segments())

    before = files()
    free_bytes(machine)
    assert files() == before
    for _ in range(2):
        machine.disk.capacity = machine.disk.used + 10
        free_bytes(machine)
    assert files() == ((1, 2) if keep else before), "a limit of 0 keeps all files"
    assert machine.read_snapshot()[0] == meta_at(9)
    machine.disk.capacity = 1 << 40
    assert machine.reopen().recovered.snapshot == meta_at(9)


@pytest.mark.parametrize("call", ["append", "sync"])
def test_exceeded_disk_quota_during_a_snapshot_is_treated_like_a_full_disk(call):
    machine = started()
    machine.disk.failing = {call: OSError(errno.EDQUOT, "Disk quota exceeded")}
    with pytest.raises(InsufficientDiskSpace, match="Disk quota exceeded"):
        machine.write_snapshot(meta_at(2))
    machine.disk.failing = {}
    machine.save(None, entries(4, 4))


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_acknowledging_a_failed_write_is_caught(monkeypatch):
    def careless(self, type_, body):
        with contextlib.suppress(StorageError):
            whole(self, type_, body)

    whole = Wal._write
    monkeypatch.setattr(Wal, "_write", careless)
    with pytest.raises(pytest.fail.Exception):
        check_enospc_in_save()


# -- Acknowledgments and fsync ---------------------------------------------------------


def check_acks():
    machine = started()
    (path,) = machine.segments()
    inode = machine.disk.inode(path)
    acked = []

    def note(_, number):
        acked.append(number)
        assert len(acked) == number
        assert inode.synced == len(inode.data)

    saves = [
        machine.persistence.save(None, entries(index, index), None)
        for index in range(4, 10)
    ]
    for number, saving in enumerate(saves, 1):
        saving.addCallback(note, number)
    assert acked == []
    for number, saving in enumerate(saves, 1):
        size = len(inode.data)
        machine.worker.run_one()
        assert len(acked) == number
        assert not isinstance(saving.result, Exception)
        machine.do(saving)
        assert len(inode.data) > size


def test_wal_writes_are_acknowledged_in_order_after_their_fsync():
    check_acks()


def unsynced(self, type_, body):
    """A planted bug that writes a WAL record without an fsync."""
    self._file.sync, real = (lambda: None), self._file.sync
    try:
        real_write(self, type_, body)
    finally:
        self._file.sync = real


real_write = Wal._write


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_acknowledging_before_fsync_is_caught(monkeypatch):
    monkeypatch.setattr(Wal, "_write", unsynced)
    with pytest.raises(AssertionError):
        check_acks()


def check_single_node():
    for cut in range(8):
        for seed in range(6):
            machine = started()
            machine.disk.cut_at = cut
            acked = 3
            try:
                for index in range(4, 8):
                    machine.save(state(commit=index), entries(index, index))
                    acked = index
            except PowerCut:
                pass
            machine.disk.power_cut(seeded(seed))
            machine.open()
            got = [item.index for item in machine.recovered.entries]
            assert got in (list(range(1, acked + 1)), list(range(1, acked + 2)))


def test_acknowledged_write_on_a_single_member_survives_a_crash():
    check_single_node()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_skipping_fsync_is_caught_by_the_crash_test(monkeypatch):
    monkeypatch.setattr(Wal, "_write", unsynced)
    with pytest.raises((AssertionError, StorageError)):
        check_single_node()


# -- The hard state never lags behind the entries --------------------------------------


def check_hard_state_order():
    machine = StorageFixture().open()
    machine.save(state(term=1, vote=1), entries(1, 2))
    (path,) = machine.segments()
    before = len(machine.bytes_of(path))
    machine.save(state(term=5, vote=3, commit=2), entries(3, 4, term=5))
    data = bytes(machine.bytes_of(path))
    for end in range(before, len(data) + 1):
        other = StorageFixture().open()
        other.set_bytes(path, data[:end])
        other.reopen()
        found = other.recovered
        last = found.entries[-1]
        assert last.term <= found.hard_state.term
        whole = end == len(data)
        assert found.hard_state == (state(5, 3, 2) if whole else state(1, 1))
        assert last.index == (4 if whole else 2)


def test_hard_state_and_entries_are_saved_atomically():
    check_hard_state_order()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_saving_hard_state_after_entries_is_caught(monkeypatch):
    def two_records(self, save, **_):
        self._write(RecordType.SAVE, encode_record_body(save._replace(hard_state=None)))
        self._write(
            RecordType.SAVE,
            encode_record_body(RaftStateRecord(save.hard_state, (), None)),
        )

    monkeypatch.setattr(Wal, "save", two_records)
    with pytest.raises((AssertionError, StorageError)):
        check_hard_state_order()


def test_reported_free_space_is_the_minimum_of_the_data_and_wal_file_systems(
    monkeypatch,
):
    machine = StorageFixture(wal_dir="/log").open()
    free = {SNAP: 10, "/log": 20}
    monkeypatch.setattr(machine.disk, "free_bytes", free.__getitem__)
    assert free_bytes(machine) == 10
    free["/log"] = 3
    assert free_bytes(machine) == 3
    assert not machine.do(machine.persistence.enforce_budget(0)).is_shared
    assert not any(call[1].startswith(WAL) for call in machine.disk.calls)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
def test_failed_disk_probe_is_fatal_unless_the_disk_is_full(code):
    class FailingDisk(FakeDisk):
        def probe(self, directory):
            raise OSError(code, "failed", directory)

    machine = StorageFixture(FailingDisk()).open()
    is_fatal = code == errno.EIO
    with pytest.raises(StorageError) if is_fatal else contextlib.nullcontext():
        machine.do(machine.persistence.probe_disk())
