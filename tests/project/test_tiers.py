"""Every test belongs to a tier, whatever its directory and its markers are."""

import os
import re
import shlex
import subprocess
import sys
import tomllib
from functools import cache
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.pages import ROOT

pytestmark = pytest.mark.slow

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
MARKERS = [
    re.match(r"\w+", line)[0]
    for line in PROJECT["tool"]["pytest"]["ini_options"]["markers"]
]
FILES = sorted(path.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py"))
LONG = Path("tests/long")


class Selection(NamedTuple):
    """What one pytest command of the Makefile runs."""

    paths: list[str]
    ignored: list[str]
    expression: str
    is_small: bool
    is_native: bool

    def has_file(self, file):
        is_below = file.is_relative_to
        return any(map(is_below, self.paths)) and not any(map(is_below, self.ignored))

    def has_markers(self, markers):
        if self.is_small and markers["exhaustive"]:
            return False
        if self.is_native and markers["source_only"]:
            return False
        return eval(self.expression, {}, markers)


@cache
def plan(command):
    """Return the shell commands of a make target, each as a list of words."""
    # Even a dry run of the compiler would wait for the lock of a build in progress.
    arguments = ["make", "--dry-run", "--assume-old=compiled", *shlex.split(command)]
    environ = {"PATH": os.environ["PATH"]}  # without the flags of an outer make
    output = subprocess.check_output(arguments, cwd=ROOT, env=environ, text=True)
    return [shlex.split(line) for line in output.replace("\\\n", "").splitlines()]


def commands_of(command, *, is_small=False):
    """Yield the shell commands of a make target and its stages, with their size."""
    for words in plan(command):
        if "tools.stages" not in words:
            yield words, is_small
            continue
        for word in words[words.index("--lane") :]:
            if word != "--lane":
                stage = word.partition(":")[0]
                yield from commands_of(stage, is_small="TEST_SIZE=small" in words)


def selections(command):
    """Yield the pytest commands of a make target and its stages."""
    for words, is_small in commands_of(command):
        if "pytest" in words:
            options = words[words.index("pytest") :]
            yield Selection(
                paths=[word for word in options if word.startswith("tests/")],
                ignored=re.findall(r"--ignore=(\S+)", " ".join(options)),
                expression=options[options.index("-m") + 1] if "-m" in options else "1",
                is_small=is_small,
                is_native="TEST_BUILD=compiled" in " ".join(words),
            )


def left_out(targets, **fixed_markers):
    """Return the files in which some combination of markers would not run."""
    commands = [selection for target in targets for selection in selections(target)]
    combinations = [
        dict(zip(MARKERS, values, strict=True)) | fixed_markers
        for values in product([False, True], repeat=len(MARKERS))
    ]

    @cache
    def covers_all(*numbers):
        return all(
            any(commands[number].has_markers(markers) for number in numbers)
            for markers in combinations
        )

    return [
        file
        for file in FILES
        if not covers_all(*(n for n, it in enumerate(commands) if it.has_file(file)))
    ]


def test_make_test_all_runs_every_test_outside_the_long_tests():
    assert left_out(["test-all"]) == [it for it in FILES if it.is_relative_to(LONG)]


def test_ci_runs_every_test_that_is_neither_long_nor_exhaustive():
    missing = left_out(["test", "test-rest"], exhaustive=False, source_only=False)
    assert missing == [it for it in FILES if it.is_relative_to(LONG)]


def test_ci_runs_the_tests_that_need_the_source():
    missing = left_out(["test", "test-rest"], exhaustive=False, source_only=True)
    marked = [it for it in missing if "source_only" in (ROOT / it).read_text()]
    assert marked == []


@pytest.mark.parametrize(
    ("target", "checks"),
    [
        ("test", ["ruff", "mypy", "lint-imports", "tests/integration", "--seeds"]),
        ("test-rest", ["--fail-under=100", "sphinx-build", "--seeds"]),
    ],
)
def test_tier_runs_its_other_checks(target, checks):
    text = " ".join(word for words, _ in commands_of(target) for word in words)
    assert [check for check in checks if check not in text] == []


def test_each_long_test_has_a_target():
    section = (ROOT / "Makefile").read_text().partition("##@ Long tests")[2]
    paths = re.findall(r"tests/long/[\w/.]+", section)
    long_tests = [file for file in FILES if file.is_relative_to(LONG)]
    assert [it for it in long_tests if not any(map(it.is_relative_to, paths))] == []


@pytest.mark.parametrize(("size", "passed"), [("small", 1), ("full", 2)])
def test_exhaustive_test_runs_only_at_the_full_size(tmp_path, size, passed):
    hook = "from tests.conftest import pytest_collection_modifyitems"
    (tmp_path / "conftest.py").write_text(hook)
    (tmp_path / "test_it.py").write_text(
        "import pytest\ndef test_one(): pass\n"
        "@pytest.mark.exhaustive\ndef test_all(): pass"
    )
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", tmp_path]
    environ = os.environ | {"TEST_SIZE": size}
    output = subprocess.check_output(command, cwd=ROOT, env=environ, text=True)
    assert f"{passed} passed" in output
