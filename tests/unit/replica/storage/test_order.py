"""The order of writes, renames and fsyncs, as the disk sees it."""

import contextlib

import pytest

from kvd.errors import InvariantViolated, StorageError
from kvd.replica.storage.persistence import SnapshotFileWriter, Storage
from kvd.replica.storage.snapshots import TemporarySnapshotFile
from tests.support.sizes import random_runs
from tests.unit.replica.storage.fakes import (
    DATA_DIR,
    SNAP,
    WAL,
    FakeDisk,
    PowerCut,
    StorageFixture,
    entries,
    meta_at,
    seeded,
    state,
)

MEMBER = f"{DATA_DIR}/member"


def calls(machine, action):
    machine.disk.calls.clear()
    action()
    return [call for call in machine.disk.calls if call[0] != "close"]


def segment(sequence, index):
    return f"{WAL}/{sequence:016x}-{index:016x}.wal"


def snap(index, suffix="snap"):
    return f"{SNAP}/{index:016x}-{1:016x}.{suffix}"


# -- Directories are fsynced after they change -----------------------------------------


def check_directory_syncs():
    machine = StorageFixture(segment_bytes=1, snapshots_keep=1)
    first, second, third = segment(0, 1), segment(1, 4), segment(2, 5)
    initialize = calls(machine, machine.open)
    assert initialize == [
        ("sync_directory", DATA_DIR),
        ("create", first + ".tmp"),
        ("append", first + ".tmp"),
        ("sync", first + ".tmp"),
        ("sync_directory", WAL),
        ("rename", first),
        ("sync_directory", WAL),
        ("create", f"{MEMBER}/identity.tmp"),
        ("append", f"{MEMBER}/identity.tmp"),
        ("sync", f"{MEMBER}/identity.tmp"),
        ("rename", f"{MEMBER}/identity"),
        ("sync_directory", MEMBER),
    ]
    assert calls(machine, lambda: machine.save(state(), entries(1, 3))) == [
        ("append", first),
        ("sync", first),
    ]
    assert calls(machine, lambda: machine.save(state(commit=3), entries(4, 4))) == [
        ("create", second + ".tmp"),
        ("append", second + ".tmp"),
        ("sync", second + ".tmp"),
        ("sync_directory", WAL),
        ("append", first),
        ("sync", first),
        ("rename", second),
        ("sync_directory", WAL),
        ("append", second),
        ("sync", second),
    ]
    assert calls(machine, lambda: machine.write_snapshot(meta_at(2), b"12345")) == [
        ("create", snap(2, "1.tmp")),
        ("append", snap(2, "1.tmp")),
        ("append", snap(2, "1.tmp")),
        ("append", snap(2, "1.tmp")),
        ("sync", snap(2, "1.tmp")),
        ("rename", snap(2)),
        ("sync_directory", SNAP),
        *cut(second, third),
        ("append", third),
        ("sync", third),
    ]
    fourth = segment(3, 5)
    assert calls(machine, lambda: machine.write_snapshot(meta_at(3), b"")) == [
        ("create", snap(3, "2.tmp")),
        ("append", snap(3, "2.tmp")),
        ("append", snap(3, "2.tmp")),
        ("sync", snap(3, "2.tmp")),
        ("rename", snap(3)),
        ("sync_directory", SNAP),
        *cut(third, fourth),
        ("append", fourth),
        ("sync", fourth),
        ("remove", snap(2)),
        ("sync_directory", SNAP),
    ]
    assert calls(machine, lambda: machine.do(machine.persistence.compact(3))) == [
        ("remove", first),
        ("sync_directory", WAL),
    ]


def cut(old, new):
    return [
        ("create", new + ".tmp"),
        ("append", new + ".tmp"),
        ("sync", new + ".tmp"),
        ("sync_directory", WAL),
        ("append", old),
        ("sync", old),
        ("rename", new),
        ("sync_directory", WAL),
    ]


def test_directory_is_fsynced_after_create_rename_and_unlink():
    check_directory_syncs()


@pytest.mark.parametrize("directory", [WAL, SNAP, MEMBER, DATA_DIR])
def test_planted_bug_skipping_a_directory_fsync_is_caught(monkeypatch, directory):
    real = FakeDisk.sync_directory

    def forgetful(self, path):
        if path != directory:
            real(self, path)

    monkeypatch.setattr(FakeDisk, "sync_directory", forgetful)
    with pytest.raises(AssertionError):
        check_directory_syncs()


def test_startup_fsyncs_the_directories_and_the_last_segment():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 1))
    (path,) = machine.segments()
    synced = calls(machine, machine.reopen)
    assert synced[:4] == [
        ("sync_directory", DATA_DIR),
        ("sync_directory", MEMBER),
        ("sync_directory", SNAP),
        ("sync_directory", WAL),
    ]
    assert synced[4:9] == [("sync", path), *[("append", path), ("sync", path)] * 2]
    assert synced[9] == ("create", f"{WAL}/{0:016x}-{187:016x}.seal.tmp")
    between = (187 + len(machine.bytes_of(path))) // 2  # the two empty records
    assert synced[10] == ("create", f"{MEMBER}/{0:016x}-{between:016x}.seal.tmp")
    assert synced[-1] == ("sync_directory", MEMBER)


# -- A crash at any step of a snapshot installation is safe ----------------------------


def with_log():
    machine = StorageFixture(segment_bytes=150, snapshots_keep=1).open()
    for index in range(1, 7):
        machine.save(state(commit=index), entries(index, index))
    machine.write_snapshot(meta_at(2), b"old")
    return machine


def own_snapshot(machine):
    machine.write_snapshot(meta_at(5), b"new")
    machine.do(machine.persistence.compact(5))


def install(machine):
    machine.write_snapshot(meta_at(50), b"new", received=True)
    machine.save(state(commit=50), entries(51, 52), meta_at(50))
    machine.do(machine.persistence.compact(50))


def check_crash_points(action, *, before, after):
    machine = with_log()
    machine.disk.cut_at = 1 << 30
    action(machine)
    total = (1 << 30) - machine.disk.cut_at
    assert total > 10
    seen = set()
    for cut_at in range(total + 1):
        for seed in range(random_runs(4)):
            machine = with_log()
            machine.disk.cut_at = cut_at
            with contextlib.suppress(PowerCut):
                action(machine)
            machine.disk.power_cut(seeded(seed))
            machine.open()
            found = machine.recovered
            meta, content = machine.read_snapshot()
            assert meta == found.snapshot
            got = (meta.index, content, [item.index for item in found.entries])
            assert got in (*before, *after)
            if cut_at == total:
                assert got in after
            seen.add(got[0])
            # The recovered WAL must accept another write.
            last = found.entries[-1].index if found.entries else meta.index
            machine.save(state(commit=last), entries(last + 1, last + 1))
            machine.reopen()
            assert machine.recovered.entries[-1].index == last + 1
    assert len(seen) == 2


def test_snapshot_install_is_atomic_at_every_crash_point():
    check_crash_points(
        own_snapshot,
        before=[(2, b"old", [3, 4, 5, 6])],
        after=[(5, b"new", [6])],
    )
    check_crash_points(
        install,
        before=[(2, b"old", [3, 4, 5, 6])],
        after=[(50, b"new", []), (50, b"new", [51, 52])],
    )


def check_own_crash_points():
    check_crash_points(
        own_snapshot,
        before=[(2, b"old", [3, 4, 5, 6])],
        after=[(5, b"new", [6])],
    )


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_renaming_a_snapshot_before_fsync_is_caught(monkeypatch):
    real = TemporarySnapshotFile.finish

    def hasty(self):
        self._open().sync = lambda: None
        real(self)

    monkeypatch.setattr(TemporarySnapshotFile, "finish", hasty)
    with pytest.raises((AssertionError, StorageError)):
        check_own_crash_points()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_deleting_the_old_snapshot_too_early_is_caught(monkeypatch):
    async def hasty(self):
        storage, run = self._storage, self._storage.run
        draft = await run(self._open_temporary_snapshot)
        await run(draft.finish)
        await run(self._storage._snapshots._disk.remove, snap(2))
        await run(storage.rename_to_final_name, draft)
        await run(storage.record_snapshot_in_wal, self._meta)
        storage._snapshots.files = storage._snapshots.files[-1:]

    monkeypatch.setattr(SnapshotFileWriter, "_commit", hasty)
    with pytest.raises((AssertionError, StorageError)):
        check_own_crash_points()


# -- The log is trimmed only after the snapshot is durable -----------------------------


def check_trim():
    machine = with_log()
    segments = machine.segments()
    writer = machine.persistence.create_snapshot(meta_at(5), 0)
    machine.do(writer.write(b"not yet"))
    machine.do(machine.persistence.compact(2))
    kept = machine.segments()
    assert len(kept) < len(segments)
    # Only whole segments are deleted, and none with an entry that is still needed.
    machine.reopen()
    assert [item.index for item in machine.recovered.entries] == [3, 4, 5, 6]
    kept = machine.segments()  # The restart may have added a segment.
    with pytest.raises(InvariantViolated):
        machine.do(machine.persistence.compact(3))
    assert machine.segments() == kept
    machine.reopen()
    machine.write_snapshot(meta_at(5))
    machine.do(machine.persistence.compact(5))
    assert len(machine.segments()) < len(kept)
    machine.reopen()
    assert [item.index for item in machine.recovered.entries] == [6]


def test_wal_is_trimmed_only_after_the_snapshot_is_durable():
    check_trim()


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_trimming_the_wal_without_a_snapshot_is_caught(monkeypatch):
    monkeypatch.setattr(
        Storage,
        "_release_wal_segments",
        lambda self, index: self._require_wal().allow_purge_through(index),
    )
    with pytest.raises((pytest.fail.Exception, StorageError)):
        check_trim()
