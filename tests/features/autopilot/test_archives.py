"""A restored cluster takes over its archive only if the old owner stays silent."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.features.autopilot import archives
from kvd.features.backup.schedule import HEARTBEAT_SECONDS
from tests.features.backup.conftest import MemoryStore
from tests.features.backup.planner_helpers import add_timeline, at
from tests.support.fsyncs import record_fsyncs


@pytest.mark.parametrize("is_alive", [False, True])
def test_archive_is_taken_over_unless_its_idle_owner_sends_a_heartbeat(
    tmp_path, monkeypatch, is_alive
):
    store, clock, taken = MemoryStore(), Clock(), []
    worker = SimpleNamespace(call=maybeDeferred, stop=lambda: None)
    monkeypatch.setattr(archives, "ThreadWorker", lambda *_, **__: worker)
    monkeypatch.setattr(archives, "open_store", lambda _: store)
    add_timeline(store, [at(1)])
    startup = archives.StartupArchives(Config(data_dir=str(tmp_path)), clock)
    marker = tmp_path / "member/take-over"
    marker.parent.mkdir()
    marker.write_bytes(startup._newest_position())
    uploader = SimpleNamespace(
        take_over=lambda: succeed(taken.append(1)), restorable_ns=0
    )
    (marker.parent / "identity").touch()
    synced = record_fsyncs(monkeypatch)
    Deferred.fromCoroutine(startup.finish(uploader))
    clock.advance(HEARTBEAT_SECONDS + 5)
    assert not taken
    if is_alive:
        add_timeline(store, [at(1), at(61, index=1)])
    clock.advance(HEARTBEAT_SECONDS)
    assert (bool(taken), marker.exists()) == (not is_alive, False)
    # A marker that returned after a power loss would be acted on again.
    assert synced == {(marker.parent.stat().st_ino, "identity")}


def test_restored_member_directory_is_installed_durably(tmp_path, monkeypatch):
    """Otherwise a power loss could take the acknowledged writes in it along."""
    (tmp_path / "member").mkdir()
    (tmp_path / "restore/member").mkdir(parents=True)
    (tmp_path / "restore/member/identity").touch()
    synced = record_fsyncs(monkeypatch)
    archives.StartupArchives(Config(data_dir=str(tmp_path)), Clock()).install()
    assert (tmp_path / "member/identity").exists()
    assert (tmp_path.stat().st_ino, "member") in synced


def test_new_cluster_is_bootstrapped_only_if_its_archive_directory_exists(
    tmp_path, monkeypatch
):
    worker = SimpleNamespace(call=maybeDeferred, stop=lambda: None)
    monkeypatch.setattr(archives, "ThreadWorker", lambda *_, **__: worker)
    config = Config(backup_url=f"file://{tmp_path}/kvd")
    why_not = archives.StartupArchives(config, Clock()).why_not_bootstrap
    assert "share is mounted" in Deferred.fromCoroutine(why_not()).result
    (tmp_path / "kvd").mkdir()
    assert Deferred.fromCoroutine(why_not()).result == ""
