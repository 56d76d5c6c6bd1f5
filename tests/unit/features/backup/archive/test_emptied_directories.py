"""A directory that is still listed after its objects were deleted is no backup."""

import pytest

from kvd.errors import ArchiveError
from kvd.features.backup.archive import schedule
from kvd.features.backup.archive.encryption import EncryptingStore, load_key
from kvd.features.backup.archive.timelines import (
    RestorePoint,
    archive_exists,
    save_snapshot,
    timeline_names,
)
from tests.unit.features.backup.conftest import checksum, read_timelines

EARLY, LATE = "0001-0000000000000-1f-00000000", "0002-0000000900000-1f-00000000"


@pytest.fixture
def emptied(store):
    store.lingering = {"claims", EARLY, LATE}
    return store


def test_emptied_archive_holds_no_backup_until_one_is_saved(emptied):
    assert not archive_exists(emptied)
    save_snapshot(emptied, RestorePoint(1, 1, 1), 1, [b"snapshot"])
    assert archive_exists(emptied)


def test_new_cluster_and_its_next_leader_back_up_to_an_emptied_archive(start, emptied):
    live = start(3)
    live.cluster.drop_leader()
    live.write()
    live.advance(5)
    assert checksum(emptied.recover()) == checksum(live.leader)
    assert len(read_timelines(emptied)) == 1


def test_emptied_archive_accepts_another_key_unless_an_object_remains(
    emptied, tmp_path
):
    (tmp_path / "key").write_text("ab" * 32)
    key = load_key(str(tmp_path / "key"))
    assert EncryptingStore(emptied, key).list_directories() == []
    emptied.put(EARLY, "00000000.part", b"")
    with pytest.raises(ArchiveError, match="not encrypted"):
        EncryptingStore(emptied, key).list_directories()


def test_deleted_timeline_is_neither_deleted_nor_listed_again(
    start, emptied, monkeypatch
):
    monkeypatch.setattr(schedule, "PRUNE_SECONDS", 1)
    live = start(backup_retention=8_000)
    first = read_timelines(emptied)[0].name
    emptied.lingering.add(first)
    live.advance(20)
    assert first in timeline_names(emptied)
    assert not emptied.list_objects(first)

    listed, list_objects = set(), emptied.list_objects

    def record_listing(directory, *args, **kwargs):
        listed.add(directory)
        return list_objects(directory, *args, **kwargs)

    emptied.list_objects = record_listing
    live.advance(15)
    assert listed
    assert listed.isdisjoint({first, EARLY, LATE})
