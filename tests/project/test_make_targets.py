"""The safeguards in the Makefile's long targets."""

from __future__ import annotations

import os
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
