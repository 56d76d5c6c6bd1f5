"""The build that ``make run`` starts, with a ``make`` that waits for the test."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.polling import until

pytestmark = pytest.mark.slow

# It records its process and priority, and then exits with the status in "finish".
FAKE_MAKE = """#!/bin/sh
echo "$$ $(nice)" > started.new && mv started.new started
until [ -s finish ]; do sleep 0.02; done
mkdir "$2/built" && cp "$2/kvd/module.py" "$2/built" && touch "$2/built/stamp"
exit "$(cat finish)"
"""


class Checkout:
    """A small repository, in which a sleeping process stands for the member."""

    def __init__(self, path):
        self.path = path
        for name in ("kvd/module.py", "tools/x", "Makefile", "README.rst", "LICENSE"):
            self.write(name, "committed")
        self.write("bin/make", FAKE_MAKE).chmod(0o755)
        self.write("bin/gcc", "").chmod(0o755)
        git = "git -c user.name=test -c user.email=test@example.com"
        commit = f"git init -q && git add . && {git} commit -q -m start"
        subprocess.run(
            ["sh", "-c", commit], cwd=path, env=self.environment(), check=True
        )
        self.member = subprocess.Popen(["sleep", "600"])

    def environment(self):
        return {"PATH": f"{self.path}/bin:{os.environ['PATH']}"}

    def write(self, name, text):
        file = self.path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def start(self, **variables):
        script = ROOT / "tools/compile_while_running.sh"
        arguments = (str(self.member.pid), sys.executable, "build/compiled", "kvd")
        return subprocess.Popen(
            ["bash", script, *arguments],
            cwd=self.path,
            env=self.environment() | variables,
            stderr=subprocess.PIPE,
            text=True,
        )

    def wait_for_make(self):
        """Return the process ID and the niceness of make."""
        until((self.path / "started").exists)
        return map(int, (self.path / "started").read_text().split())

    def finish(self, script, status=0):
        self.write("finish", str(status))
        return script.communicate(timeout=60)[1]


@pytest.fixture
def checkout(tmp_path):
    made = Checkout(tmp_path)
    yield made
    made.member.kill()
    made.member.wait()


def test_build_has_the_lowest_priority_and_says_when_it_is_ready(checkout):
    checkout.write("notes.txt", "no input of the build")
    script = checkout.start()
    _, niceness = checkout.wait_for_make()
    assert niceness == 19
    assert "is ready" in checkout.finish(script)
    assert (checkout.path / "build/compiled/stamp").exists()
    assert not (checkout.path / "build/background").exists()


def test_build_ends_with_a_killed_member(checkout):
    script = checkout.start()
    make, _ = checkout.wait_for_make()
    checkout.member.kill()
    checkout.member.wait()
    assert "is ready" not in script.communicate(timeout=60)[1]
    command_line = Path(f"/proc/{make}/cmdline")
    until(lambda: not command_line.exists() or not command_line.read_bytes())
    assert not (checkout.path / "build/compiled").exists()


def test_edit_during_the_build_is_newer_than_its_stamp(checkout):
    script = checkout.start()
    checkout.wait_for_make()
    edited = checkout.write("kvd/module.py", "edited")
    checkout.finish(script)
    built = checkout.path / "build/compiled"
    assert (built / "module.py").read_text() == "committed"
    assert edited.stat().st_mtime_ns > (built / "stamp").stat().st_mtime_ns


@pytest.mark.parametrize(
    ("source", "variables"),
    [("edited", {}), ("committed", {"COMPILE": "no"}), ("committed", {"CI": "true"})],
)
def test_nothing_is_built_after_an_edit_or_against_a_setting(
    checkout, source, variables
):
    checkout.write("kvd/module.py", source)
    assert "'make compiled'" in checkout.finish(checkout.start(**variables))
    assert not (checkout.path / "started").exists()


def test_build_that_make_compiled_has_finished_meanwhile_is_kept(checkout):
    script = checkout.start()
    checkout.wait_for_make()
    stamp = checkout.write("build/compiled/stamp", "optimized")
    assert "is ready" not in checkout.finish(script)
    assert stamp.read_text() == "optimized"


def test_build_that_make_compiled_is_making_is_kept(checkout):
    script = checkout.start()
    checkout.wait_for_make()
    begun = checkout.write("build/compiled/begun", "")
    with (checkout.path / "build/compiled.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        checkout.finish(script)
    assert begun.exists()


def test_failed_build_names_its_log_and_is_not_used(checkout):
    assert "see build/background.log" in checkout.finish(checkout.start(), status=2)
    assert not (checkout.path / "build/compiled").exists()
