"""Tests that the docs quote real messages, and that messages cite real sections."""

import ast
import re
from pathlib import Path

from tests.support.sources import source_nodes

ROOT = Path(__file__).parents[2]
# Quoted messages that come from the operating system or etcdctl, not from kvd.
OTHERS = {
    "Address already in use",
    "etcdctl alarm list",
    "No help topic for 'put'",
    'unknown command "set"',
}


def quotes(text):
    """Return the literals in the first column of a page's tables of messages."""
    tables = re.findall(r"^   :class: messages\n(?: .*\n|\n)+", text, re.MULTILINE)
    cells = re.findall(r"^   \* - (?s:(.*?))^     - ", "".join(tables), re.MULTILINE)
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
QUOTES = {
    quote
    for page in (ROOT / "docs").rglob("*.rst")
    for quote in quotes(page.read_text())
}


def is_in_source(quote):
    words = quote.removeprefix("...").removesuffix("...").strip()
    return any(words in text for text in TEMPLATES)


def test_every_message_quoted_in_a_table_exists_in_the_source():
    assert "database space exceeded" in QUOTES
    assert [quote for quote in QUOTES - OTHERS if not is_in_source(quote)] == []


def test_a_reworded_message_is_detected():
    assert is_in_source("the disk is full")
    assert not is_in_source("the disk has filled up")


def titles(page):
    """Return the section titles of a documentation page."""
    text = (ROOT / page).read_text()
    return re.findall(r"^(.+)\n[-=~]{3,}$", text, re.MULTILINE)


def test_doc_sections_cited_in_messages_and_alerts_exist():
    alerts = " ".join((ROOT / "deploy/alerts.yml").read_text().split())
    cited = {
        found
        for text in [*TEMPLATES, alerts]
        for found in re.findall(r"\((docs/[\w/-]+\.rst), ([^()]+)\)", text)
    }
    assert cited
    assert [(page, title) for page, title in cited if title not in titles(page)] == []
