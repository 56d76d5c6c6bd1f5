"""Runs the examples in ``docs/python/testing.rst`` with pytest and trial."""

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs/python/testing.rst"
_BLOCK = re.compile(
    r"^\.\. code-block:: python\n   :caption: (\S+)\n\n((?:   .*\n|\n)+)", re.MULTILINE
)
LIMIT_SECONDS = 300


@pytest.fixture(scope="module")
def examples(tmp_path_factory):
    directory = tmp_path_factory.mktemp("examples")
    found = _BLOCK.findall(PAGE.read_text())
    for name, text in found:
        (directory / name).write_text(textwrap.dedent(text))
    assert len(found) == PAGE.read_text().count(".. code-block::")
    return directory


def count_tests(directory, pattern):
    return sum(path.read_text().count("def test_") for path in directory.glob(pattern))


def run(directory, *arguments):
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTEST_", "COV_"))
    }
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=LIMIT_SECONDS,
        env=environment,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.slow
def test_documented_examples_pass_under_pytest(examples):
    strict = "error::kvd.testing.LeftoverWarning"
    output = run(examples, "-m", "pytest", "-q", "-W", strict, "-p", "no:cacheprovider")

    assert f"{count_tests(examples, 'test_*.py')} passed" in output


@pytest.mark.slow
def test_documented_test_cases_pass_under_trial(examples):
    trial = "from twisted.scripts.trial import run; run()"
    output = run(examples, "-c", trial, "test_greeting")

    assert f"PASSED (successes={count_tests(examples, 'test_greeting.py')})" in output
    assert "LeftoverWarning" not in output
