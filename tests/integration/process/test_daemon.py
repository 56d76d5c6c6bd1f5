"""Tests for ``twistd kvd`` as a daemon, with and without ``--uid``."""

import os
import signal
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.certificates import make_certificates
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, free_ports
from tests.support.urls import open_url

NOBODY = 65534


@pytest.fixture
def directory():
    """A directory that another user can reach. Its daemons are stopped afterward."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield Path(name)
        for pidfile in Path(name).glob("*.pid"):
            os.kill(int(pidfile.read_text()), signal.SIGKILL)


def launch(directory, name, *options, twistd=(), client_url=None):
    client_port, peer_port = free_ports(2)
    client_url = client_url or f"http://{HOST}:{client_port}"
    command = [Path(sys.executable).with_name("twistd"), *twistd]
    command += [f"--pidfile={name}.pid", f"--logfile={name}.log", "kvd"]
    command += [f"--listen-client-urls={client_url}"]
    command += [f"--advertise-client-urls={client_url}"]
    command += [f"--listen-peer-urls=http://{HOST}:{peer_port}", *options]
    return subprocess.run(
        command,
        cwd=directory,
        env=os.environ | {"HOME": str(directory / "home")},
        capture_output=True,
        text=True,
        check=False,
        timeout=WAIT_TIMEOUT_SECONDS,
    )


def test_launcher_fails_with_the_reason_if_the_member_cannot_start(directory):
    first = launch(directory, "first", "--data-dir=~/data")
    assert (first.returncode, first.stderr) == (0, "")
    assert (directory / "home" / "data" / "member").is_dir()
    second = launch(directory, "second", "--data-dir=~/data")
    assert second.returncode == 1
    assert second.stderr.startswith(f"kvd: cannot start: data-dir: {directory}/home")
    assert not (directory / "second.pid").exists()


def test_launcher_succeeds_while_the_member_waits_for_the_others(directory):
    (port,) = free_ports(1)
    members = f"default=http://localhost:2380,other=http://{HOST}:{port}"
    assert launch(directory, "first", f"--initial-cluster={members}").returncode == 0


def test_existing_data_is_looked_for_in_the_run_directory(directory):
    run = directory / "run"
    (run / "~" / "data" / "member").mkdir(parents=True)
    (run / "~" / "data" / "member" / "identity").write_text("corrupt")
    # Bootstrap options are not checked for a member that has data.
    options = ["--data-dir=~/data", f"--initial-cluster=other=http://{HOST}:1"]
    done = launch(directory, "first", *options, twistd=["--rundir=run"])
    assert f"{run}/~/data" in done.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_does_not_take_over_another_users_data_in_the_run_directory(directory):
    (directory / "run").mkdir(0o700)
    os.chown(directory / "run", NOBODY, NOBODY)
    done = launch(directory, "../first", twistd=["--rundir=run"])
    assert "run/default.kvd belongs to another user" in done.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_keys_are_read_and_low_ports_bound_before_root_is_dropped(directory):
    make_certificates([str(directory)])
    (directory / "secret").write_text(32 * "ab")
    for name in ("server.key", "secret"):
        (directory / name).chmod(0o600)
    # No other test uses this address, so its low port is free.
    url = "https://127.0.0.59:979"
    done = launch(
        directory,
        "first",
        "--cert-file=server.pem",
        "--key-file=server.key",
        "--auth-token=jwt,sign-method=HS256,priv-key=secret",
        f"--backup-url=file://{directory}/archive",
        "--backup-key-file=secret",
        twistd=[f"--uid={NOBODY}", f"--gid={NOBODY}"],
        client_url=url,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert (directory / "default.kvd").stat().st_uid == NOBODY
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.check_hostname = False
    with open_url(f"{url}/health", context=context) as health:
        assert health.status == 200
    # Files that the user may read are still reloaded.
    (directory / "server.pem").chmod(0o644)
    with (directory / "server.pem").open("a") as file:
        file.write("\n")
    os.kill(int((directory / "first.pid").read_text()), signal.SIGHUP)
    log = directory / "first.log"
    until(lambda: "reloaded the certificate files" in log.read_text())


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_launcher_fails_if_the_data_directory_is_denied_to_the_new_user(directory):
    (directory / "private").mkdir(0o700)
    twistd = [f"--uid={NOBODY}", f"--gid={NOBODY}"]
    done = launch(directory, "first", "--data-dir=private/data", twistd=twistd)
    assert done.returncode == 1
    assert "Permission denied" in done.stderr
    assert not (directory / "first.pid").exists()
