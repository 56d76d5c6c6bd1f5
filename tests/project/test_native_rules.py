"""Checks the rules for compiled code in ``docs/design/native-build.rst``."""

from __future__ import annotations

import ast
import re
from collections import Counter

from tests.support.pages import ROOT
from tests.support.sources import source_nodes


def compiled_modules():
    """Map each module that ``setup.py`` lists for compilation to its files."""
    (compiled,) = (
        ast.literal_eval(item.value)
        for item in ast.parse((ROOT / "setup.py").read_text()).body
        if isinstance(item, ast.Assign) and ast.unparse(item.targets[0]) == "COMPILED"
    )
    return {
        f"{package}/{name}": [
            path
            for path in (ROOT / "kvd" / package).glob(f"{name}.py")
            if path.name != "__init__.py"
        ]
        for package, names in compiled.items()
        for name in names.split()
    }


def test_every_module_listed_for_compilation_exists():
    """Otherwise a module that was moved would silently stop being compiled."""
    listed = compiled_modules()
    assert listed
    assert [name for name, files in listed.items() if not files] == []


def test_subpackages_of_a_fully_compiled_package_are_compiled_too():
    """``*`` does not recurse, so a new directory would silently stay interpreted."""
    listed = compiled_modules()
    expected = {
        path
        for name in listed
        if name.endswith("/*")
        for path in (ROOT / "kvd" / name).parent.rglob("*.py")
        if path.name != "__init__.py"
    }
    assert expected
    assert expected.difference(*listed.values()) == set()


def test_compiled_modules_have_no_slice_bounds_with_side_effects():
    """mypyc may evaluate slice bounds twice (see ``docs/design/native-build.rst``)."""
    harmless = (
        r"len|min|max|bisect_(left|right)|\w+\.(start|end)"
        r"|count_names_fitting_in_response"
    )
    found = [
        f"{file}:{call.lineno}"
        for files in compiled_modules().values()
        for file in files
        for bounds in source_nodes(file)
        if isinstance(bounds, ast.Slice)
        for call in ast.walk(bounds)
        if isinstance(call, ast.Call)
        and not re.fullmatch(harmless, ast.unparse(call.func))
    ]
    assert found == []


def exception_variables_with_two_types(function):
    nodes = list(ast.walk(function))
    if not any(isinstance(it, ast.Await | ast.Yield | ast.YieldFrom) for it in nodes):
        return []
    caught = {
        (node.name, ast.unparse(node.type))
        for node in nodes
        if isinstance(node, ast.ExceptHandler) and node.name
    }
    counts = Counter(name for name, _ in caught)
    return [name for name, count in counts.items() if count > 1]


def test_compiled_generators_do_not_catch_two_exception_types_in_one_variable():
    """mypyc gives the variable the first type, and the second raises ``TypeError``."""
    found = [
        f"{path.name}: {function.name}: {name}"
        for paths in compiled_modules().values()
        for path in paths
        for function in source_nodes(path)
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for name in exception_variables_with_two_types(function)
    ]
    assert found == []
