"""A restored cluster takes over its archive only if the old owner stays silent."""

from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.features.autopilot import archives
from kvd.features.backup.archive.schedule import HEARTBEAT_SECONDS
from tests.support.fsyncs import record_fsyncs
from tests.unit.features.backup.archive.planner_helpers import add_timeline, at
from tests.unit.features.backup.conftest import MemoryStore, latency, start, store

__all__ = ["latency", "start", "store"]  # fixtures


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


@pytest.fixture
def restarted(tmp_path, monkeypatch, start, store):
    """Make the archives of an empty process whose cluster left an encrypted backup."""
    worker = SimpleNamespace(call=maybeDeferred, stop=lambda: None)
    monkeypatch.setattr(archives, "ThreadWorker", lambda *_, **__: worker)
    monkeypatch.setattr(archives, "open_store", lambda _: store)
    monkeypatch.setattr(
        "kvd.features.backup.restore.source.open_store", lambda _: store
    )
    key_file = tmp_path / "key"
    key_file.write_text("ab" * 32)
    live = start(backup_key_file=str(key_file))
    live.write()
    live.advance(2)
    (record,) = live.leader.cluster.members()

    def restarted(restore_from="s3://own", peer_urls=record.peer_urls):
        config = Config(
            data_dir=str(tmp_path),
            backup_url="s3://own",
            backup_key_file=str(key_file),
            restore_from=restore_from,
            initial_advertise_peer_urls=peer_urls,
        )
        reactor = Clock()
        reactor.callFromThread = partial(reactor.callLater, 0)
        return archives.StartupArchives(config, reactor)

    return restarted


def test_existing_backup_forbids_a_new_cluster(restarted):
    why = Deferred.fromCoroutine(restarted("").why_not_bootstrap()).result
    assert "holds the backup of an earlier cluster" in why


def test_existing_backup_forbids_restoring_another_archive(restarted):
    startup = restarted("s3://older")
    assert "holds the backup" in Deferred.fromCoroutine(startup.stage()).result
    assert not startup.is_staged


@pytest.mark.parametrize("is_drill", [False, True])
def test_restored_cluster_plans_to_take_over_only_at_the_original_peer_urls(
    restarted, tmp_path, is_drill
):
    startup = restarted(peer_urls=("http://drill:2380",)) if is_drill else restarted()
    why = Deferred.fromCoroutine(startup.stage()).result
    assert startup.is_staged, why
    assert (tmp_path / "restore/member/take-over").exists() != is_drill


def test_cluster_that_is_restored_to_turn_tls_on_plans_to_take_over(
    restarted, tmp_path
):
    (url,) = restarted()._config.initial_advertise_peer_urls
    assert url.startswith("http:")
    startup = restarted(peer_urls=(url.replace("http:", "https:"),))
    Deferred.fromCoroutine(startup.stage())
    assert (tmp_path / "restore/member/take-over").exists()


def test_interrupted_restore_is_staged_again_from_scratch(restarted, tmp_path):
    leftover = tmp_path / "restore/member/leftover"
    leftover.parent.mkdir(parents=True)
    leftover.touch()
    startup = restarted()
    why = Deferred.fromCoroutine(startup.stage()).result
    assert startup.is_staged, why
    assert not leftover.exists()
