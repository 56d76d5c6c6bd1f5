"""The virtual environment of ``make``, also on a machine that is not ready for it."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools import environment

ROOT = Path(__file__).parent.parent


def interpreter(folder, name, version, *, complete=True, optimised=False):
    """A program that says of itself what an interpreter would."""
    program = folder / name
    said = (
        f'{{"path": "{program}", "version": [{version.replace(".", ",")}],'
        f' "complete": {str(complete).lower()}, "optimised": {str(optimised).lower()}}}'
    )
    program.write_text(f"#!/bin/sh\necho '{said}'\n")
    program.chmod(0o755)
    return str(program)


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """Nothing is installed but what the test puts there."""
    monkeypatch.setenv("PATH", str(tmp_path))
    names = [str(tmp_path / name) for name in ("first", "second", "third")]
    monkeypatch.setattr(environment, "CANDIDATES", names)
    return tmp_path


def test_an_optimised_interpreter_is_preferred(installed):
    interpreter(installed, "first", "3.12")
    best = interpreter(installed, "second", "3.11", optimised=True)
    interpreter(installed, "third", "3.10", optimised=True)
    assert environment.choose("") == best


def test_the_first_of_equals_is_taken(installed):
    first = interpreter(installed, "first", "3.11")
    interpreter(installed, "second", "3.13")
    assert environment.choose("") == first


def test_the_named_interpreter_is_taken_as_it_is(installed):
    interpreter(installed, "first", "3.11", optimised=True)
    wanted = interpreter(installed, "mine", "3.12")
    assert environment.choose(wanted) == wanted


def test_the_missing_package_is_named(installed):
    interpreter(installed, "first", "3.12", complete=False)
    with pytest.raises(environment.Unusable, match=r"apt-get install python3\.12-venv"):
        environment.choose("")


def test_an_interpreter_that_can_make_environments_is_preferred(installed):
    interpreter(installed, "first", "3.12", complete=False, optimised=True)
    whole = interpreter(installed, "second", "3.11")
    assert environment.choose("") == whole


@pytest.mark.parametrize(
    ("version", "said"), [("3.10", "first is 3.10"), ("", "python3 is missing")]
)
def test_an_old_or_missing_interpreter_is_told_with_what_to_do(
    installed, version, said
):
    if version:
        interpreter(installed, "first", version)
    with pytest.raises(environment.Unusable) as refused:
        environment.choose("")
    assert said in str(refused.value)
    assert "make run PYTHON=" in str(refused.value)


def test_an_environment_is_usable_only_whole_and_where_it_was_made(tmp_path):
    folder = tmp_path / "first" / ".venv"
    command = [sys.executable, "-m", "venv", "--without-pip", str(folder)]
    subprocess.run(command, check=True)
    assert not environment.is_usable(str(folder), "")
    # pip as the tests' own environment has it
    packages = f"lib/python3.{sys.version_info.minor}/site-packages"
    pip = Path(sys.prefix) / packages / "pip"
    (folder / packages / "pip").symlink_to(pip)
    assert environment.is_usable(str(folder), "")
    assert environment.is_usable(str(folder), sys.executable)
    other = interpreter(tmp_path, "other", "3.12")
    assert not environment.is_usable(str(folder), other)
    # Ctrl-C while pip was installed into it
    activate = folder / "bin" / "activate"
    kept = activate.read_text()
    activate.unlink()
    assert not environment.is_usable(str(folder), "")
    activate.write_text(kept)
    moved = (tmp_path / "first").rename(tmp_path / "second") / ".venv"
    assert not environment.is_usable(str(moved), "")


def test_make_asks_again_once_the_folder_was_renamed(tmp_path):
    folder = tmp_path / "project"
    python = folder / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    for name in ("Makefile", "pyproject.toml", "setup.py", "tools"):
        (folder / name).symlink_to(ROOT / name)
    (folder / "constraints.txt").touch()
    made = f"{folder / '.venv'} {os.path.realpath(sys.executable)}"
    (folder / ".venv" / "made").write_text(made)
    (folder / ".venv" / "server.stamp").touch()

    def plan(at, *options):
        command = ["make", "--dry-run", "run", *options]
        done = subprocess.run(
            command, cwd=at, check=True, capture_output=True, text=True
        )
        return done.stdout

    assert "environment.py" not in plan(folder)
    for changed in ("constraints.txt", "pyproject.toml"):
        assert "environment.py" in plan(folder, f"--what-if={changed}")
    other = interpreter(tmp_path, "other", "3.12")
    assert "environment.py" in plan(folder, f"PYTHON={other}")
    assert "environment.py" in plan(folder.rename(tmp_path / "renamed"))


def test_constraints_pin_every_dependency_to_an_allowed_version():
    lines = (ROOT / environment.CONSTRAINTS).read_text().splitlines()
    pairs = [line.split("==") for line in lines if not line.startswith("#")]
    pins = {canonicalize_name(name): version for name, version in pairs}
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text())
    required = [
        *metadata["build-system"]["requires"],
        *metadata["project"]["dependencies"],
        *metadata["project"]["optional-dependencies"]["test"],
    ]
    for requirement in map(Requirement, required):
        pin = pins.get(canonicalize_name(requirement.name))
        assert pin, f"{requirement} is not pinned; run make constraints"
        assert pin in requirement.specifier, f"{requirement} excludes its pin, {pin}"
