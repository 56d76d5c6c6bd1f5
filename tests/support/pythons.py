"""Finds an interpreter of the Python version that kvd requires."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.variables import download_environment
from tools.environment import probe_interpreter

PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()


def find_python(version: str, directory: Path) -> str:
    """
    Return the path of an interpreter that can create environments, or skip the test.

    :param version: such as "3.15".
    :param directory: where micromamba installs one if ``PATH`` has none.
    """
    name = f"python{version}"
    found = probe_interpreter(name)
    if found and found["complete"]:
        return found["path"]
    if not shutil.which("micromamba"):
        pytest.skip(f"needs {name} with the venv module, or micromamba, in PATH")
    prefix = directory / name
    command = [
        "micromamba",
        "create",
        "--quiet",
        "--yes",
        "--no-pyc",
        "--prefix",
        prefix,
    ]
    command += ["--override-channels", "--channel=conda-forge", f"python={version}"]
    subprocess.run(command, env=download_environment(), check=True)
    return str(prefix / "bin" / name)
