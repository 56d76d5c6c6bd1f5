"""With ``wal-dir``, a member does not start beside a usable WAL in ``member/wal``."""

import shutil

import attrs
import pytest

from kvd.base.disk import RealDisk
from kvd.errors import CorruptionError, StorageError
from kvd.replica.storage.contents import read_contents
from tests.replica.storage.backup_helpers import run
from tests.replica.storage.fakes import StorageFixture, entries, meta_at, state


class Member(StorageFixture):
    """A stopped member on the real disk, with six entries in ``member/wal``."""

    def __init__(self, directory):
        super().__init__(RealDisk())
        self.inner, self.outer = directory / "data/member/wal", directory / "fast"
        self.settings = attrs.evolve(self.settings, data_dir=str(directory / "data"))
        self.open().save(state(commit=6), entries(1, 6))
        self.close()
        self.settings = attrs.evolve(self.settings, wal_dir=str(self.outer))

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
    (member.inner / "lock").touch()
    shutil.copytree(member.inner, member.outer)
    member.assert_refuses_to_start()
    shutil.rmtree(member.inner)
    member.assert_starts_without_a_warning()


def test_new_wal_dir_is_rejected_until_the_files_are_moved_there(member):
    member.assert_refuses_to_start()
    for file in member.inner.iterdir():
        file.rename(member.outer / file.name)
    member.assert_starts_without_a_warning()


def test_wal_without_an_identity_file_is_not_ignored(member):
    (member.inner.parent / "identity").unlink()
    member.assert_refuses_to_start()


def test_link_from_member_wal_is_the_same_wal(member):
    member.inner.symlink_to(member.inner.rename(member.outer))
    member.assert_starts_without_a_warning()


def test_link_to_member_wal_is_the_same_wal(member):
    member.outer.symlink_to(member.inner)
    member.assert_starts_without_a_warning()


@pytest.mark.parametrize("snapshot_index", [5, 6])
def test_leftover_that_reaches_the_snapshot_is_rejected(member, snapshot_index):
    member.run_beside_a_leftover(snapshot_index)
    member.assert_refuses_to_start()


def test_leftover_that_ends_before_the_snapshot_only_causes_a_warning(member):
    member.run_beside_a_leftover(7)
    member.open().close()
    (note,) = member.recovered.notes
    assert note.startswith(f"{member.inner} holds an obsolete WAL")
    member.settings = attrs.evolve(member.settings, wal_dir="")
    with pytest.raises(CorruptionError):
        member.open()


def test_leftover_is_rejected_if_a_snapshot_from_the_leader_makes_it_usable(member):
    member.run_beside_a_leftover(20, received=True)
    member.assert_refuses_to_start()
    member.settings = attrs.evolve(member.settings, wal_dir="")
    member.open().close()


def test_leftover_whose_end_is_unknown_is_rejected(member):
    member.run_beside_a_leftover(7)
    next(member.inner.glob("*.wal")).write_bytes(b"corrupt")
    member.assert_refuses_to_start()


def test_backup_warns_of_a_second_wal(member):
    member.run_beside_a_leftover(5)
    contents, _ = run(read_contents(member.disk, member.settings, pause=float))
    contents.close()
    assert contents.last_index == 9
    assert f"{member.inner} holds a second WAL" in contents.notes[0]
