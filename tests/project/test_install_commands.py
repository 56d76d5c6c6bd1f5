"""kvd is not on PyPI, so installing it by name could install someone else's package."""

import re

import pytest

from tests.support.pages import ROOT, named_block

BY_NAME = re.compile(
    r"\b(?:pipx?|uv tool|uv pip|uv)\s+(?:install|add|run)\b[^\n|;&`]*?"
    r"""[\s'"](?:tx)?kvd(?![\w./-])"""
)
SEARCHED = ("*.rst", "docs/**/*.rst", "newsfragments/*", "tools/*.*", "kvd/**/*.py")


@pytest.mark.parametrize(
    ("command", "is_by_name"),
    [
        ("pip install --find-links dist txkvd", True),
        ("pip install 'txkvd[s3]'", True),
        ("uv tool install kvd", True),
        ("pip install ./txkvd-1-py3-none-any.whl", False),
        ("/opt/kvd/bin/pip install .", False),
    ],
)
def test_pattern_tells_a_name_from_a_path(command, is_by_name):
    assert bool(BY_NAME.search(command)) == is_by_name


def test_no_page_script_or_message_installs_kvd_by_name():
    files = [file for pattern in SEARCHED for file in ROOT.glob(pattern)]
    assert [file for file in files if BY_NAME.search(file.read_text())] == []


def test_installation_guide_gets_python_as_the_tested_readme_does():
    pages = ("README.rst", "docs/operations/installation.rst")
    readme, guide = (named_block(page, "prerequisites").text for page in pages)
    assert guide == readme
