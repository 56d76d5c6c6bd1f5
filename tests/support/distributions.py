"""Builds kvd's wheel and source distribution outside the checkout."""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.pages import ROOT


def run_command(*command: str, cwd: Path | None = None) -> None:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def built(kind: str, source: Path, directory: Path) -> Path:
    """Build a ``wheel`` or an ``sdist`` through setuptools' backend, as pip does."""
    directory.mkdir(exist_ok=True)
    program = (
        "import sys; from setuptools import build_meta as b; "
        f"b.build_{kind}(sys.argv[1])"
    )
    run_command(sys.executable, "-c", program, str(directory), cwd=source)
    (made,) = directory.iterdir()
    return made


def copy_project(source: Path) -> Path:
    """Copy what a build needs into the directory ``source``, and return it."""
    source.mkdir(exist_ok=True)
    for name in (
        "setup.py",
        "pyproject.toml",
        "constraints.txt",
        "README.rst",
        "LICENSE",
    ):
        shutil.copy(ROOT / name, source)
    for name in ("kvd", "twisted"):
        ignored = shutil.ignore_patterns("__pycache__", "dropin.cache")
        shutil.copytree(ROOT / name, source / name, ignore=ignored)
    return source
