"""Tests for how ``make`` chooses an interpreter and creates its virtual environment."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.variables import download_environment, remove_user_settings
from tools import environment

ROOT = Path(__file__).parents[2]


def interpreter(directory, name, version, *, complete=True, optimized=False):
    """Create a script that reports its version and features like a real interpreter."""
    program = directory / name
    output = (
        f'{{"path": "{program}", "version": [{version.replace(".", ",")}],'
        f' "complete": {str(complete).lower()}, "optimized": {str(optimized).lower()}}}'
    )
    program.write_text(f"#!/bin/sh\necho '{output}'\n")
    program.chmod(0o755)
    return str(program)


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """A directory that is the only place searched for interpreters."""
    monkeypatch.setenv("PATH", str(tmp_path))
    names = [str(tmp_path / name) for name in ("first", "second", "third")]
    monkeypatch.setattr(environment, "CANDIDATES", names)
    return tmp_path


def test_optimized_python_build_is_preferred_for_the_virtualenv(installed):
    interpreter(installed, "first", "3.16")
    best = interpreter(installed, "second", "3.15", optimized=True)
    interpreter(installed, "third", "3.14", optimized=True)
    assert environment.choose_interpreter("") == best


def test_first_python_interpreter_is_chosen_among_equally_suitable_ones(installed):
    first = interpreter(installed, "first", "3.15")
    interpreter(installed, "second", "3.17")
    assert environment.choose_interpreter("") == first


def test_explicitly_named_interpreter_is_used(installed):
    interpreter(installed, "first", "3.15", optimized=True)
    wanted = interpreter(installed, "mine", "3.16")
    assert environment.choose_interpreter(wanted) == wanted


def test_links_to_the_interpreter_are_resolved(tmp_path):
    (tmp_path / "python").symlink_to(sys.executable)
    chosen = environment.choose_interpreter(str(tmp_path / "python"))
    assert chosen == os.path.realpath(sys.executable)


def test_error_names_the_missing_venv_package(installed):
    interpreter(installed, "first", "3.16", complete=False)
    with pytest.raises(
        environment.SetupError, match=r"apt-get install python3\.16-venv"
    ):
        environment.choose_interpreter("")


def test_interpreter_with_venv_support_is_preferred(installed):
    interpreter(installed, "first", "3.16", complete=False, optimized=True)
    whole = interpreter(installed, "second", "3.15")
    assert environment.choose_interpreter("") == whole


@pytest.mark.parametrize(
    ("version", "output"), [("3.14", "first is 3.14"), ("", "python3 is missing")]
)
def test_old_or_missing_interpreter_error_says_how_to_fix_it(
    installed, version, output
):
    if version:
        interpreter(installed, "first", version)
    with pytest.raises(environment.SetupError) as rejected:
        environment.choose_interpreter("")
    assert output in str(rejected.value)
    assert "make run PYTHON=" in str(rejected.value)


@pytest.mark.slow
def test_incomplete_or_moved_virtual_environment_is_unusable(tmp_path):
    directory = tmp_path / "first" / ".venv"
    command = [sys.executable, "-m", "venv", "--without-pip", str(directory)]
    subprocess.run(command, check=True)
    assert not environment.is_usable(str(directory), "")
    # Borrow pip from the environment that runs the tests.
    packages = f"lib/python3.{sys.version_info.minor}/site-packages"
    pip = Path(sys.prefix) / packages / "pip"
    (directory / packages / "pip").symlink_to(pip)
    assert environment.is_usable(str(directory), "")
    assert environment.is_usable(str(directory), sys.executable)
    other = interpreter(tmp_path, "other", "3.16")
    assert not environment.is_usable(str(directory), other)
    # Simulate Ctrl-C while pip was being installed.
    activate = directory / "bin" / "activate"
    kept = activate.read_text()
    activate.unlink()
    assert not environment.is_usable(str(directory), "")
    activate.write_text(kept)
    moved = (tmp_path / "first").rename(tmp_path / "second") / ".venv"
    assert not environment.is_usable(str(moved), "")


def test_make_rechecks_the_virtualenv_after_its_inputs_or_its_directory_change(
    tmp_path,
):
    directory = tmp_path / "project"
    python = directory / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    for name in ("Makefile", "pyproject.toml", "setup.py", "tools"):
        (directory / name).symlink_to(ROOT / name)
    (directory / "constraints.txt").touch()
    made = f"{directory / '.venv'} {os.path.realpath(sys.executable)}"
    (directory / ".venv" / "made").write_text(made)
    (directory / ".venv" / "server.stamp").touch()

    def plan(at, *options):
        command = ["make", "--dry-run", "run", *options]
        done = subprocess.run(
            command, cwd=at, check=True, capture_output=True, text=True
        )
        return done.stdout

    assert "environment.py" not in plan(directory)
    for changed in ("constraints.txt", "pyproject.toml"):
        assert "environment.py" in plan(directory, f"--what-if={changed}")
    other = interpreter(tmp_path, "other", "3.16")
    assert "environment.py" in plan(directory, f"PYTHON={other}")
    assert "environment.py" in plan(directory.rename(tmp_path / "renamed"))


@pytest.mark.parametrize(
    ("target", "extras"),
    [
        ("run", ""),
        ("lint", "lint"),
        ("docs", "docs"),
        ("test", "lint test"),
        ("browser", "lint docs test test-all"),
    ],
)
def test_make_installs_only_what_a_target_needs(tmp_path, target, extras):
    command = ["make", "--dry-run", target, f"VENV={tmp_path}"]
    environ = {"PATH": os.environ["PATH"]}  # without the flags of an outer make
    plan = subprocess.check_output(command, cwd=ROOT, env=environ, text=True)
    assert re.findall(rf"environment.py {tmp_path} ?(.*)", plan) == [extras]


def test_constraints_pin_every_dependency_to_an_allowed_version():
    lines = (ROOT / environment.CONSTRAINTS).read_text().splitlines()
    pairs = [line.split("==") for line in lines if not line.startswith("#")]
    pins = {canonicalize_name(name): version for name, version in pairs}
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = metadata["project"]["optional-dependencies"]
    required = [
        *metadata["build-system"]["requires"],
        *metadata["project"]["dependencies"],
        *(line for extra in extras.keys() - {"chart"} for line in extras[extra]),
    ]
    for requirement in map(Requirement, required):
        pin = pins.get(canonicalize_name(requirement.name))
        assert pin, f"{requirement} is not pinned; run make constraints"
        assert pin in requirement.specifier, f"{requirement} excludes its pin, {pin}"


def test_user_settings_are_removed_and_proxies_are_kept_for_downloads(monkeypatch):
    kept = {"PATH": "/bin", "TEST_HANG_SECONDS": "5"}
    proxies = {"http_proxy": "http://proxy", "HTTPS_PROXY": "http://proxy"}
    settings = dict.fromkeys(["ETCD_NAME", "ETCDCTL_API", "KVD_NAME", "KVCTL_API"], "2")
    monkeypatch.setattr(os, "environ", kept | proxies | settings)
    remove_user_settings()
    remove_user_settings()  # as a worker process does
    assert not os.environ.keys() & (proxies | settings)
    assert download_environment().items() >= (kept | proxies).items()


@pytest.mark.slow
@pytest.mark.parametrize(("ci", "outcome"), [("", "SKIPPED"), ("true", "FAILED")])
def test_skipped_test_is_named_and_fails_only_in_ci(tmp_path, ci, outcome):
    test = tmp_path / "test_tool.py"
    test.write_text("import pytest\ndef test_it(): pytest.skip('needs a tool')\n")
    options = ["-c", "pyproject.toml", "--rootdir", tmp_path, "-p", "tests.conftest"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, "--noconftest", test],
        cwd=ROOT,
        env=os.environ | {"CI": ci},
        capture_output=True,
        text=True,
        check=False,
    )
    (line,) = (line for line in done.stdout.splitlines() if line.startswith(outcome))
    assert "::test_it" in line
    assert done.returncode == (1 if ci else 0)
