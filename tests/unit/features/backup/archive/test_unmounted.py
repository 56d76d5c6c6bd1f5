"""A share that is not mounted is an outage, and not an empty archive."""

import shutil

import pytest

from kvd.errors import ArchiveUnreachable
from kvd.features.backup.archive.planner import LATEST
from kvd.features.backup.archive.stores import open_store
from kvd.features.backup.archive.timelines import is_archive_directory
from tests.unit.features.backup.conftest import checksum, restore

SECONDS = 15  # enough for a check of the claim and a retry


class Share:
    def __init__(self, directory, subdirectory):
        self._mount_point, self._away = directory / "mnt", directory / "away"
        self.url = f"file://{self._mount_point}/{subdirectory}"

    def unmount(self):
        self._mount_point.rename(self._away)
        (self._mount_point / "lost+found").mkdir(parents=True)

    def mount(self):
        shutil.rmtree(self._mount_point)
        self._away.rename(self._mount_point)

    def assert_is_reported_missing(self, live):
        live.write(value="during the outage")
        live.advance(SECONDS)
        assert live.leader.uploader.is_failing
        assert live.leader.uploader.lag_seconds >= SECONDS - 1
        assert [path.name for path in self._mount_point.iterdir()] == ["lost+found"]

    def assert_has_backup(self, live):
        live.advance(SECONDS)
        assert not live.leader.uploader.is_failing
        restored = restore(open_store(self.url), LATEST, "").state
        assert checksum(restored) == checksum(live.leader)


@pytest.fixture(params=["kvd", ""], ids=["subdirectory", "mount point"])
def share(request, start, tmp_path, monkeypatch):
    monkeypatch.setattr("kvd.server.components.open_store", open_store)
    return Share(tmp_path, request.param)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["nothing", "restart", "failover"])
def test_backup_fails_while_its_share_is_unmounted_and_then_resumes(start, share, then):
    live = start(3 if then == "failover" else 1, backup_url=share.url)
    live.write()
    live.advance(2)
    share.unmount()
    if then == "restart":
        live.cluster.leader.restart()
    elif then == "failover":
        node = live.leader.node
        live.run(node.leadership.transfer(node.leadership.best_successor()))
    share.assert_is_reported_missing(live)
    share.mount()
    share.assert_has_backup(live)


def test_cluster_that_is_not_the_owner_does_not_claim_an_unmounted_share(start, share):
    start(seed=1, backup_url=share.url)
    live = start(seed=2, backup_url=share.url)
    share.unmount()
    share.assert_is_reported_missing(live)


@pytest.mark.parametrize("restarts", [False, True])
def test_take_over_starts_a_new_archive_in_place_of_a_lost_one(start, share, restarts):
    live = start(backup_url=share.url)
    share.unmount()
    if restarts:
        live.cluster.leader.restart()
    share.assert_is_reported_missing(live)
    assert live.take_over() == 200
    share.assert_has_backup(live)


def test_encrypted_archive_is_missing_only_while_it_is_unmounted(
    start, share, tmp_path
):
    (tmp_path / "key").write_text("ab" * 32)
    live = start(backup_url=share.url, backup_key_file=str(tmp_path / "key"))
    share.unmount()
    share.assert_is_reported_missing(live)
    share.mount()
    live.advance(SECONDS)
    assert not live.leader.uploader.is_failing
    assert live.leader.uploader.lag_seconds < 3


def test_unmounted_share_has_neither_missing_objects_nor_empty_directories(tmp_path):
    """Either would tell the uploader that its backup is corrupt."""
    share = Share(tmp_path, "archive")
    store = open_store(share.url)
    store.put("claims", "object", b"data")
    store.is_expected = is_archive_directory
    share.unmount()
    with pytest.raises(ArchiveUnreachable, match="share is mounted"):
        store.get("claims", "object")
    with pytest.raises(ArchiveUnreachable, match="share is mounted"):
        store.list_objects("claims")
