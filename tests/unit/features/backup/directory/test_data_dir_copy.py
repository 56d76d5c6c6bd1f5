"""Backups of a data directory, including that of a running member."""

import errno
import os
from contextlib import nullcontext

import attrs
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvd.errors import StorageError
from kvd.features.backup.directory import data_dir_copy as backup_module
from kvd.features.backup.directory.data_dir_copy import (
    back_up,
    create_data_dir_from_snapshot,
)
from kvd.replica.storage import contents as contents_module
from kvd.replica.storage.contents import read_contents
from kvd.replica.storage.data_dir import DataDir, Identity, StorageSettings
from kvd.replica.storage.live_view import LiveDataDirView
from kvd.replica.storage.records import SEGMENT_HEADER_BYTES
from kvd.replica.storage.recovery import DataKind
from kvd.replica.storage.snapshots import SnapshotDirectory
from tests.unit.replica.storage.backup_helpers import run
from tests.unit.replica.storage.crash_model import RandomWorkload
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

TARGET = "/backups/one"
NEW = Identity(member_id=0x1234, cluster_id=0x5678)


def back_up_machine(machine, *, target=TARGET, wal="", pause=lambda _: None, **given):
    return run(
        back_up(
            machine.disk,
            member=machine.settings,
            backup=StorageSettings(data_dir=target, wal_dir=wal, **given),
            identity=NEW,
            random_bytes=os.urandom,
            pause=pause,
        )
    )


def restored(machine, target=TARGET, wal=""):
    """Open a storage on the backup, as a starting member would."""
    other = StorageFixture(machine.disk)
    other.settings = StorageSettings(data_dir=target, wal_dir=wal)
    other.recover()
    other.content = other.read_snapshot()[1] if other.recovered.snapshot else b""
    other.close()
    return other


def with_log(**given):
    machine = StorageFixture(
        segment_bytes=300, snapshots_keep=0, wals_keep=0, **given
    ).open()
    for index in range(1, 11):
        machine.save(state(term=2, commit=index - 1), [entry(index, 2)])
    return machine


def leftovers(machine):
    return [path for path in machine.disk.directories if path.startswith("/backups/")]


def test_backup_holds_the_snapshot_and_all_later_entries():
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
    done, _ = back_up_machine(machine)
    other = restored(machine)
    found = other.recovered
    assert found.identity == NEW
    assert found.copy_marker == IDENTITY
    assert not found.is_restored
    assert found.snapshot == meta_at(4, 2)
    assert other.content == b"what was there at 4"
    # Entry 10 was acknowledged, although the commit index on disk does not cover it.
    assert found.entries == tuple(entry(index, 2) for index in range(5, 11))
    assert found.hard_state == state(term=2, vote=0, commit=10)
    assert attrs.astuple(done, recurse=False)[1:7] == (4, 19, 6, 103, 10, 2)
    # The source member is unaffected and can keep writing.
    machine.save(None, [entry(11, 2)])
    machine.reopen()
    assert machine.recovered.entries[-1] == entry(11, 2)


def test_backup_of_a_member_without_a_snapshot_contains_the_whole_log():
    machine = with_log()
    done, _ = back_up_machine(machine)
    found = restored(machine).recovered
    assert found.snapshot is None
    assert found.entries == tuple(entry(index, 2) for index in range(1, 11))
    assert (done.snapshot_index, done.snapshot_bytes, done.entries) == (0, 0, 10)


def test_backup_with_no_entries_after_the_snapshot_has_an_empty_log():
    machine = with_log()
    machine.write_snapshot(meta_at(10, 2), b"all")
    done, _ = back_up_machine(machine)
    found = restored(machine).recovered
    assert (found.snapshot, found.entries) == (meta_at(10, 2), ())
    assert (done.last_index, done.last_term) == (10, 2)


def test_member_its_backup_and_a_backup_of_that_backup_have_the_same_checksum():
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
    first, _ = back_up_machine(machine)
    again, _ = back_up_machine(machine, target="/backups/two")
    machine.settings = StorageSettings(data_dir=TARGET)
    third, _ = back_up_machine(machine, target="/backups/three")
    assert first.checksum == again.checksum == third.checksum
    assert restored(machine, "/backups/three").recovered.copy_marker == NEW
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 5")
    assert back_up_machine(machine)[0].checksum != first.checksum
    machine.save(None, [entry(11, 2)])
    other = back_up_machine(machine, target="/backups/two")[0].checksum
    assert other != back_up_machine(with_log())[0].checksum


def test_backup_supports_separate_wal_directories():
    machine = with_log(wal_dir="/log")
    back_up_machine(machine, wal="/backup-log")
    other = restored(machine, wal="/backup-log")
    assert len(other.recovered.entries) == 10
    assert machine.disk.list("/backup-log")[0] == f"{0:016x}-{1:016x}.wal"
    assert f"{TARGET}/member/wal" not in machine.disk.directories


def test_long_log_is_backed_up_in_batches_and_several_segments(monkeypatch):
    monkeypatch.setattr(backup_module, "SAVE_BYTES", 50)
    machine = with_log()
    back_up_machine(machine, segment_bytes=200)
    assert len(machine.disk.list(f"{TARGET}/member/wal")) > 3
    assert len(restored(machine).recovered.entries) == 10


def test_backup_reports_its_progress(monkeypatch):
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), bytes(200))
    monkeypatch.setattr(contents_module, "READ_BYTES_MAX", 4)
    monkeypatch.setattr(backup_module, "_PROGRESS_CHUNKS", 20)
    _, lines = back_up_machine(machine)
    path = f"{SNAP}/{4:016x}-{2:016x}.snap"
    assert lines == [
        *[f"copied {number} of 0 MiB of {path}" for number in (20, 40)],
        "verifying the backup",
    ]


def test_backup_uses_an_older_snapshot_if_the_newest_is_corrupt():
    machine = with_log()
    for index in (2, 4):
        machine.write_snapshot(meta_at(index, 2), b"what was there at %d" % index)
    newest = f"{SNAP}/{4:016x}-{2:016x}.snap"
    machine.bytes_of(newest)[-30] ^= 1
    done, _ = back_up_machine(machine)
    assert restored(machine).recovered.snapshot == meta_at(2, 2)
    assert len(done.notes) == 2
    assert done.notes[0].startswith(newest)


def test_backup_uses_a_received_snapshot_that_is_ahead_of_the_wal():
    machine = with_log()
    machine.write_snapshot(meta_at(50, 3), b"a leader's", received=True)
    received = f"{SNAP}/{50:016x}-{3:016x}.received"
    machine.disk.rename(received, received.replace("received", "snap"))
    back_up_machine(machine)
    other = restored(machine)
    assert other.recovered.snapshot == meta_at(50, 3)
    assert (other.recovered.entries, other.content) == ((), b"a leader's")
    assert other.recovered.hard_state == state(term=3, vote=0, commit=50)


# -- Torn writes and corruption --------------------------------------------------------


@pytest.mark.parametrize("rest", [1, 20, 40, 70])
def test_backup_ignores_a_torn_write_without_modifying_the_source(rest):
    machine = with_log()
    (*_, path) = machine.segments()
    before = len(machine.bytes_of(path))
    machine.save(None, [entry(11, 2, b"z" * 60)])
    (*_, now) = machine.segments()
    if now != path:
        path, before = now, SEGMENT_HEADER_BYTES
    whole = bytes(machine.bytes_of(path))
    machine.set_bytes(path, whole[: before + rest])
    back_up_machine(machine)
    assert len(restored(machine).recovered.entries) == 10
    assert bytes(machine.bytes_of(path)) == whole[: before + rest], (
        "source is unchanged"
    )


def test_backup_of_a_corrupt_wal_reports_the_offset_and_cleans_up():
    machine = with_log()
    path = machine.segments()[1]
    machine.bytes_of(path)[90] ^= 1
    pauses = []
    with pytest.raises(StorageError) as caught:
        back_up_machine(machine, pause=pauses.append)
    assert (caught.value.path, caught.value.offset) == (path, SEGMENT_HEADER_BYTES)
    assert len(pauses) == 1, "the same error twice is not transient"
    assert leftovers(machine) == []
    assert machine.disk.holding == 0


def test_backup_fails_if_the_last_wal_segment_is_missing_after_a_rotation():
    machine = with_log()
    (*_, last) = machine.segments()
    machine.disk.remove(last)
    with pytest.raises(StorageError, match="this WAL segment is missing") as caught:
        back_up_machine(machine)
    assert caught.value.path == last
    machine.disk.create(last + ".tmp")  # The power failed before the rename.
    assert back_up_machine(machine)[0].last_index < 10


def test_backup_rejects_a_source_without_usable_member_data():
    machine = StorageFixture()
    with pytest.raises(StorageError, match=r"^/data: no member data found"):
        back_up_machine(machine)
    machine.open()
    with pytest.raises(
        StorageError,
        match=r"^/data: this member has no Raft log entries to back up yet",
    ):
        back_up_machine(machine)
    machine.save(state(), entries(1, 1))
    for path in machine.segments():
        machine.disk.remove(path)
    with pytest.raises(StorageError, match=f"^{WAL}: the WAL is missing"):
        back_up_machine(machine)
    del machine.disk.directories[WAL]
    with pytest.raises(StorageError, match=f"^{WAL}: No such directory"):
        back_up_machine(machine)
    machine.disk.failing["read"] = OSError(errno.EACCES, "Permission denied")
    with pytest.raises(StorageError, match="identity: Permission denied"):
        back_up_machine(machine)
    assert leftovers(machine) == []


@pytest.mark.parametrize("call", ["read", "open_for_reading"])
def test_backup_fails_on_an_io_error_instead_of_stopping_early(monkeypatch, call):
    machine = with_log()

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    for name in ("open_for_reading",) if call == "open_for_reading" else ():
        monkeypatch.setattr(machine.disk, name, fail, raising=True)
    if call == "read":
        real = machine.disk.open_for_reading

        def hold(path):
            held = real(path)
            held.read = fail
            return held

        monkeypatch.setattr(machine.disk, "open_for_reading", hold)
    with pytest.raises(StorageError, match=f"{WAL}/.*wal.*: Input/output error"):
        back_up_machine(machine)
    assert leftovers(machine) == []


def test_backup_fails_on_an_unknown_file_in_the_wal_directory():
    machine = with_log()
    machine.disk.create(f"{WAL}/stranger")
    with pytest.raises(
        StorageError, match="unexpected file in the WAL directory; move it elsewhere"
    ):
        back_up_machine(machine)
    machine.disk.remove(f"{WAL}/stranger")
    machine.disk.create(f"{SNAP}/zz.snap")
    assert len(back_up_machine(machine)[0].notes) == 1


# -- Concurrent changes by a running member --------------------------------------------


def test_backup_retries_when_source_files_are_deleted_concurrently():
    machine = StorageFixture(segment_bytes=1, snapshots_keep=1, wals_keep=1).open()
    machine.save(state(term=2), [entry(1, 2)])
    looks = []

    def work():
        looks.append(1)
        if len(looks) in {3, 6}:  # Between listing the snapshots and opening one.
            index = len(looks)
            machine.disk.before_read = lambda: None
            for item in range(index, index + 3):
                last = machine.persistence._wal.state.last_index
                machine.save(state(term=2, commit=last), [entry(last + 1, 2)])
                machine.write_snapshot(meta_at(last, 2), b"%d" % item)
                machine.do(machine.persistence.compact(last))
            machine.disk.before_read = work

    machine.save(state(term=2, commit=1), [entry(2, 2)])
    machine.write_snapshot(meta_at(1, 2), b"1")
    machine.disk.before_read = work
    pauses = []
    done, _ = back_up_machine(machine, pause=pauses.append)
    assert pauses == [contents_module.PAUSE_SECONDS]
    assert done.last_index >= 5


def test_backup_gives_up_after_the_maximum_number_of_attempts(monkeypatch):
    machine = with_log()
    real, tries = LiveDataDirView.open_files, []

    def flicker(self):
        tries.append(1)
        real(self)
        raise StorageError(f"trouble {len(tries)}")

    monkeypatch.setattr(LiveDataDirView, "open_files", flicker)
    with pytest.raises(StorageError, match="trouble 100"):
        back_up_machine(machine)
    assert machine.disk.holding == 0


def check_live(seed, segment_bytes, ahead_bytes=0):
    """
    Back up a member that runs random operations whenever the backup reads the disk.
    """
    random = seeded(seed)
    machine = StorageFixture(
        segment_bytes=segment_bytes,
        ahead_bytes=ahead_bytes,
        snapshots_keep=random.choice([0, 1, 2]),
        wals_keep=random.choice([0, 1, 2]),
    ).open()
    life = RandomWorkload(random, machine)
    for _ in range(random.randrange(30)):
        life.step()
    if not life.model.last:
        return
    models = [life.model.copy()]
    working = []

    def work():
        if not working and random.randrange(3) == 0:
            working.append(1)
            for _ in range(random.randrange(1, 6)):
                life.step()
                models.append(life.model.copy())
            working.clear()

    machine.disk.before_read = work
    done, _ = back_up_machine(machine)
    machine.disk.before_read = lambda: None
    other = restored(machine)
    found = other.recovered
    index = found.snapshot.index if found.snapshot else 0
    got = [(item.term, item.data) for item in found.entries]
    assert any(
        model.base <= index <= model.last
        and got == model.after(index)
        and (not index or model.term_at(index) == found.snapshot.term)
        for model in models
    ), (got, models)
    if index:
        assert other.content in {b"own %d" % index, b"received %d" % index}
    assert done.last_index == index + len(got)
    # The source member must be unaffected.
    machine.reopen()
    life.check()
    assert machine.disk.holding == 0


@settings(max_examples=80, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    seed=st.integers(0, 1 << 32),
    segment_bytes=st.sampled_from([1, 300, 1 << 20]),
    ahead_bytes=st.sampled_from([0, 100, 1000]),
)
@pytest.mark.slow
def test_backup_of_a_running_member_equals_a_state_that_the_member_once_had(
    seed, segment_bytes, ahead_bytes
):
    check_live(seed, segment_bytes, ahead_bytes)


def test_backup_succeeds_while_the_member_keeps_replacing_snapshots():
    # With this seed, snapshots are replaced during each of ten attempts.
    check_live(345527, 1)


def test_backup_succeeds_while_the_member_keeps_rotating_its_wal():
    check_live(5122, 1, 100)


def test_planted_bug_dropping_the_last_backup_entry_is_caught(monkeypatch):
    real = contents_module._assemble_contents

    def forgetful(disk, view, data, identity):
        whole = yield from real(disk, view, data, identity)
        if identity != IDENTITY:
            return whole
        return attrs.evolve(whole, entries=whole.entries[:-1])

    monkeypatch.setattr(contents_module, "_assemble_contents", forgetful)
    with pytest.raises((AssertionError, StorageError)):
        for seed in range(50):
            check_live(seed, 300)


# -- The target directories ------------------------------------------------------------


@pytest.mark.parametrize("at", [TARGET, "/backup-log"])
def test_backup_rejects_a_target_directory_that_is_not_empty(at):
    machine = with_log()
    machine.disk.make_directory(at)
    machine.disk.create(f"{at}/precious")
    with pytest.raises(StorageError, match=f"^{at}: the directory is not empty"):
        back_up_machine(machine, wal="/backup-log")
    assert machine.disk.list(at) == ["precious"]
    machine.disk.remove(f"{at}/precious")
    back_up_machine(machine, wal="/backup-log")
    assert len(restored(machine, wal="/backup-log").recovered.entries) == 10


def test_backup_rejects_an_unreadable_target_directory(monkeypatch):
    machine = with_log()
    real = machine.disk.list

    def forbidden(directory):
        if directory == TARGET:
            raise OSError(errno.EACCES, "Permission denied", directory)
        return real(directory)

    monkeypatch.setattr(machine.disk, "list", forbidden)
    with pytest.raises(StorageError, match=f"{TARGET}: Permission denied"):
        back_up_machine(machine)


def test_concurrent_backups_to_one_directory_exclude_each_other():
    machine = with_log()
    lock = f"{TARGET}.unfinished/lock"
    machine.disk.make_directory(f"{TARGET}.unfinished")
    held = machine.disk.lock(lock)
    with pytest.raises(
        StorageError, match=r"the directory is in use by another kvd .process 4242."
    ):
        back_up_machine(machine)
    assert machine.disk.list(f"{TARGET}.unfinished") == ["lock"]
    held.release()
    back_up_machine(machine)


def backup_crash_points(wal):
    def start():
        machine = with_log()
        machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
        return machine

    machine = start()
    machine.disk.cut_at = 1 << 30
    back_up_machine(machine, wal=wal)
    total = (1 << 30) - machine.disk.cut_at
    assert total > 20
    return start, total


@pytest.mark.parametrize("wal", ["", "/backup-log", f"{TARGET}/logs/wal"])
def test_power_failure_leaves_a_complete_backup_or_one_marked_as_unfinished(wal):
    start, total = backup_crash_points(wal)
    for cut_at in range(total + 1):
        machine = start()
        machine.disk.cut_at = cut_at
        try:
            back_up_machine(machine, wal=wal)
        except PowerCut:
            machine.disk.power_cut(seeded(cut_at))
        machine.disk.restart()
        machine.disk.failing = {}
        if TARGET not in machine.disk.directories:
            if "/backup-log" in machine.disk.directories:
                # The power failed between the two renames, so an operator has to clean
                # up.
                with pytest.raises(StorageError, match="the directory is not empty"):
                    back_up_machine(machine, wal=wal)
                continue
            back_up_machine(machine, wal=wal)  # This clears the unfinished backup.
        other = restored(machine, wal=wal)
        assert len(other.recovered.entries) == 6
        assert other.content == b"what was there at 4"
    assert cut_at == total


@pytest.mark.parametrize(
    "call", ["create", "append", "sync", "sync_directory", "rename"]
)
@pytest.mark.parametrize("wal", ["", "/backup-log", f"{TARGET}/logs/wal"])
def test_backup_leaves_no_partial_files_after_a_disk_error(call, wal):
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
    for calls in range(2 if call == "create" else 3):
        machine.disk.failing.clear()
        real, seen = machine.disk.called, []

        def count(name, path, real=real, seen=seen, calls=calls):
            if name == call and path.startswith("/backup"):
                seen.append(1)
                if len(seen) > calls:
                    machine.disk.failing[call] = OSError(28, "No space left on device")
            try:
                real(name, path)
            finally:
                machine.disk.failing.clear()

        machine.disk.called = count
        with pytest.raises(StorageError, match="No space left on device"):
            back_up_machine(machine, wal=wal)
        machine.disk.called = real
        assert leftovers(machine) == []
        assert not machine.disk.locks - {"/data/lock"}
    machine.save(None, [entry(11, 2)])


@pytest.mark.parametrize("call", ["append", "rename", None])
def test_data_dir_is_created_atomically_from_a_snapshot(call):
    disk = FakeDisk()
    if call:
        disk.failing[call] = OSError(28, "No space left on device")
    with pytest.raises(StorageError, match="No space left") if call else nullcontext():
        create_data_dir_from_snapshot(
            disk,
            StorageSettings(data_dir=TARGET),
            meta=meta_at(1),
            chunks=[b"all that there is"],
            identity=NEW,
            random_bytes=os.urandom,
        )
    assert disk.exists(f"{TARGET}/member/identity") == (call is None)
    assert call is None or not [path for path in disk.directories if TARGET in path]


def test_failed_data_dir_rename_rolls_back_the_wal_dir_rename():
    machine = with_log()
    real = machine.disk.called

    def called(name, path):
        if (name, path) == ("rename", TARGET):
            raise OSError(errno.ENOTEMPTY, "Directory not empty", path)
        real(name, path)

    machine.disk.called = called
    with pytest.raises(StorageError, match="Directory not empty"):
        back_up_machine(machine, wal="/backup-log")
    assert leftovers(machine) == []
    assert "/backup-log" not in machine.disk.directories


@pytest.mark.source_only("patches compiled code")
def test_backup_that_fails_verification_is_discarded(monkeypatch):
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
    real = SnapshotDirectory.rename_to_final_name

    def spoil(self, draft):
        real(self, draft)
        self.files = [attrs.evolve(file, crc=file.crc ^ 1) for file in self.files]

    with monkeypatch.context() as patched:
        patched.setattr(SnapshotDirectory, "rename_to_final_name", spoil)
        with pytest.raises(
            StorageError, match="the snapshot file changed while it was being copied"
        ):
            back_up_machine(machine)
    assert leftovers(machine) == []
    other = [entry(index, 2, b"other") for index in range(5, 11)]
    monkeypatch.setattr(backup_module, "_batch_entries", lambda _: [other])
    with pytest.raises(StorageError, match=r"unfinished: backup verification failed"):
        back_up_machine(machine)
    assert leftovers(machine) == []


def test_backup_fails_if_the_snapshot_file_is_truncated_while_it_is_being_copied():
    machine = with_log()
    machine.write_snapshot(meta_at(4, 2), b"what was there at 4")
    steps = read_contents(machine.disk, machine.settings, pause=lambda _: None)
    contents, _ = run(steps)
    machine.set_bytes(contents.snapshot.path, b"")
    with pytest.raises(StorageError, match="the file is truncated"):
        list(contents.snapshot_chunks())
    contents.close()


def test_wal_writes_into_preallocated_space_during_a_backup_do_not_force_a_retry():
    """The member writes whenever the backup reads, and the first attempt succeeds."""
    machine = StorageFixture(ahead_bytes=1 << 20).open()
    machine.save(state(), entries(1, 100))

    def save():
        last = machine.persistence.wal.state.last_index
        machine.save(state(), entries(last + 1, last + 1))
        machine.save(state(), entries(last + 2, last + 2))

    machine.disk.before_read = save
    attempts = []
    done, _ = back_up_machine(machine, pause=attempts.append)
    assert attempts == []
    assert done.last_index >= 100


def test_backup_is_recognized_as_a_copy_of_its_member():
    machine = with_log()
    back_up_machine(machine)
    found = restored(machine).recovered
    assert (found.kind, found.backup_source) == (DataKind.BACKUP, IDENTITY)


@pytest.mark.parametrize(
    ("has_peers", "kind"),
    [(False, DataKind.RESTORED_ALONE), (True, DataKind.RESTORED_WITH_PEERS)],
)
def test_restored_directory_is_not_mistaken_for_a_backup(has_peers, kind):
    machine = StorageFixture()
    create_data_dir_from_snapshot(
        machine.disk,
        StorageSettings(data_dir=TARGET),
        meta=meta_at(5, 2),
        chunks=[b"state"],
        identity=NEW,
        random_bytes=os.urandom,
        has_peers=has_peers,
    )
    found = restored(machine).recovered
    assert (found.kind, found.backup_source, found.is_restored) == (kind, None, True)


def test_members_own_directory_is_neither_a_backup_nor_restored():
    found = with_log().recovered
    assert (found.kind, found.is_restored) == (DataKind.MEMBER, False)


def test_wal_directory_that_would_hold_the_data_directory_is_rejected():
    machine = with_log()
    with pytest.raises(StorageError, match="needs a directory of its own"):
        back_up_machine(machine, wal="/backups")
    assert not machine.disk.exists(TARGET)


@pytest.mark.parametrize("is_only_member", [False, True])
def test_only_the_last_restore_decides_whether_it_is_the_only_member(is_only_member):
    machine = StorageFixture()
    interrupted = DataDir(
        machine.disk, StorageSettings(data_dir=f"{TARGET}.unfinished")
    )
    machine.disk.make_directory(interrupted.member_dir)
    interrupted.record_only_member()
    create_data_dir_from_snapshot(
        machine.disk,
        StorageSettings(data_dir=TARGET),
        meta=meta_at(5, 2),
        chunks=[b"state"],
        identity=NEW,
        random_bytes=os.urandom,
        is_only_member=is_only_member,
    )
    data = DataDir(machine.disk, StorageSettings(data_dir=TARGET))
    assert data.is_only_member() == is_only_member
