"""Tests that the docs quote real messages, and that messages cite real sections."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.support.sources import source_nodes

ROOT = Path(__file__).parents[2]
# Quoted messages that come from the operating system or etcdctl, not from kvd.
OTHERS = {
    "Address already in use",
    "etcdctl alarm list",
    "No help topic for 'put'",
    'unknown command "set"',
}


def quotes():
    """Return the literals in the first column of the troubleshooting tables."""
    text = (ROOT / "docs/operations/troubleshooting.rst").read_text(encoding="utf-8")
    cells = re.findall(r"^   \* - (.*?)(?=^     - )", text, re.MULTILINE | re.DOTALL)
    return [
        " ".join(quote.split())
        for cell in cells
        for quote in re.findall(r"``(.+?)``", cell, re.DOTALL)
    ]


def templates():
    """Return all string literals in kvd, with ``...`` for their placeholders."""
    found = []
    for path in (ROOT / "kvd").rglob("*.py"):
        for node in source_nodes(path):
            match node:
                case ast.Constant(value=str(text)):
                    found.append(re.sub(r"\{[^{}]*\}", "...", text))
                case ast.JoinedStr(values=parts):
                    found.append(
                        "".join(
                            part.value if isinstance(part, ast.Constant) else "..."
                            for part in parts
                        )
                    )
    return found


TEMPLATES = templates()


def test_troubleshooting_page_has_quoted_log_messages_to_check():
    assert len(quotes()) > 25


@pytest.mark.parametrize("quote", [item for item in quotes() if item not in OTHERS])
def test_every_message_quoted_on_the_troubleshooting_page_exists_in_the_source(quote):
    words = quote.removeprefix("...").removesuffix("...").strip()
    assert any(words in text for text in TEMPLATES)


def titles(page):
    """Return the section titles of a documentation page."""
    text = (ROOT / page).read_text(encoding="utf-8")
    return re.findall(r"^(.+)\n[-=~]{3,}$", text, re.MULTILINE)


def test_doc_sections_cited_in_messages_exist():
    cited = {
        found
        for text in TEMPLATES
        for found in re.findall(r"\((docs/[\w/-]+\.rst), ([^()]+)\)", text)
    }
    assert len(cited) > 6
    assert [(page, title) for page, title in cited if title not in titles(page)] == []
