"""
A pytest plugin that skips irrelevant test files without importing them.

``--mentioning=PATTERN`` keeps the files whose source matches a regular expression. The
source includes all that a file imports from ``tests``, directly or not, and the
``conftest.py`` files above it, except the one that applies to all tests.
"""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

# Parsing a thousand files would take much of the time that the selection saves.
_IMPORT = re.compile(
    r"^ *(?:lazy )?(?:from ([\w.]+) import (\([^)]*\)|.*)|import ([\w.]+))",
    re.MULTILINE,
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--mentioning", help="select files by source")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if not collection_path.match("test_*.py"):
        return None
    pattern = config.getoption("mentioning")
    sources = _sources(collection_path, config.rootpath)
    return None if any(_mentions(file, pattern) for file in sources) else True


def _sources(test_file: Path, root: Path) -> Iterator[Path]:
    """Yield a test file, and each file in ``tests`` that it depends on."""
    conftests = [
        directory / "conftest.py"
        for directory in test_file.parents
        if root / "tests" in directory.parents
    ]
    pending = [*filter(Path.is_file, conftests), test_file]
    seen = set(pending)
    while pending:
        yield (file := pending.pop())
        imported = _imported_files(file, root) - seen
        seen |= imported
        pending += imported


@cache
def _mentions(file: Path, pattern: str) -> bool:
    return re.search(pattern, file.read_text()) is not None


@cache
def _imported_files(file: Path, root: Path) -> frozenset[Path]:
    paths = []
    for package, names, module in _IMPORT.findall(file.read_text()):
        name = package or module
        if dots := len(name) - len(name.lstrip(".")):
            path = file.parents[dots - 1].joinpath(*name.split("."))
        elif name.partition(".")[0] == "tests":
            path = root.joinpath(*name.split("."))
        else:
            continue
        # An imported name may itself be a module.
        paths += [path, *(path / word for word in re.findall(r"\w+", names))]
    files = [*(path.with_suffix(".py"), path / "__init__.py") for path in paths]
    return frozenset(filter(Path.is_file, files))
