"""With ``wal-dir``, a member does not start beside a usable WAL in ``member/wal``."""

import copy
import errno
import shutil
from types import SimpleNamespace

import attrs
import pytest

from kvd.base.disk import RealDisk
from kvd.errors import CorruptionError, StorageError
from kvd.replica.storage.contents import read_contents
from kvd.replica.storage.data_dir import DataDir, Identity
from kvd.replica.storage.salvage import read_intact_data
from kvd.replica.storage.second_wal import reject_stale_wal
from kvd.replica.storage.segments import segment_name
from kvd.replica.storage.tail import WalPosition
from tests.unit.replica.storage.backup_helpers import run
from tests.unit.replica.storage.fakes import (
    WAL,
    StorageFixture,
    entries,
    meta_at,
    state,
)


class Member(StorageFixture):
    """A stopped member on the real disk, with six entries in ``member/wal``."""

    def __init__(self, directory):
        super().__init__(RealDisk())
        self.inner, self.outer = directory / "data/member/wal", directory / "fast"
        self.settings = attrs.evolve(self.settings, data_dir=str(directory / "data"))
        self.open().save(state(commit=6), entries(1, 6))
        self.close()
        self.use(self.outer)

    def use(self, wal_dir):
        self.settings = attrs.evolve(self.settings, wal_dir=str(wal_dir))
        return self

    def read_for_a_backup(self):
        contents, _ = run(read_contents(self.disk, self.settings, pause=float))
        contents.close()
        return contents

    def assert_wal_is_stale(self):
        for read in (self.open, self.read_for_a_backup):
            with pytest.raises(StorageError, match="is older than") as caught:
                read()
            assert not isinstance(caught.value, CorruptionError)

    def run_beside_a_leftover(self, snapshot_index, *, received=False):
        """Continue on a copy of the WAL, as earlier releases allowed."""
        shutil.copytree(self.inner, self.outer)
        hidden = self.inner.rename(self.inner.with_name("hidden"))
        self.open().save(state(commit=9), entries(7, 9))
        self.write_snapshot(meta_at(snapshot_index), received=received)
        if received:
            self.save(state(commit=snapshot_index), (), meta_at(snapshot_index))
        self.close()
        hidden.rename(self.inner)

    def assert_refuses_to_start(self):
        with pytest.raises(StorageError, match="must have only one") as caught:
            self.open()
        assert str(self.inner) in str(caught.value)
        assert str(self.outer) in str(caught.value)
        assert not isinstance(caught.value, CorruptionError)

    def assert_starts_without_a_warning(self):
        self.open().close()
        assert (len(self.recovered.entries), self.recovered.notes) == (6, ())


@pytest.fixture
def member(tmp_path):
    return Member(tmp_path)


def test_copied_wal_is_rejected_until_the_leftover_is_removed(member):
    shutil.copytree(member.inner, member.outer)
    member.assert_refuses_to_start()
    shutil.rmtree(member.inner)
    member.assert_starts_without_a_warning()


def test_new_wal_dir_is_rejected_until_the_files_are_moved_there(member):
    member.assert_refuses_to_start()
    for file in member.inner.iterdir():
        file.rename(member.outer / file.name)
    member.assert_starts_without_a_warning()


def test_file_that_is_no_segment_is_not_a_second_wal(member):
    shutil.copytree(member.inner, member.outer)
    for segment in member.inner.glob("*.wal"):
        segment.unlink()
    assert any(member.inner.iterdir()), "the sync marker remains"
    member.assert_starts_without_a_warning()


def test_wal_without_an_identity_file_is_not_ignored(member):
    (member.inner.parent / "identity").unlink()
    member.assert_refuses_to_start()


def test_link_from_member_wal_is_the_same_wal(member):
    member.inner.symlink_to(member.inner.rename(member.outer))
    member.assert_starts_without_a_warning()


def test_backup_accepts_the_target_of_a_link_that_the_member_follows(member):
    member.inner.symlink_to(member.inner.rename(member.outer))
    assert member.read_for_a_backup().last_index == 6


def test_link_to_member_wal_is_the_same_wal(member):
    member.outer.symlink_to(member.inner)
    member.assert_starts_without_a_warning()


@pytest.mark.parametrize("snapshot_index", [5, 6])
def test_leftover_that_reaches_the_snapshot_is_rejected(member, snapshot_index):
    member.run_beside_a_leftover(snapshot_index)
    member.assert_refuses_to_start()


@pytest.mark.parametrize(("index", "received"), [(7, False), (20, True)])
def test_leftover_that_ends_before_the_snapshot_only_causes_a_warning(
    member, index, received
):
    member.run_beside_a_leftover(index, received=received)
    member.open().close()
    (note,) = member.recovered.notes
    assert note.startswith(f"{member.inner} holds an obsolete WAL")
    assert member.read_for_a_backup().notes == (note,)
    member.use("").assert_wal_is_stale()


def test_leftover_whose_end_is_unknown_is_rejected(member):
    member.run_beside_a_leftover(7)
    next(member.inner.glob("*.wal")).write_bytes(b"corrupt")
    member.assert_refuses_to_start()


def test_backup_does_not_choose_between_two_usable_wals(member):
    shutil.copytree(member.inner, member.outer)
    with pytest.raises(StorageError, match="must have only one"):
        member.read_for_a_backup()


def test_copy_in_a_former_wal_dir_is_rejected(member, tmp_path):
    member.inner.rename(member.outer)
    member.assert_starts_without_a_warning()
    faster = shutil.copytree(member.outer, tmp_path / "faster")
    member.use(faster).assert_starts_without_a_warning()
    member.use(member.outer).assert_wal_is_stale()
    member.use(faster).assert_starts_without_a_warning()
    assert len(list(member.inner.parent.glob("*.seal.tmp"))) == 1


def test_copy_is_rejected_after_the_wal_has_moved_back(member):
    member.inner.rename(member.outer)
    member.assert_starts_without_a_warning()
    shutil.copytree(member.outer, member.inner)
    member.use("").assert_starts_without_a_warning()
    shutil.rmtree(member.inner)
    member.use(member.outer).assert_wal_is_stale()


def salvage_report(member):
    contents, _ = run(read_intact_data(member.disk, member.settings, skip_lost=False))
    contents.close()
    return "\n".join(contents.notes)


def test_salvage_reports_that_a_stale_copy_may_lack_entries(member, tmp_path):
    former = shutil.copytree(member.inner.rename(member.outer), tmp_path / "former")
    member.open().save(state(commit=9), entries(7, 9))
    member.close()
    assert salvage_report(member) == "no log entries were left out"
    assert "no log entries were left out" not in salvage_report(member.use(former))


def test_new_member_does_not_inherit_the_position_of_a_deleted_one(member):
    member.inner.rename(member.outer)
    member.open().close()
    shutil.rmtree(member.outer)
    (member.inner.parent / "identity").unlink()
    member.open().close()
    member.open().close()
    assert member.recovered.entries == ()


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_copy_of_a_running_member_is_rejected_if_it_lacks_writes(
    member, tmp_path, has_wal_dir
):
    current = member.inner.rename(member.outer) if has_wal_dir else member.inner
    member.use(current).open()
    faster = shutil.copytree(current, tmp_path / "faster")
    member.save(state(commit=9), entries(7, 9))
    member.close()
    current.rename(tmp_path / "retired")
    member.use(faster).assert_wal_is_stale()


def test_copy_of_a_running_member_is_accepted_if_it_has_all_writes(member, tmp_path):
    member.inner.rename(member.outer)
    member.open().save(state(commit=9), entries(7, 9))
    faster = shutil.copytree(member.outer, tmp_path / "faster")
    member.close()
    member.use(faster).open().close()
    assert len(member.recovered.entries) == 9


def test_stop_does_not_mark_a_data_directory_that_replaced_its_own(member, tmp_path):
    """An operator moves a restored directory into place, and then restarts kvd."""
    restored = StorageFixture(RealDisk())
    restored.settings = attrs.evolve(restored.settings, data_dir=str(tmp_path / "new"))
    restored.recover()
    restored.do(restored.persistence.initialize(Identity(1, 2)))
    restored.save(state(commit=2), entries(1, 2))
    restored.close()
    member.use("").open()
    (tmp_path / "data").rename(tmp_path / "old")
    (tmp_path / "new").rename(tmp_path / "data")
    member.close()
    member.open().close()
    assert len(member.recovered.entries) == 2


def test_copy_under_a_mount_point_is_rejected():
    """A bind mount can be from the data directory's own file system."""
    machine = StorageFixture().open()
    machine.save(state(commit=6), entries(1, 6))
    machine.close()
    underneath = copy.deepcopy(machine.disk.directories[WAL])
    machine.open().close()
    machine.disk.directories[WAL] = underneath
    with pytest.raises(StorageError, match="is older than"):
        machine.open()


def fail_to_create_markers(directory, number):
    """Return a stopped member with ``wal-dir``, whose next marker there will fail."""
    machine = StorageFixture(wal_dir="/wal").open()
    create = machine.disk.create

    def failing(path):
        if path.startswith(directory) and path.endswith(".seal.tmp"):
            raise OSError(number, "failed", path)
        return create(path)

    machine.disk.create = failing
    return machine


@pytest.mark.parametrize("directory", ["/data", "/wal"])
def test_member_starts_without_space_for_the_marker(directory):
    fail_to_create_markers(directory, errno.ENOSPC).reopen()


def test_disk_error_at_the_marker_prevents_the_start():
    with pytest.raises(StorageError, match="failed"):
        fail_to_create_markers("/data", errno.EIO).reopen()


def test_backup_reports_a_member_directory_that_cannot_be_listed():
    machine = StorageFixture().open()
    list_names = machine.disk.list

    def failing(path):
        if path == "/data/member":
            raise OSError(errno.EIO, "failed", path)
        return list_names(path)

    machine.disk.list = failing
    with pytest.raises(StorageError, match="/data/member: failed"):
        run(read_contents(machine.disk, machine.settings, pause=float))


def test_wal_that_ends_exactly_at_the_recorded_position_is_not_stale(member):
    data = DataDir(member.disk, member.settings)
    replay = SimpleNamespace(segments=[SimpleNamespace(sequence=2)], size=100)
    reject_stale_wal(data, replay, WalPosition(2, 100))
    with pytest.raises(StorageError, match="is older than"):
        reject_stale_wal(data, replay, WalPosition(2, 101))


def test_corrupt_empty_record_of_the_last_start_does_not_make_the_wal_stale():
    machine = StorageFixture(wal_dir="/wal").open()
    machine.save(state(commit=6), entries(1, 6))
    machine.reopen()
    machine.bytes_of(f"/wal/{segment_name(0, 1)}")[-1] ^= 1
    for _ in range(2):
        assert len(machine.reopen().recovered.entries) == 6


def test_start_that_fails_after_discarding_that_record_can_be_repeated(monkeypatch):
    machine = StorageFixture(wal_dir="/wal").open()
    machine.save(state(commit=6), entries(1, 6))
    machine.reopen()
    machine.bytes_of(f"/wal/{segment_name(0, 1)}")[-1] ^= 1

    def failing(path):
        raise OSError(errno.EIO, "failed", path)

    with monkeypatch.context() as patch:
        patch.setattr(machine.disk, "append_to", failing)
        with pytest.raises(StorageError, match="failed"):
            machine.reopen()
    assert len(machine.reopen().recovered.entries) == 6


def test_copy_that_ends_with_a_torn_record_is_still_rejected(member, tmp_path):
    member.inner.rename(member.outer)
    with next(member.outer.glob("*.wal")).open("ab") as segment:
        segment.write(b"torn")
    faster = shutil.copytree(member.outer, tmp_path / "faster")
    member.use(faster).open().close()
    assert "torn" in member.recovered.notes[0]
    member.use(member.outer).assert_wal_is_stale()
