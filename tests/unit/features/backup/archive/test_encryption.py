"""Encrypted backups reveal nothing, and any change or wrong key is detected."""

import io
from itertools import permutations

import pytest

from kvd.errors import ArchiveError
from kvd.features.backup.archive import encryption
from kvd.features.backup.archive.encryption import BackupKey, EncryptingStore, load_key
from kvd.features.backup.archive.stores import DirectoryStore
from tests.support.saved_text import saved_forms

KEY, OTHER_KEY = BackupKey(b"a" * 32), BackupKey(b"b" * 32)


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(encryption, "BLOCK_BYTES", 8)


def decrypt(*parts):
    return b"".join(KEY.decrypt(io.BytesIO(b"".join(parts)).read))


@pytest.mark.parametrize("size", [0, 1, 7, 8, 9, 16, 30])
def test_encrypted_stream_is_readable_only_if_unchanged(small_blocks, size):
    plain = bytes(range(size))
    sealed = b"".join(KEY.encrypt([plain[:3], b"", plain[3:]]))
    assert decrypt(sealed) == plain
    for at, byte in enumerate(sealed):
        flipped = sealed[:at] + bytes([byte ^ 1]) + sealed[at + 1 :]
        for changed in (sealed[:at], flipped, sealed + sealed[at:]):
            with pytest.raises(ArchiveError):
                decrypt(changed)


def test_encrypted_blocks_cannot_be_reordered_or_taken_from_elsewhere(small_blocks):
    header, first, second, last = KEY.encrypt([bytes(20)])
    _, foreign, _, _ = KEY.encrypt([bytes(20)])
    for blocks in ((second, first), (first,), (first, first), (foreign, second)):
        with pytest.raises(ArchiveError, match="corrupt"):
            decrypt(header, *blocks, last)


def test_encrypted_object_is_secret_and_bound_to_its_name(tmp_path):
    store = EncryptingStore(DirectoryStore(tmp_path), KEY)
    store.put("claims", "a", b"password")
    (tmp_path / "lost+found").mkdir()
    assert "claims" in store.list_directories()
    assert store.get("claims", "a") == b"password"
    (path,) = tmp_path.glob("*/a.*")
    assert b"password" not in path.read_bytes()
    path.rename(path.with_name(f"b.{KEY.name_tag('claims/b')}"))
    path.write_bytes(b"forged")
    for name in ("a", "b"):
        with pytest.raises(ArchiveError, match="corrupt"):
            store.get("claims", name)
    store.delete("claims", ["a", "b"])
    assert store.list_objects("claims") == []


def test_objects_added_without_the_key_are_not_listed(tmp_path):
    store = EncryptingStore(DirectoryStore(tmp_path), KEY)
    store.put("claims", "a", b"")
    (path,) = tmp_path.glob("*/a*")
    for name in ("b", f"c{path.suffix}", f"d.{KEY.name_tag('other/d')}", "é.é"):
        path.with_name(name).touch()
    assert store.list_objects("claims") == ["a"]


@pytest.mark.parametrize(
    ("right", "wrong"), list(permutations([None, KEY, OTHER_KEY], 2))
)
def test_archive_never_looks_empty_to_the_wrong_key(tmp_path, right, wrong):
    owner, other = (
        EncryptingStore(DirectoryStore(tmp_path), key) for key in (right, wrong)
    )
    owner.put("claims", "a", b"data")
    for listing in (other.list_directories, lambda: other.list_objects("claims")):
        with pytest.raises(ArchiveError, match="backup-key-file"):
            listing()
    other.delete("claims", ["a"])
    assert owner.get("claims", "a") == b"data"


@pytest.mark.parametrize("content", [b"", b"hunter2", b"ab" * 31, b"\xff" * 64])
def test_invalid_key_file_says_how_to_make_a_key(tmp_path, content):
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(ArchiveError, match="openssl rand -hex 32"):
        load_key(str(tmp_path / "key"))


@pytest.mark.parametrize("saved", saved_forms("61" * 32))
def test_key_does_not_depend_on_how_its_file_was_saved(tmp_path, saved):
    (tmp_path / "key").write_bytes(saved)
    assert load_key(str(tmp_path / "key")).key_id == KEY.key_id
