"""The safeguards in the Makefile's long targets."""

from __future__ import annotations

import os
import shlex
import subprocess

import pytest

from tests.support.pages import ROOT


def make(*arguments, path=os.environ["PATH"]):
    """Run make without the flags of an outer make."""
    return subprocess.run(
        ["make", *arguments],
        cwd=ROOT,
        env={"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("user_id", "message"), [(0, "instead of root"), (1000, "set MODULE")]
)
def test_mutants_need_an_unprivileged_user_and_a_module(tmp_path, user_id, message):
    (tmp_path / "id").write_text(f"#!/bin/sh\necho {user_id}\n")
    (tmp_path / "id").chmod(0o755)
    done = make("mutants", path=f"{tmp_path}:{os.environ['PATH']}")
    assert done.returncode
    assert message in done.stderr


def test_long_release_checks_compile_kvd_if_the_native_build_is_missing(tmp_path):
    plan = make("--dry-run", "release-checks").stdout
    checks = shlex.split(plan.partition("--again=''")[2].splitlines()[0])
    # These build or install kvd themselves.
    others = {"test-all", "pythons", "newest-deps", "release", "installation", "fresh"}
    assert len(checks) > len(others)
    for target, *variables in map(str.split, checks):
        if target in others:
            continue
        plan = make("--dry-run", target, *variables, f"NATIVE={tmp_path}").stdout
        if target == "kubernetes":
            assert "IMAGE_NATIVE=yes" in plan
            continue
        assert "KVD_COMPILE=1" in plan, target
        command = plan.replace("\\\n", "").splitlines()[-1]
        assert str(tmp_path) in command or "--build" in command, target


def test_misspelled_build_is_rejected():
    assert "source or native" in make("--dry-run", "seeds", "BUILD=compiled").stderr
