"""Checks that passwords do not stay in the process list."""

import subprocess
import sys
from pathlib import Path

import pytest

from kvd.cli.kvctl.process_list import without_passwords


@pytest.mark.parametrize(
    "line",
    [
        *(f"{flag} ann:{{}} get a" for flag in ("--user", "-user", "-u", "--username")),
        *("get a --user=ann:{}", "-u=ann:{} get a", "-uann:{} get a"),
        *("--user ann --password {} get a", "--user ann -password={} get a"),
        "move --from-user ann:{0} --to-user=bob:{0} --to http://m1:2379",
        "--endpoints m1:2379 user add ann:{}",
        "user --debug add -- ann:{}",
    ],
)
def test_password_is_removed_from_each_place_that_takes_one(line):
    shown = without_passwords(line.format("-se:sa=me").split())
    assert " ".join(shown) == line.format("")


def test_command_line_without_a_password_is_unchanged():
    words = ["--endpoints", "m1:2379", "--user", "ann", "put", "user", "a:b"]
    assert list(without_passwords(words)) == words


def test_running_command_has_no_password_in_the_process_list():
    # The warning about this variable shows that the command has started.
    with subprocess.Popen(
        [sys.executable, "-m", "kvd.cli.kvctl", "--user", "ann:sésame", "put", "a"],
        env={"KVCTL_UNKNOWN": "1", "KVCTL_ENDPOINTS": "unix:///none"},
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert b"KVCTL_UNKNOWN" in process.stderr.readline()
        shown = Path(f"/proc/{process.pid}/cmdline").read_bytes()
        process.communicate()
    assert shown.rstrip(b"\0").endswith(b"\0--user\0ann:\0put\0a")
