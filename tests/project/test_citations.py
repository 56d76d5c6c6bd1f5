"""Comments and docstrings cite only sources that a reader can look up."""

import ast
import io
import re
import tokenize
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

# A capital letter and two digits, unless they are part of a longer token, such as a
# percent escape, a date or an advisory's ID.
RULE_CODE = re.compile(r"(?<![\w%\\+-])[AKMPRSTW]\d\d(?![\w-])")
DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


def cited_codes(source):
    """Return the rule codes in the comments and docstrings of a module."""
    if not re.search(r"[AKMPRSTW]\d\d\b", source):  # much faster than RULE_CODE
        return []
    tokens = tokenize.generate_tokens(io.StringIO(source).readline)
    texts = [token.string for token in tokens if token.type == tokenize.COMMENT]
    texts += [
        ast.get_docstring(node) or ""
        for node in ast.walk(ast.parse(source))
        if isinstance(node, DOCUMENTED)
    ]
    return RULE_CODE.findall("\n".join(texts))


def test_no_comment_cites_a_rule_by_a_code_that_the_repository_does_not_define():
    """State the rule instead, or cite its source, such as ``Raft thesis 4.2.2``."""
    found = {
        str(path.relative_to(ROOT)): codes
        for directory in ("kvd", "tests", "bench", "tools")
        for path in (ROOT / directory).rglob("*.py")
        if (codes := cited_codes(path.read_text()))
    }
    assert found == {}


@pytest.mark.parametrize(
    ("source", "codes"),
    [
        ("pass  # R05, Raft thesis 10.2.1", ["R05"]),
        ('def test():\n    """Keys expire (K01)."""', ["K01"]),
        ('name = "R05"', []),
        ("# 2026-12-20T19:35, %A09, S3, P256, p99 and U64", []),
    ],
)
def test_rule_codes_are_found_only_in_comments_and_docstrings(source, codes):
    assert cited_codes(source) == codes
