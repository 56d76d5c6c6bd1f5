"""Checks that ``make delays`` really injects delays, before it runs any other test."""

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.polling import until
from tests.support.servers import HOST, Implementation, single_member, start_all


def logged_seconds(pid, kind):
    """Return the lengths of a process's delays so far."""
    lines = Path(os.environ["TEST_DELAY_LOG"]).read_text().splitlines()
    return [float(line.split()[3]) for line in lines if f" {pid} {kind} " in line]


@pytest.fixture
def connection():
    """The sending and the receiving end of a TCP connection."""
    with (
        socket.create_server((HOST, 0)) as listener,
        socket.create_connection(listener.getsockname()) as sender,
        listener.accept()[0] as receiver,
    ):
        yield sender, receiver


def assert_delayed(kind, call):
    """Repeat a call until it gets a long delay, and check that it lasts that long."""

    def has_long_delay():
        count, started = len(logged_seconds(os.getpid(), kind)), time.monotonic()
        call()
        elapsed = time.monotonic() - started
        seconds = sum(logged_seconds(os.getpid(), kind)[count:])
        assert elapsed >= seconds
        return seconds > int(os.environ["TEST_DELAY_MS"]) / 1000 / 4

    until(has_long_delay, f"no {kind} was delayed")


def test_fsyncs_of_this_process_are_delayed(tmp_path):
    with open(tmp_path / "file", "wb") as file:
        assert_delayed("fsync", lambda: os.fsync(file.fileno()))


def test_blocking_reads_of_this_process_are_delayed(connection):
    sender, receiver = connection
    assert_delayed("read", lambda: receiver.recv_into(bytearray(sender.send(b"x"))))


def test_delayed_read_returns_to_the_event_loop_and_loses_no_data(connection):
    sender, receiver = connection
    receiver.setblocking(False)
    errors = []

    def exchange():
        sender.send(b"x")
        while True:
            try:
                assert receiver.recv(2) == b"x"
                return
            except BlockingIOError as error:
                errors.append(error.strerror)

    assert_delayed("read", exchange)
    assert "delayed by make delays" in errors


@pytest.mark.parametrize("start", ["executed", "forked"])
def test_reads_and_fsyncs_of_a_member_are_delayed(tmp_path, monkeypatch, start):
    if start == "forked":
        monkeypatch.setenv("PYTEST_XDIST_WORKER", "gw0")
    member = single_member(Implementation.KVD, tmp_path)

    def write_until_delayed(kind):
        before = logged_seconds(member.pid, kind)

        def is_delayed():
            member.fetch("/v2/keys/a", "PUT", "value=1")
            return logged_seconds(member.pid, kind) != before

        until(is_delayed, f"no {kind} was delayed")

    try:
        start_all([member])
        write_until_delayed("read")
        write_until_delayed("fsync")
    finally:
        member.kill()


def test_seed_determines_the_delays():
    program = "import sitecustomize as s; print(*map(s._draw_seconds, ['x'] * 200))"

    def draw(seed):
        variables = os.environ | {"TEST_DELAY_SEED": seed, "TEST_DELAY_LOG": os.devnull}
        return subprocess.check_output([sys.executable, "-c", program], env=variables)

    assert draw("1") == draw("1") != draw("2")
