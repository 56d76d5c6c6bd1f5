"""``kvd restore`` and ``verify`` with every kind of source, and the first start."""

import hashlib

import attrs
import pytest

from kvd.cli import restore
from kvd.features.backup.archive.encryption import load_key
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from tests.unit.bootstrap.disaster_recovery.revision_bump_helpers import post, write
from tests.unit.cli.restore_helpers import DATA
from tests.unit.features.backup.commands_helpers import URL, capture, kvctl, live
from tests.unit.features.backup.conftest import checksum
from tests.unit.server.harness import CONFIG, MemberHarness

__all__ = ["live"]  # a fixture


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "key").write_text("ab" * 32 + "\n")
    (tmp_path / "other").write_text("cd" * 32)
    (tmp_path / "etcd.db").write_bytes(DATA + hashlib.sha256(DATA).digest())


def kvd_restore(*words):
    return capture(lambda streams: restore.main([*words, "--data-dir=d"], streams))


@pytest.mark.parametrize("where", ["file", URL])
@pytest.mark.parametrize("key", ["", "key"])
def test_saved_backup_is_readable_only_with_its_own_key(live, store, where, key):
    store.objects.clear()
    flags = [f"--backup-key-file={key}"] if key else []
    assert kvctl("save", where, *flags)[0] == 0
    for wrong in {"", "key", "other", "missing"} - {key}:
        words = where, f"--backup-key-file={wrong}"
        for status, output in (kvctl("verify", *words), kvd_restore(*words)):
            assert (status, "backup-key-file" in output) == (1, True)
    assert kvctl("verify", where, "--offline", f"--backup-key-file={key}")[0] == 0
    assert kvd_restore(where, f"--backup-key-file={key}")[0] == 0
    loaded = load_backup(Source(where, load_key(key)))
    assert checksum(loaded.state) == checksum(live.leader)


@pytest.mark.parametrize("at", [0, 20, 200, -1])
def test_corrupt_saved_backup_is_neither_verified_nor_restored(live, tmp_path, at):
    kvctl("save", "file")
    data = bytearray((tmp_path / "file").read_bytes())
    data[at] ^= 1
    (tmp_path / "file").write_bytes(data)
    assert kvctl("verify", "file")[0] == kvd_restore("file")[0] == 1


@pytest.mark.parametrize("wrong", ["", "other"])
def test_cluster_with_the_wrong_key_leaves_the_archive_unchanged(start, store, wrong):
    owner = start(backup_key_file="key")
    owner.write(value="hunter2")
    owner.advance(2)
    before = dict(store.objects)
    assert before
    assert not any(b"hunter2" in data for data in before.values())
    start(seed=1, backup_key_file=wrong).advance(15)
    assert store.objects == before


def test_member_refuses_to_start_without_its_key_file():
    harness = MemberHarness()
    harness.start(attrs.evolve(CONFIG, backup_url=URL, backup_key_file="missing"))
    harness.run()
    assert harness.process.output == ["prepare", 1]
    harness.stop()


def writes_after_two_starts(tmp_path):
    """Start the restored directory twice; return the index and revision of a write."""
    harness, written = MemberHarness(), []
    for path in sorted((tmp_path / "d/member").rglob("*")):
        target = f"/data/{path.relative_to(tmp_path / 'd')}"
        if path.is_file():
            harness.disk.make_directory(target.rpartition("/")[0])
            harness.disk.create(target).append(path.read_bytes())
    for _ in range(2):
        harness.start(CONFIG)
        harness.run()
        written.append(write(harness))
        is_compacted = b"compacted" in post(
            harness, b"kv/range", key="YQ==", revision=2
        )
        harness.stop()
    assert written[1][1] == written[0][1] + 1, "only the first start bumps"
    return *written[0], is_compacted


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bump", "least", "most"),
    [("0", 128, 128), ("5", 133, 133), ("auto", 3 * 10**11, 10**14)],
)
def test_restored_etcd_snapshot_starts_without_flags(tmp_path, bump, least, most):
    assert kvctl("verify", "etcd.db")[0] == 0
    assert kvd_restore("etcd.db", f"--bump-revision={bump}")[0] == 0
    _, revision, is_compacted = writes_after_two_starts(tmp_path)
    assert least <= revision <= most
    assert is_compacted == (bump != "0")


def test_restore_to_before_an_import_starts_above_the_imported_revision(live, tmp_path):
    kv = {"key": "eA==", "create_revision": 1, "mod_revision": 2**52, "version": 1}
    live.run(live.v3.call("kvd/import", {"kvs": [kv]}))
    live.advance(2)
    assert kvd_restore(URL, "--to-revision=3")[0] == 0
    index, revision, _ = writes_after_two_starts(tmp_path)
    assert 2**52 < min(index, revision) <= max(index, revision) < 2**53


@pytest.mark.parametrize("flag", ["--to-time", "--to-revision", "--timeline"])
def test_empty_target_is_not_taken_for_the_latest_state(live, tmp_path, flag):
    status, output = kvd_restore(URL, flag, "")
    assert status != 0
    assert flag in output
    assert not (tmp_path / "d").exists()
