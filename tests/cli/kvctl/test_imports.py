"""Checks that simple kvctl commands avoid slow imports, so that they start quickly."""

from __future__ import annotations

import subprocess
import sys

import pytest

# Each of these takes about as long to import as everything a simple command needs.
HEAVY = [
    "attr",
    "twisted",
    "treq",
    "rich",
    "klein",
    "OpenSSL",
    "cryptography",
    "asyncio",
]
PROGRAM = f"""
import io, sys
from kvd.cli.kvctl import program
from kvd.cli.kvctl.streams import Streams

program.run(
    sys.argv[1:], {{}}, Streams(io.BytesIO(), io.StringIO(), io.StringIO())
)
print(*(name for name in {HEAVY} if name in sys.modules))
"""


@pytest.mark.parametrize(
    "line",
    [
        "--no-sync get",  # fails just before it would send a request
        "--no-sync set /a",
        "--no-sync --endpoints http://127.0.0.1:2379/path,https://[::1]:1 rm",
        "--no-sync --ca-file /none watch",
        "--no-sync member add",
        "--no-sync user add",
        "--no-sync role grant",
        "--api 3 put",
        "help",
        "zz",
    ],
)
def test_basic_kvctl_commands_import_only_the_standard_library(line):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *line.split()],
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.strip() == ""


def test_modules_on_the_list_of_slow_imports_exist_and_can_be_imported():
    done = subprocess.run(
        [
            sys.executable,
            "-c",
            f"import importlib as i\nfor m in {HEAVY}: i.import_module(m)",
        ],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
