"""Tests for ``kvctl backup``, an alias of ``kvd backup``."""

import os

import pytest

from tests.cli.kvctl.fake_transport import run
from tests.replica.storage.fakes import entries, state
from tests.replica.storage.test_disk import opened


@pytest.fixture
def member(tmp_path):
    """A running member's storage, in the subdirectory ``d``."""
    persistence, _, worker = opened(tmp_path)
    worker.finish(persistence.save(state(commit=6), entries(1, 6), None))
    yield tmp_path
    worker.finish(persistence.close())


def test_backup_command_backs_up_a_member(member):
    result = run(
        f"backup --data-dir {member}/d --backup-dir={member}/b "
        f"--backup-wal-dir {member}/log --with-v3"
    )
    assert result.status == 0
    assert "6 log entries" in result.out
    assert (
        "with-v3 is not needed: a backup always includes both v2 and v3 data"
        in result.err
    )
    assert sorted(os.listdir(member)) == ["b", "d", "log"]


def test_keep_flag_limits_the_number_of_timestamped_backups(member):
    for _ in range(2):
        result = run(f"backup --data-dir {member}/d --backup-dir {member}/b --keep 1")
        if result.status:  # two backups in one second get the same name
            assert "use a directory that is empty" in result.err
    assert len(os.listdir(member / "b")) == 1


def test_invalid_directories_are_rejected_before_writing(tmp_path):
    result = run(f"backup --backup-dir {tmp_path}/b --wal-dir {tmp_path}/w")
    assert (result.status, result.out) == (1, "")
    assert "data-dir: this flag is required" in result.err
    result = run(f"backup --data-dir {tmp_path}/d --backup-dir {tmp_path}/b")
    assert result.status == 1
    assert f"data-dir: {tmp_path}/d" in result.err
    assert os.listdir(tmp_path) == []
