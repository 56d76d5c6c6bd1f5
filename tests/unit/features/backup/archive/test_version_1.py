"""An archive of format version 1 is read with the same checks as a current one."""

import tarfile
from pathlib import PurePath

import pytest

from kvd.errors import ArchiveCorrupt
from kvd.features.backup.archive.planner import LATEST, RecoveryTarget
from kvd.features.backup.archive.replay import restore
from kvd.features.backup.archive.timelines import find_defect, read_timelines
from kvd.features.backup.archive.version_1 import Version1Adapter
from tests.integration.backup.record_commit import ARCHIVE, DATA

LAST_REVISION = 7


@pytest.fixture
def archive(store):
    with tarfile.open(DATA / f"{ARCHIVE}.tar.gz") as fixture:
        for entry in fixture:
            if entry.isfile() and entry.name.startswith("archive/"):
                _, directory, name = PurePath(entry.name).parts
                store.put(directory, name, fixture.extractfile(entry).read())
    return store


def restored(archive, target=LATEST):
    return restore(Version1Adapter(archive), target)


def first_object(archive, suffix):
    return min(key for key in archive.objects if key[1].endswith(suffix))


def test_timeline_is_listed_as_intact(archive):
    store = Version1Adapter(archive)
    (timeline,) = read_timelines(store)
    assert (timeline.end.revision, find_defect(store, timeline)) == (LAST_REVISION, "")


@pytest.mark.parametrize("revision", [1, 3, LAST_REVISION])
def test_restore_stops_at_a_revision(archive, revision):
    target = RecoveryTarget("revision", revision)
    assert restored(archive, target).state.v3.revision == revision


def test_restore_stops_at_a_time(archive):
    (timeline,) = read_timelines(Version1Adapter(archive))
    for point, offset_ns in ((timeline.start_point, 1), (timeline.end, -1)):
        target = RecoveryTarget("time_ns", point.time_ns + offset_ns)
        assert restored(archive, target).state.v3.revision == point.revision


@pytest.mark.parametrize("suffix", [".part", ".base", ".log"])
def test_corrupt_object_fails_the_restore(archive, suffix):
    archive.objects[first_object(archive, suffix)] += b"x"
    with pytest.raises(ArchiveCorrupt, match=r"corrupt|checksum"):
        restored(archive)


@pytest.mark.parametrize("suffix", [".part", ".base"])
def test_missing_base_snapshot_fails_the_restore(archive, suffix):
    del archive.objects[first_object(archive, suffix)]
    with pytest.raises(ArchiveCorrupt, match="base snapshot"):
        restored(archive)


def test_missing_segment_is_not_taken_for_the_end_of_the_archive(archive):
    timeline, _ = first_object(archive, ".log")
    archive.put(timeline, f"{99:020}-{2 * 10**18}-9-{'a' * 32}-{'b' * 32}.log", b"")
    with pytest.raises(ArchiveCorrupt, match=r"segment after index \d+ is missing"):
        restored(archive)
