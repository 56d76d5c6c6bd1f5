"""A new member does not start while its options hide a directory that has data."""

import errno
import os

import pytest

from kvd.errors import ConfigError
from kvd.server.data_directory import contents
from kvd.server.options.load import load, load_directories
from kvd.server.options.machine import Machine

ETCD, KVD = "member/snap/db", "member/identity"
DEBIAN = {"ETCD_NAME": "host", "ETCD_DATA_DIR": "debian"}


@pytest.fixture
def create(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def create(path, text=""):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    return create


@pytest.mark.parametrize(
    ("file", "environ", "hidden", "content"),
    [
        ("", {}, "default.etcd", ETCD),
        ("name: one", {}, "one.etcd", ETCD),
        ("", {"KVD_DEFAULT_DATA_DIR": "image"}, "default.etcd", ETCD),
        ("data-dir: own", DEBIAN, "own", KVD),
        ("data-dir: own", DEBIAN, "own", ETCD),
        ("name: one", DEBIAN, "one.etcd", ETCD),
        ("name: one", DEBIAN, "one.kvd", KVD),
        ("name: one", {"ETCD_NAME": "host"}, "one.etcd", ETCD),
    ],
)
def test_hidden_data_prevents_a_first_start_without_the_data_dir_flag(
    create, file, environ, hidden, content
):
    create("kvd.yml", file)
    flags = [("config", "kvd.yml")] if file else []
    data_dir = load(flags=flags, environ=environ).config.data_dir
    create(f"{hidden}/{content}")
    with pytest.raises(ConfigError, match=f"{hidden} may hold.*--data-dir {data_dir}"):
        load(flags=flags, environ=environ)
    load(flags=[*flags, ("data-dir", data_dir)], environ=environ)
    create(f"{data_dir}/{KVD}")
    load(flags=flags, environ=environ)


def test_etcd_directory_of_another_user_prevents_a_first_start(create, monkeypatch):
    def deny(disk, path):
        raise PermissionError(errno.EACCES, "Permission denied")

    create("default.etcd/unknown")
    monkeypatch.setattr(contents, "reject_etcd_files", deny)
    with pytest.raises(ConfigError, match=r"default\.etcd may hold"):
        load(flags=[], environ={})


@pytest.mark.parametrize("content", [ETCD, KVD])
def test_etcd_directory_affects_no_embedded_member_or_configured_one(create, content):
    create(f"default.etcd/{content}")
    create("kvd.yml", "data-dir: default.kvd")
    for loaded in (
        load(flags=[], environ={}, is_embedded=True),
        load(flags=[("config", "kvd.yml")], environ={}),
    ):
        assert loaded.config.data_dir == "default.kvd"


def test_member_and_its_backup_job_choose_the_same_default_directory(create):
    create("kvd.yml", "name: one")
    for directory in ("one.etcd", "one.kvd"):
        create(f"{directory}/{KVD}")
        loaded = load(flags=[("config", "kvd.yml")], environ={})
        assert loaded.config.data_dir == directory
        found = load_directories("kvd.yml", flags=[], environ={})
        assert found == (directory, "")
    assert "ignoring the restored data in one.etcd" in loaded.warnings[0]
    assert "stop this member and move one.kvd aside" in loaded.warnings[0]


@pytest.mark.parametrize("content", [ETCD, KVD])
def test_data_of_the_member_named_default_affects_no_other_member(create, content):
    create(f"default.etcd/{content}")
    loaded = load(flags=[("name", "one")], environ={})
    assert loaded.config.data_dir == "one.kvd"


class InspectorOfRestores(contents.DirectoryInspector):
    """Takes any file of etcd for a restore, which only etcd's tools can write."""

    def is_usable(self, data_dir, wal_dir):
        return os.path.exists(f"{data_dir}/{ETCD}")


class MachineWithRestore(Machine):
    data_directories = InspectorOfRestores()


@pytest.mark.parametrize(
    ("file", "environ", "data_dir", "restore"),
    [
        ("{}", {}, "default.kvd", "default.etcd"),
        ("name: one", {"KVD_DEFAULT_DATA_DIR": "image"}, "image", "one.etcd"),
        ("data-dir: own", DEBIAN, "debian", "own"),
    ],
)
def test_restore_beside_the_data_stops_the_member_only_if_it_is_newer(
    create, file, environ, data_dir, restore
):
    def load_after_last_write(seconds_after_restore):
        written = os.stat(restore).st_ctime + seconds_after_restore
        for path in ("member/wal", KVD):
            os.utime(f"{data_dir}/{path}", (0, 0))
        os.utime(f"{data_dir}/member/wal/segment", (written, written))
        flags = [("config", "kvd.yml")]
        return load(flags=flags, environ=environ, machine=MachineWithRestore())

    create("kvd.yml", file)
    for path in (
        f"{data_dir}/{KVD}",
        f"{data_dir}/member/wal/segment",
        f"{restore}/{ETCD}",
    ):
        create(path)
    with pytest.raises(
        ConfigError, match=f"{restore} was restored after .* {data_dir}"
    ):
        load_after_last_write(-1)
    assert load_after_last_write(+1).config.data_dir == data_dir
