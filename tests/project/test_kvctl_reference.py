"""The manual's reference of kvctl shows everything that the help does."""

import re
import runpy
from pathlib import Path

import click
import pytest

from kvd.cli.kvctl.flags import GLOBAL_OPTIONS
from kvd.cli.kvctl.program import Program

DOCS = Path(__file__).parents[2] / "docs"


@pytest.fixture(scope="module")
def reference() -> str:
    """The text that the page's directives generate."""
    describe = runpy.run_path(str(DOCS / "kvctl_help.py"))["describe"]
    page = (DOCS / "reference/kvctl-commands.rst").read_text()
    parts = re.findall(r"kvctl-help:: (\w+)", page)
    text = " ".join(node.astext() for part in parts for node in describe(part))
    return " ".join(text.split())


def help_texts(command: click.Command) -> list[str]:
    texts = [command.help, command.epilog or ""]
    for option in command.params:
        if isinstance(option, click.Option):
            texts += [*option.opts, option.help]
    for child in getattr(command, "commands", {}).values():
        texts += [] if child.hidden else help_texts(child)
    return [" ".join(text.split()) for text in texts]


@pytest.mark.parametrize("api", "23")
def test_reference_has_the_help_of_every_command(reference, api):
    program = Program({})
    program.make_context("kvctl", ["--api", api])
    assert {"get", "member"} <= program.commands.keys()
    texts = [text for it in program.commands.values() for text in help_texts(it)]
    assert [text for text in texts if text not in reference] == []


def test_reference_has_every_global_flag(reference):
    assert [it.name for it in GLOBAL_OPTIONS if it.help not in reference] == []
