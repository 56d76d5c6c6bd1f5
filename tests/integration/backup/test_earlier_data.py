"""
Tests that data directories written by earlier releases can be opened.

Each archive in ``data`` holds a snapshot and the WAL after it, with the same keys.
``0.1`` was written by commit 2da07360, the last 0.1.0 commit without v3 users, and
``1.0.0`` by that release. ``1.0.0-backup`` is the output of its ``kvd backup``.
``2.0.0`` was written by that release, from an empty directory.
``2.0.0-archive`` is an encrypted continuous backup that spans a restart.
Since 26.12.0, ``record_release.py`` writes these, and a ``kvctl backup save``.
"""

import json
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import Request

import pytest

from kvd.cli import restore
from tests.integration.backup.record_release import BACKUP_KEY, DATA
from tests.support.releases import versions_since
from tests.support.servers import (
    Implementation,
    Server,
    single_member,
    start_all,
    try_v3,
)
from tests.support.urls import open_url

RECORDED = versions_since("26.12.0")


@contextmanager
def running(directory: Path) -> Iterator[Server]:
    """Run a member on the data directory ``directory / "data"``."""
    member = single_member(Implementation.KVD, directory)
    try:
        start_all([member])
        yield member
    finally:
        member.kill()


def request_json(member: Server, path: str, **fields: object) -> dict[str, Any]:
    body = json.dumps(fields).encode() if fields else None
    with open_url(Request(f"{member.url}{path}", body)) as response:
        return json.load(response)


def value(member: Server, key: bytes, **fields: object) -> bytes:
    fields["key"] = b64encode(key).decode()
    return b64decode(request_json(member, "/v3/kv/range", **fields)["kvs"][0]["value"])


def assert_has_v3_users_and_history(member: Server) -> None:
    assert request_json(member, "/v3/auth/user/get", name="bob")["roles"] == ["reader"]
    (permission,) = request_json(member, "/v3/auth/role/get", role="reader")["perm"]
    assert b64decode(permission["key"]) == b"color"
    assert value(member, b"deleted", revision=5) == b"soon"
    with pytest.raises(KeyError):
        value(member, b"deleted")
    assert "compacted" in try_v3(member, "kv/range", key="AA==", revision=1)["message"]


@pytest.mark.parametrize(
    ("release", "motto_index"),
    [
        ("0.1", 12),
        ("1.0.0", 17),
        ("1.0.0-backup", 17),
        ("2.0.0", 10),
        *((f"{it}{kind}", 11) for it in RECORDED for kind in ("", "-backup", "-saved")),
    ],
)
def test_data_directory_written_by_an_earlier_release_is_fully_readable(
    tmp_path, release, motto_index
):
    unpack = ["tar", "-xz", "--no-same-owner", "-C", tmp_path, "-f"]
    subprocess.run([*unpack, DATA / f"{release}.tar.gz"], check=True)
    if kind := release.partition("-")[2]:
        flags = [f"--data-dir={tmp_path}/data", "--bump-revision=0"]
        assert restore.main([f"{tmp_path}/{kind}", *flags]) == 0

    with running(tmp_path) as member:
        motto = request_json(member, "/v2/keys/motto")["node"]
        assert (motto["value"], motto["createdIndex"]) == ("after", motto_index)
        assert [
            user["user"] for user in request_json(member, "/v2/auth/users")["users"]
        ] == ["ann"]
        assert value(member, b"color") == b"green"
        assert value(member, b"color", revision=2) == b"red"
        (lease,) = request_json(member, "/v3/lease/leases", unused="")["leases"]
        left = request_json(member, "/v3/lease/timetolive", ID=lease["ID"], keys=True)
        assert [b64decode(key) for key in left["keys"]] == [b"session"]
        if release.partition("-")[0] in RECORDED:
            assert_has_v3_users_and_history(member)

        new = b64encode(b"new").decode()
        request_json(member, "/v3/kv/put", key=new, value=new)
        member.kill()
        start_all([member])
        assert value(member, b"new") == b"new"
        assert value(member, b"count") == b"6"


@pytest.mark.parametrize(
    ("flags", "color"), [([], b"blue"), (["--to-revision=3"], b"green")]
)
@pytest.mark.parametrize("release", versions_since("2.0.0"))
def test_archive_written_by_an_earlier_release_is_restored(
    tmp_path, release, flags, color
):
    unpack = ["tar", "-xz", "--no-same-owner", "-C", tmp_path, "-f"]
    subprocess.run([*unpack, DATA / f"{release}-archive.tar.gz"], check=True)
    (tmp_path / "key").write_text(BACKUP_KEY)
    paths = [f"--data-dir={tmp_path}/data", f"--backup-key-file={tmp_path}/key"]
    assert restore.main([f"{tmp_path}/archive", *paths, *flags]) == 0
    with running(tmp_path) as member:
        assert value(member, b"color") == color
