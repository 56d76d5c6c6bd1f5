"""Finds an interpreter for each version of Python that kvd supports."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.variables import download_environment
from tools.environment import probe_interpreter

SUPPORTED = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text())
"""The versions that the classifiers name, from the oldest to the newest."""


def find_python(version: str, directory: Path) -> str:
    """
    Return the path of an interpreter that can create environments, or skip the test.

    :param version: such as "3.14".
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
