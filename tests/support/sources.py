"""Parses each source file once, for the tests that check rules on the whole code."""

import ast
from functools import cache
from pathlib import Path


@cache
def source_nodes(path: Path) -> tuple[ast.AST, ...]:
    """Return all nodes of a file's syntax tree, except the load and store markers."""
    nodes = ast.walk(ast.parse(path.read_text()))
    return tuple(node for node in nodes if not isinstance(node, ast.expr_context))
