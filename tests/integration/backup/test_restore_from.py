"""Tests what an autopilot cluster with a backup archive does after losing all data."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvd.client import ClientError, sync
from tests.support.polling import until
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    call_v3,
    cluster,
    kill_all,
)

ROOT = ("root", "secret")
STARTED = "starting member"


def start(members):
    for member in members:
        member.start()


def wait_ready(members):
    for member in members:
        member.wait_ready()


def lose_all_data(members):
    for member in members:
        member.stop()
    for member in members:
        shutil.rmtree(member.location.directory)


def assert_none_has_started(members):
    """Stop the members, and check that they were still waiting."""
    for member in members:
        assert STARTED not in member.final_log()


def wait_for_log(members, text):
    until(lambda: any(text in member.log() for member in members))


@pytest.fixture
def members(tmp_path):
    (tmp_path / "secret").write_text("0123456789abcdef")
    (tmp_path / "key").write_text("ab" * 32)
    (tmp_path / "archive").mkdir()
    servers = cluster(Implementation.KVD, tmp_path, 2, **CHEAP_PASSWORDS)
    for server in servers:
        server.options |= {
            "autopilot": True,
            "autopilot-secret-file": f"{tmp_path}/secret",
            "backup-url": f"file://{tmp_path}/archive",
            "backup-key-file": f"{tmp_path}/key",
            "enable-v2": False,
        }
    yield servers
    kill_all(servers)


def test_empty_cluster_waits_beside_its_archive_until_restore_from_is_set(members):
    first, last = members
    start(members)
    wait_ready(members)
    wait_for_log(members, "started backup timeline")
    call_v3(first, "auth/user/add", name="root", password=ROOT[1])
    call_v3(first, "auth/role/add", name="root")
    call_v3(first, "auth/user/grant", user="root", role="root")
    call_v3(first, "auth/enable")
    lose_all_data(members)

    start(members)
    wait_for_log([first], "set restore-from")
    assert STARTED not in first.log()
    # A StatefulSet restarts only its last pod, and then waits for it to be ready.
    assert_none_has_started([last])
    last.options["restore-from"] = last.options["backup-url"]
    last.start()
    wait_ready(members)
    wait_for_log(members, STARTED)
    wait_for_log(members, "taking over the archive in 90 s")
    kvctl = [
        Path(sys.executable).with_name("kvctl"),
        "-C",
        last.url,
        "-u",
        ":".join(ROOT),
    ]
    subprocess.run([*kvctl, "backup", "take-over"], check=True)
    wait_for_log(members, "started backup timeline")
    with sync.Client([first.url]) as client, pytest.raises(ClientError, match="user"):
        client.put("key", "anonymous")
    with sync.Client([first.url], auth=ROOT) as client:
        client.put("key", "after the first restore")

    lose_all_data(members)
    start(members)
    wait_ready(members)
    with sync.Client([first.url], auth=ROOT) as client:
        assert client.get("key").value == b"after the first restore"


def test_restore_from_an_empty_archive_never_starts_an_empty_cluster(members, tmp_path):
    for member in members:
        member.options["restore-from"] = f"file://{tmp_path}/misspelled"
    start(members)
    wait_for_log(members, "waiting: cannot restore")
    assert_none_has_started(members)


def test_leftover_restore_from_is_not_preferred_to_the_backup_url(members, tmp_path):
    start(members)
    wait_for_log(members, "started backup timeline")
    lose_all_data(members)
    shutil.copytree(tmp_path / "archive", tmp_path / "older")
    for member in members:
        member.options["restore-from"] = f"file://{tmp_path}/older"
    start(members)
    wait_for_log(members[-1:], "set restore-from to that URL")
    assert_none_has_started(members)

    lose_all_data(members)
    shutil.rmtree(tmp_path / "archive")
    start(members)
    wait_for_log(members[-1:], "check that its share is mounted")
    (tmp_path / "archive").mkdir()
    wait_ready(members)


def test_drill_leaves_the_archive_to_an_idle_cluster(members, tmp_path):
    start(members)
    wait_for_log(members, "started backup timeline")
    (drill,) = cluster(Implementation.KVD, tmp_path / "drill", 1)
    drill.options = members[0].options | drill.options
    drill.options["restore-from"] = drill.options["backup-url"]
    try:
        drill.start()
        drill.wait_ready()
        wait_for_log([drill], "not taking over the archive")
        assert not list(drill.location.directory.rglob("take-over"))
    finally:
        kill_all([drill])


def test_archive_with_a_mistyped_peer_url_can_be_restored(members, tmp_path):
    start(members)
    wait_ready(members)
    wait_for_log(members, "started backup timeline")
    mistyped = "http://[127.0.0.1]:1"
    call_v3(members[0], "cluster/member/add", peerURLs=[mistyped], isLearner=True)
    with sync.Client([members[0].url]) as client:
        client.put("key", "after the mistake")
    lose_all_data(members)
    (restored,) = cluster(Implementation.KVD, tmp_path / "restored", 1)
    restored.options = members[0].options | restored.options
    restored.options["restore-from"] = restored.options["backup-url"]
    try:
        restored.start()
        restored.wait_ready()
        with sync.Client([restored.url]) as client:
            assert client.get("key").value == b"after the mistake"
    finally:
        kill_all([restored])
