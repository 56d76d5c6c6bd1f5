"""Runs kvd and its clients without Linux's APIs, and under gevent."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvd.client import sync
from tests.integration.conftest import run
from tests.support.servers import Server, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.support.urls import open_url

IMPORT = "from kvd.client import aio, sync"
USE_BLOCKING_CLIENT = """
import sys
with sync.Client([sys.argv[1]]) as client:
    with client.watch("key") as changes, client.lock("lock"):
        client.put("key", "value")
        assert changes.next(60).events
"""
USE_ASYNCIO_CLIENT = """
import asyncio
async def main():
    async with aio.Client([sys.argv[1]]) as client, client.lock("lock"):
        assert (await client.get("key")).value == b"value"
asyncio.run(main())
"""
USE_FIXTURES = """
from kvd.client import sync

def test_in_memory_cluster(kvd_cluster):
    assert kvd_cluster.leader

def test_real_member(kvd_server):
    with sync.Client([kvd_server.url]) as client:
        client.put("key", "value")
"""
PATCH = "from gevent import monkey; monkey.patch_all()"


class FreshServer(Server):
    """A member that is never forked, because it must load ``sitecustomize``."""

    _new_process = Server.__base__._new_process


def imitate(platform, directory, monkeypatch):
    """Hide the APIs that a platform lacks from all processes started from now on."""
    shutil.copy(
        Path(__file__).with_name("platforms.py"), directory / "sitecustomize.py"
    )
    monkeypatch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
    monkeypatch.setenv("TEST_PLATFORM", platform)
    assert not run_python("-c", "import select; assert not hasattr(select, 'epoll')")


def run_python(*arguments, cwd=None):
    """Run Python, require it to succeed, and return its standard error."""
    done = subprocess.run(
        [sys.executable, *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        cwd=cwd,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stderr


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    """Provide three members with TLS that run as on macOS."""
    directory = tmp_path_factory.mktemp("macos")
    certificates = CertificateDirectory(tmp_path_factory.mktemp("certificates"))
    servers = [
        FreshServer(it.implementation, it.location, it.options)
        for it in tls_cluster(directory, certificates, 3)
    ]
    try:
        with pytest.MonkeyPatch.context() as monkeypatch:
            imitate("macos", directory, monkeypatch)
            for server in servers:
                server.options["snapshot-count"] = 10
                server.options["backup-url"] = f"file://{directory}/archive"
            start_all(servers)
        yield servers
    finally:
        kill_all(servers)


@pytest.mark.exhaustive
def test_members_serve_and_recover_without_linux_apis(members, tmp_path, monkeypatch):
    imitate("macos", tmp_path, monkeypatch)
    with sync.Client([member.url for member in members]) as client:
        for number in range(30):
            client.put("count", str(number))
        kill_all(members)
        start_all(members)
        assert client.get("count").value == b"29"
    for member in members:
        for path in ("/metrics", "/debug/vars", "/ui/api/cluster", "/v2/keys"):
            open_url(member.url + path).close()
    logs = [member.final_log() for member in members]
    start_all(members)  # They are shared with the other tests.
    for log in logs:
        assert "hang-timeout is disabled" in log
        assert "Traceback" not in log


def test_kvctl_checks_a_disk_without_linux_apis(members, tmp_path, monkeypatch):
    imitate("macos", tmp_path, monkeypatch)
    kvctl = (sys.executable, "-m", "kvd.cli.kvctl", "--endpoints", members[0].url)
    done = run(*kvctl, "check", "--data-dir", str(tmp_path))
    assert done.stderr == ""
    assert str(tmp_path) in done.stdout


@pytest.mark.exhaustive
def test_pytest_fixtures_work_without_linux_apis(tmp_path, monkeypatch):
    imitate("macos", tmp_path, monkeypatch)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "test_example.py").write_text(USE_FIXTURES)
    run_python("-m", "pytest", "-p", "kvd.testing.fixtures", cwd=tmp_path)


@pytest.mark.parametrize("platform", ["macos", "windows"])
def test_clients_work_on_other_platforms(members, platform, tmp_path, monkeypatch):
    imitate(platform, tmp_path, monkeypatch)
    program = IMPORT + USE_BLOCKING_CLIENT + USE_ASYNCIO_CLIENT
    assert not run_python("-c", program, f"http://localhost:{members[0].port}")


@pytest.mark.parametrize("order", ["{patch}; {load}", "{load}; {patch}"])
def test_blocking_client_works_with_green_threads(members, order):
    program = order.format(patch=PATCH, load=IMPORT) + USE_BLOCKING_CLIENT
    run_python("-c", program, f"http://localhost:{members[0].port}")
