"""The signals that stop kvctl, ``kvd backup`` and ``kvd restore``."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from signal import SIGHUP, SIGINT, SIGQUIT, SIGTERM

import pytest

from kvd.client.sync import Client
from tests.integration.conftest import run
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import Implementation, cluster, kill_all, start_all

pytestmark = pytest.mark.slow

KVCTL = [sys.executable, "-m", "kvd.cli.kvctl"]
CLEANUP = """
import select, sys
from kvd.cli.kvctl import signals
signals.CLEANUP_SECONDS = int(sys.argv[1])
def wait_for_input():
    # Python would not handle a signal that came just before a blocking read.
    while not select.select([0], [], [], 0.01)[0]:
        pass
with signals.clean_termination():
    try:
        print("working", flush=True)
        wait_for_input()
    except KeyboardInterrupt:
        print("cleaning", flush=True)
        wait_for_input()
    print("done", flush=True)
"""
# The real command, which gets a signal once it has written a file but not its name.
STOPPED = """
import importlib, os, signal, sys
_, module, number, *sys.argv[1:] = sys.argv
fsync = os.fsync
def stop(descriptor):
    if os.path.isfile(descriptor):
        os.fsync = os.fdatasync = fsync
        signal.raise_signal(int(number))
os.fsync = os.fdatasync = stop
importlib.import_module(module).main()
"""


@contextmanager
def working(cleanup_seconds=600, ignored=()):
    def set_signals():
        for number in SIGHUP, SIGINT:
            signal.signal(
                number, signal.SIG_IGN if number in ignored else signal.SIG_DFL
            )

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command = [sys.executable, "-c", CLEANUP, str(cleanup_seconds)]
    with subprocess.Popen(command, preexec_fn=set_signals, **pipes) as process:  # noqa: PLW1509 -- it takes no lock
        try:
            assert process.stdout.readline() == "working\n"
            yield process
        finally:
            process.kill()


def interrupt(process, number):
    process.send_signal(number)
    assert process.stdout.readline() == "cleaning\n"


@pytest.mark.parametrize(
    ("first", "second", "fatal"),
    [
        (SIGTERM, SIGTERM, SIGTERM),
        (SIGHUP, SIGTERM, SIGHUP),
        (SIGTERM, SIGINT, SIGTERM),
        (SIGINT, SIGHUP, SIGHUP),
    ],
)
def test_further_signal_lets_the_cleanup_finish(first, second, fatal):
    with working() as process:
        interrupt(process, first)
        process.send_signal(second)
        assert process.communicate("\n", WAIT_TIMEOUT_SECONDS)[0] == "done\n"
        assert process.returncode == -fatal


def test_timer_ends_a_cleanup_that_hangs():
    with working(cleanup_seconds=1) as process:
        process.terminate()
        assert process.wait(WAIT_TIMEOUT_SECONDS) == -SIGTERM
        assert "done" not in process.stdout.read()


def test_second_ctrl_c_ends_the_cleanup():
    with working() as process:
        interrupt(process, SIGINT)
        process.send_signal(SIGINT)
        assert process.wait(WAIT_TIMEOUT_SECONDS) == -SIGINT


def test_nohup_still_works():
    with working(ignored=[SIGHUP]) as process:
        process.send_signal(SIGHUP)
        assert process.communicate("\n", WAIT_TIMEOUT_SECONDS)[0] == "done\n"
        assert process.returncode == 0


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    servers = cluster(Implementation.KVD, tmp_path_factory.mktemp("member"), 1)
    try:
        start_all(servers)
        with Client(servers[0].url) as client:
            client.put("/app/pool", "10")
        yield servers[0]
    finally:
        kill_all(servers)


@pytest.mark.parametrize(
    ("line", "number", "status"),
    [
        ("kvctl export out", SIGTERM, -SIGTERM),
        ("kvctl export out", SIGQUIT, -SIGQUIT),
        ("kvctl backup save out", SIGHUP, -SIGHUP),
        ("kvd backup --data-dir DATA --backup-dir out", SIGTERM, 1),
        ("kvd backup --data-dir DATA --backup-dir out", SIGHUP, -SIGHUP),
        ("kvd restore DATA --data-dir out", SIGTERM, 1),
    ],
)
def test_stopped_command_leaves_nothing_behind(
    server, tmp_path, monkeypatch, line, number, status
):
    monkeypatch.chdir(tmp_path)
    program, *words = line.replace("DATA", server.options["data-dir"]).split()
    module = {"kvctl": "kvd.cli.kvctl.__main__", "kvd": "kvd.cli.command"}[program]
    command = sys.executable, "-c", STOPPED, module, f"{number:d}", *words
    command = "sh", "-c", 'ulimit -c 0; exec "$@"', "sh", *command  # no core dump
    done = run("env", "--default-signal", *command, KVCTL_ENDPOINTS=server.url)
    assert (done.returncode, os.listdir()) == (status, []), done.stderr
    assert "Traceback" not in done.stderr


def test_failing_check_is_noticed_although_sigchld_was_ignored(server, tmp_path):
    (tmp_path / "template").write_text("new")
    render = ["render", f"{tmp_path}/template", f"{tmp_path}/out", "--prefix=/app/"]
    command = "env", "--ignore-signal=CHLD", *KVCTL, *render, "--check=false $1"
    done = run(*command, KVCTL_ENDPOINTS=server.url)
    assert (done.returncode, os.listdir(tmp_path)) == (1, ["template"])
    assert "--check failed" in done.stderr


def test_stopped_watch_does_not_kill_its_running_command(server, tmp_path):
    script = "kill $PPID; read -r line < fifo; echo $line"
    os.mkfifo(tmp_path / "fifo")
    watch = [*KVCTL, f"--endpoints={server.url}", "watch", "--rev=1", "/app/pool"]
    with subprocess.Popen(
        [*watch, "--", "sh", "-c", script], cwd=tmp_path, stdout=subprocess.PIPE
    ) as process:
        assert process.wait(WAIT_TIMEOUT_SECONDS) == -SIGTERM
        fifo = os.open(tmp_path / "fifo", os.O_RDWR)
        os.write(fifo, b"finished\n")
        assert process.stdout.read().endswith(b"finished\n")
        os.close(fifo)
