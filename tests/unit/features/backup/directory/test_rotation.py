"""``kvd backup --keep`` deletes only backups whose history a later one continues."""

import shutil

import attrs
import pytest

from kvd.base.disk import RealDisk
from kvd.features.backup.directory.data_dir_copy import UNFINISHED
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.directory_identity import (
    DirectoryIdentity,
    encode_directory_identity,
)
from tests.unit.cli.backup_helpers import BackupRunner
from tests.unit.replica.storage.fakes import StorageFixture, entries, state


class NightlyJob(BackupRunner):
    """Makes one backup for each day of January 1970, and keeps two."""

    day = 0

    def night(
        self, index, *, term=1, cluster=1, directory=1, has_origin=True, status=0
    ):
        """Back up a member with these IDs, whose log ends at ``index``."""
        data = self.directory / "d"
        shutil.rmtree(data, ignore_errors=True)
        member = StorageFixture(RealDisk())
        member.settings = attrs.evolve(member.settings, data_dir=str(data))
        member.recover()
        member.do(member.persistence.initialize(Identity(1, cluster)))
        member.save(state(term, commit=index), entries(1, index, term))
        member.close()
        encoded = encode_directory_identity(DirectoryIdentity(directory))
        (data / "member/folder").write_bytes(encoded)
        assert self.backup("--keep=2", now=lambda: 86_400.0 * self.day) == status
        self.day += 1
        if not has_origin:
            (self.files(self.day) / "origin").unlink(missing_ok=True)

    def nights(self, *indexes, **source):
        for index in indexes:
            self.night(index, **source)

    def files(self, day):
        return self.directory / f"b/197001{day:02}T000000Z/member"

    def days(self):
        return sorted(int(path.name[6:8]) for path in self.directory.glob("b/*Z"))


@pytest.fixture
def job(tmp_path):
    return NightlyJob(tmp_path)


@pytest.mark.parametrize("has_origin", [True, False])
def test_backups_of_one_history_are_rotated(job, has_origin):
    job.nights(5, 5, 6, has_origin=has_origin)
    job.nights(6, 7)
    assert job.days() == [4, 5]
    assert "kept" not in job.err


@pytest.mark.parametrize("source", ["cluster", "directory"])
def test_newest_backup_of_each_other_source_is_spared(job, source):
    job.nights(5, 6)
    job.nights(7, 8, **{source: 2})
    job.nights(9, 10, 11, **{source: 3})
    assert job.days() == [2, 4, 6, 7]
    assert f"kept {job.files(2).parent}, because it is the newest" in job.err


def test_backup_of_another_cluster_is_spared_without_an_origin(job):
    job.nights(5, 6, has_origin=False)
    job.nights(7, 8, 9, cluster=2)
    assert job.days() == [2, 4, 5]


@pytest.mark.parametrize("has_origin", [True, False])
def test_backup_from_before_a_loss_stays_after_its_index_is_overtaken(job, has_origin):
    job.nights(5, 6, has_origin=has_origin)
    job.nights(2, 7, 8, 9, 10)
    assert job.days() == [2, 6, 7]
    assert "higher Raft index" in job.err


def test_lower_term_reveals_a_loss_although_the_index_is_higher(job):
    job.nights(5, term=3, has_origin=False)
    job.nights(6, term=2)
    job.nights(7, 8, 9, term=4)
    assert job.days() == [1, 4, 5]


def test_spared_backup_is_rotated_once_its_directory_is_back(job):
    job.nights(5)
    job.nights(1, 2, 3, directory=2)
    job.nights(6, 7)
    assert job.days() == [4, 5, 6]


@pytest.mark.parametrize("pattern", ["wal/*.wal", "identity"])
def test_corrupt_backup_supersedes_nothing(job, pattern):
    job.nights(5, 6)
    next(job.files(2).glob(pattern)).write_bytes(b"corrupt")
    job.nights(1, 2, 3, directory=2)
    assert job.days() == [1, 2, 4, 5]


@pytest.mark.parametrize("pattern", ["wal/*.wal", "identity"])
def test_interrupted_deletion_is_completed(job, pattern):
    job.nights(5, 6)
    next(job.files(1).glob(pattern)).unlink()
    job.nights(7)
    assert job.days() == [2, 3]


def test_backup_that_cannot_be_deleted_is_reported(job):
    job.nights(5, 6)
    oldest = job.files(1).parent
    oldest.symlink_to(oldest.rename(job.directory / "elsewhere"))
    job.night(7, status=1)
    assert "the backup is complete, but" in job.err


def test_directory_that_only_ends_like_a_partial_backup_is_left_alone(job):
    job.nights(5)
    other = job.directory / f"b/001-export{UNFINISHED}"
    other.mkdir()
    job.nights(6, 7)
    assert other.exists()
