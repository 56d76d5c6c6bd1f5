"""A member does not keep data where its systemd unit deletes it."""

import os

import pytest

from kvd.errors import ConfigError
from kvd.server.options import machine
from kvd.server.options.load import load

MOUNTS = """\
20 1 8:1 / / rw - ext4 a rw
21 20 8:1 /var/tmp/systemd-private-0a-{unit}.service-X/tmp /var/tmp rw - ext4 a rw
22 21 8:2 / /var/tmp/disk rw - ext4 b rw
"""


@pytest.fixture
def run_under(tmp_path, monkeypatch):
    def run_under(unit, main_pid=1):
        (tmp_path / "mountinfo").write_text(MOUNTS.format(unit=unit))
        monkeypatch.setattr(machine, "MOUNTINFO", str(tmp_path / "mountinfo"))
        monkeypatch.setenv("SYSTEMD_EXEC_PID", str(main_pid))

    return run_under


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("data-dir", "/var/tmp/kvd"),
        ("wal-dir", "/var/tmp"),
        ("backup-url", "file:///var/tmp/archive"),
        ("audit-log", "/var/tmp/audit.log"),
    ],
)
def test_private_tmp_of_the_unit_is_rejected(run_under, option, value):
    run_under("kvd")
    with pytest.raises(ConfigError, match=f"{option}: systemd deletes"):
        load(flags=[(option, value)], environ={})


def test_renamed_unit_and_symbolic_link_are_recognized(run_under, tmp_path):
    run_under("etcd", os.getpid())
    (tmp_path / "link").symlink_to("/var/tmp")
    with pytest.raises(ConfigError, match="data-dir: systemd deletes"):
        load(flags=[("data-dir", f"{tmp_path}/link/kvd")], environ={})


@pytest.mark.parametrize(
    ("unit", "path"),
    [("kvd", "/var/tmpfiles"), ("kvd", "/var/tmp/disk/kvd"), ("ci", "/var/tmp/test")],
)
def test_lasting_directory_and_member_of_a_test_are_let_through(run_under, unit, path):
    run_under(unit, os.getpid() + 1)
    assert load(flags=[("data-dir", path)], environ={}).config.data_dir == path


def test_application_may_embed_a_member_in_its_private_tmp(run_under):
    run_under("shop", os.getpid())
    loaded = load(flags=[("data-dir", "/var/tmp/kvd")], environ={}, is_embedded=True)
    assert loaded.config.data_dir == "/var/tmp/kvd"


def test_runtime_directory_is_rejected_only_under_the_unit(monkeypatch):
    flags = [("data-dir", "/run/kvd/data")]
    monkeypatch.delenv("RUNTIME_DIRECTORY", raising=False)
    assert load(flags=flags, environ={}).config.data_dir == "/run/kvd/data"
    monkeypatch.setenv("RUNTIME_DIRECTORY", "/run/kvd")
    with pytest.raises(ConfigError, match="data-dir: systemd deletes"):
        load(flags=flags, environ={})
