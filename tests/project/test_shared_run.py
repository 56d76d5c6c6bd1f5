"""The processes of ``make unit`` share the files (``tests/support/shared_run.py``)."""

import os
import subprocess
from pathlib import Path

import pytest

from tools.checks import count_outcomes

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.slow

PASSES = """
import pytest

with open(__file__ + ".imported", "x"):
    pass

def test_fast():
    pass

@pytest.mark.slow
def test_slow():
    assert False
"""
WAITS_FOR_THE_OTHERS = """
from pathlib import Path
from tests.support.polling import until

def test_waits():
    until(lambda: len(list(Path(__file__).parents[1].glob("*/*.imported"))) == 6)
"""


def make_unit(directory, sources, workers):
    """Return whether ``make unit`` passes, and the counts that ``make test`` shows."""
    for number, source in enumerate(sources):
        (directory / f"package{number}").mkdir()
        (directory / f"package{number}" / "test_it.py").write_text(source)
    command = ["make", "--old-file=.venv/test.stamp", "unit", f"WORKERS={workers}"]
    command.append(f"UNIT=-c pyproject.toml --rootdir {directory} {directory}")
    environ = {"PATH": os.environ["PATH"]}  # without the flags of an outer make
    done = subprocess.run(
        command, cwd=ROOT, env=environ, stdout=subprocess.PIPE, text=True, check=False
    )
    print(done.stdout)
    return done.returncode == 0, count_outcomes(done.stdout)


def test_one_process_runs_all_other_files_once_while_the_other_is_busy(tmp_path):
    sources = [WAITS_FOR_THE_OTHERS, *[PASSES] * 6]
    assert make_unit(tmp_path, sources, workers=2) == (True, "7 passed")


def test_process_that_gets_no_file_does_not_fail_make_unit(tmp_path):
    assert make_unit(tmp_path, [PASSES], workers=2) == (True, "1 passed")


def test_unittest_class_fails_instead_of_being_ignored(tmp_path):
    hook = "from tests.conftest import pytest_pycollect_makeitem"
    (tmp_path / "conftest.py").write_text(hook)
    source = "from unittest import TestCase\nclass ItTests(TestCase): pass"
    outcome = make_unit(tmp_path, [source, PASSES], workers=0)
    assert outcome == (False, "1 passed, 1 error")


def test_file_can_enable_kvds_fixtures_after_an_earlier_test_imported_them(tmp_path):
    (tmp_path / "conftest.py").write_text("import tests.conftest")
    imports = "def test_it(): import kvd.testing.fixtures"
    enables = "pytest_plugins = ['kvd.testing.fixtures']\ndef test_it(kvd_member): pass"
    assert make_unit(tmp_path, [imports, enables], workers=0) == (True, "2 passed")


@pytest.mark.parametrize(
    ("source", "counts"),
    [
        ("def test_it(): assert False", "1 failed, 1 passed"),
        ("import warnings; warnings.warn('at import')", "1 passed, 1 error"),
        ("import os; os._exit(1)", ""),
    ],
)
def test_failure_in_one_file_fails_make_unit(tmp_path, source, counts):
    assert make_unit(tmp_path, [source, PASSES], workers=0) == (False, counts)
