"""The safeguards in the Makefile's long targets."""

import os
import re
import subprocess

import pytest
import yaml

from tests.support.pages import ROOT
from tools.release_checks import CHECKS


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


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.target)
def test_release_check_compiles_kvd_if_the_native_build_is_missing(check, tmp_path):
    plan = make("--dry-run", *check.command.split(), f"NATIVE={tmp_path}")
    assert plan.returncode == 0, plan.stderr
    if "BUILD=native" not in check.command:
        return  # It builds or installs kvd itself.
    if check.target in {"kubernetes", "helm-values"}:
        assert "IMAGE_NATIVE=yes" in plan.stdout
        return
    assert "KVD_COMPILE=1" in plan.stdout
    command = plan.stdout.replace("\\\n", "").splitlines()[-1]
    assert str(tmp_path) in command or "--build" in command


def test_weekly_workflow_runs_every_long_target():
    makefile = (ROOT / "Makefile").read_text()
    section = makefile.partition("##@ Long tests")[2].partition("##@")[0]
    targets = set(re.findall(r"^([a-z0-9-]+):.*## ", section, re.MULTILINE))
    workflow = yaml.safe_load((ROOT / ".github/workflows/long.yml").read_text())
    scheduled = {
        word
        for job in workflow["jobs"].values()
        for entry in job["strategy"]["matrix"]["include"]
        for word in entry["target"].split()
    }
    # make mutants reports on a module that a person has chosen, and cannot fail.
    assert targets - scheduled == {"mutants"}
    assert {check.target for check in CHECKS} - scheduled == {"test-all"}


def test_nightly_workflow_runs_make_test_all():
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert workflow["jobs"]["test-all"]["steps"][-1]["run"].endswith("make test-all")


def test_misspelled_build_is_rejected():
    assert "source or native" in make("--dry-run", "seeds", "BUILD=compiled").stderr
