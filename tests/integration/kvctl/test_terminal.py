"""Tests for the password prompts of kvctl and etcdctl on a terminal."""

import os
import pty
import select
import subprocess
import sys
import termios
import time

import pytest

from tests.integration.conftest import require
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

END_SECONDS = 120.0
ETCDCTL = ["etcdctl"]
KVCTL = [sys.executable, "-m", "kvd.cli.kvctl"]


class Terminal:
    """A program running on a pseudo-terminal."""

    def __init__(self, words):
        self.shown = ""
        self._file, theirs = pty.openpty()
        self._process = subprocess.Popen(
            ["setsid", "--ctty", *words],
            env={**os.environ, "ETCDCTL_API": "2"},
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
        )
        os.close(theirs)

    def wait_for_documented_output(self, text):
        """Wait for ``text`` to appear. Fail if the program exits first."""
        deadline = time.monotonic() + END_SECONDS
        while text not in self.shown:
            assert time.monotonic() < deadline, self.shown
            if not self._read(1.0):
                break
        assert text in self.shown, self.shown

    def wait_hidden(self):
        """Wait until terminal echo is disabled."""
        deadline = time.monotonic() + END_SECONDS
        while self.shows_what_is_typed():
            assert time.monotonic() < deadline, self.shown
            time.sleep(0.01)

    def shows_what_is_typed(self):
        return bool(termios.tcgetattr(self._file)[3] & termios.ECHO)

    def type(self, text):
        os.write(self._file, text.encode())

    def end(self):
        """Wait for the program to exit, and return its output and exit status."""
        deadline = time.monotonic() + END_SECONDS
        while self._read(1.0):
            assert time.monotonic() < deadline, self.shown
        return self.shown, self._process.wait(END_SECONDS)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.kill()  # a no-op if it has exited
        self._process.wait()
        os.close(self._file)

    def _read(self, seconds):
        """Read output for up to ``seconds``. Return False on EOF."""
        if not select.select([self._file], [], [], seconds)[0]:
            return True
        try:
            data = os.read(self._file, 4096)
        except OSError:  # the program has ended
            return False
        self.shown += data.decode()
        return bool(data)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = single_member(
        Implementation.KVD, tmp_path_factory.mktemp("alone"), **CHEAP_PASSWORDS
    )
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def start_on_terminal(server, program, line):
    # etcdctl's timeout includes the time spent at a prompt.
    flags = ["--timeout", "20s", "--total-timeout", "50s", "--endpoints", server.url]
    return Terminal([*program, *flags, "--no-sync", *line.split()])


def run_with_prompts(server, program, line, *responses):
    """Run a command, respond to each prompt, and return the output and exit status."""
    with start_on_terminal(server, program, line) as terminal:
        for rpc_request, response in responses:
            terminal.wait_for_documented_output(rpc_request)
            terminal.wait_hidden()
            terminal.type(f"{response}\n")
        return terminal.end()


@pytest.mark.parametrize("program", [ETCDCTL, KVCTL], ids=["etcdctl", "kvctl"])
def test_password_prompts_do_not_echo_input(server, program):
    if program is ETCDCTL:
        require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    new = ("New password: ", "öffne dich")
    shown = run_with_prompts(server, program, "user add root", new)
    assert shown == ("New password: \r\nUser root created\r\n", 0)
    shown = run_with_prompts(server, program, "user passwd root", new)
    assert shown == ("New password: \r\nPassword updated\r\n", 0)
    assert run_with_prompts(server, program, "auth enable")[1] == 0
    own = ("Password: ", new[1])
    shown = run_with_prompts(
        server, program, "-u root user add ann", own, ("New password: ", "x")
    )
    assert shown == ("Password: \r\nNew password: \r\nUser ann created\r\n", 0)
    shown = run_with_prompts(
        server, program, "-u root user list", ("Password: ", "wrong")
    )
    output = "Password: \r\nInsufficient credentials\r\n"
    if program is KVCTL:
        output = output.replace("Insufficient", "Error: Insufficient")
        output += "hint: pass --user with a user whose roles permit this\r\n"
    assert shown == (output, 1)
    assert run_with_prompts(server, program, "-u root auth disable", own)[1] == 0
    for name in ("ann", "root"):
        assert run_with_prompts(server, program, f"user remove {name}")[1] == 0


def test_ctrl_c_at_password_prompt_restores_echo(server):
    with start_on_terminal(server, KVCTL, "user add ann") as terminal:
        terminal.wait_for_documented_output("New password: ")
        terminal.wait_hidden()
        terminal.type("half a pass\x03")
        assert terminal.end() == ("New password: \r\n", 130)
        assert terminal.shows_what_is_typed()
    assert run_with_prompts(server, KVCTL, "user list") == ("", 0)
