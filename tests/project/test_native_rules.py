"""Checks the rules for compiled code in ``docs/design/native-build.rst``."""

import ast
import re
from collections import Counter, defaultdict
from importlib import import_module
from typing import Protocol

import pytest
from mypyc.common import FAST_ISINSTANCE_MAX_SUBCLASSES

from kvd.errors import KvdError
from tests.support.pages import ROOT
from tests.support.sources import source_nodes


def setup_constant(name):
    (value,) = (
        ast.literal_eval(item.value)
        for item in ast.parse((ROOT / "setup.py").read_text()).body
        if isinstance(item, ast.Assign) and ast.unparse(item.targets[0]) == name
    )
    return value


def compiled_modules():
    """Map each module that ``setup.py`` lists for compilation to its files."""
    return {
        f"{package}/{name}": [
            path
            for path in (ROOT / "kvd" / package).glob(f"{name}.py")
            if path.name != "__init__.py"
        ]
        for package, names in setup_constant("COMPILED").items()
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


@pytest.mark.slow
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
    caught = {
        (node.name, ast.unparse(node.type))
        for node in nodes
        if isinstance(node, ast.ExceptHandler) and node.name
    }
    counts = Counter(name for name, _ in caught)
    assigned = {
        node.id
        for node in nodes
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    }
    assigned |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    return [name for name, count in counts.items() if count > 1 or name in assigned]


def test_compiled_functions_do_not_catch_two_exception_types_in_one_variable():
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


def compiled_files():
    listed = {path for paths in compiled_modules().values() for path in paths}
    return listed - {ROOT / name for name in setup_constant("INTERPRETED")}


def module_name(path):
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(
        ".__init__"
    )


def instantiable_subclasses(base):
    for subclass in base.__subclasses__():
        if Protocol in subclass.__bases__:
            yield from instantiable_subclasses(subclass)
        else:
            yield subclass


@pytest.mark.slow
def test_no_interpreted_class_inherits_from_a_compiled_one():
    """Natively, such a class cannot be instantiated, or is not seen as a subclass."""
    for path in (ROOT / "kvd").rglob("*.py"):
        if path.name != "__main__.py":
            import_module(module_name(path))
    compiled = set(map(module_name, compiled_files()))
    bases = [
        value
        for name in compiled
        for value in vars(import_module(name)).values()
        if isinstance(value, type) and value.__module__ == name
    ]
    assert bases
    found = [
        f"{subclass} inherits from {base}"
        for base in bases
        if base is not KvdError
        for subclass in instantiable_subclasses(base)
        if subclass.__module__.startswith("kvd.")
        and subclass.__module__ not in compiled
    ]
    assert found == []


def test_kvd_error_is_a_safe_base_for_interpreted_exceptions():
    """With few compiled subclasses, mypyc would compare exact types instead."""
    compiled = [
        subclass
        for subclass in KvdError.__subclasses__()
        if subclass.__module__ == KvdError.__module__
    ]
    assert len(compiled) > FAST_ISINSTANCE_MAX_SUBCLASSES
    assert KvdError.__init__ is Exception.__init__


def lines_matching(pattern):
    return [
        (f"{path.relative_to(ROOT)}:{number}", line)
        for path in sorted(compiled_files())
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if re.search(pattern, line)
    ]


def test_compiled_modules_do_not_silence_wrong_types():
    """mypyc enforces the annotation, so the value raises ``TypeError``."""
    codes = "return-value|arg-type|assignment|ignore-errors"
    silenced = lines_matching(rf"# *(type: *ignore(?!\[)|(type|mypy):[^#]*({codes}))")
    # This annotation is true. mypy objects only to the name of a named tuple's field.
    tuple_field = r"    index: int( = 0)?  # type: ignore\[assignment\]  # hides tuple"
    assert [place for place, line in silenced if not re.match(tuple_field, line)] == []


def locals_that_are_only_deleted(function):
    uses = defaultdict(set)
    for node in ast.walk(function):
        if isinstance(node, ast.Name):
            uses[node.id].add(type(node.ctx))
    return [name for name, kinds in uses.items() if kinds == {ast.Store, ast.Del}]


def test_compiled_modules_keep_no_object_alive_with_an_unread_variable():
    """mypyc frees the object at once. ruff finds these, unless a ``del`` follows."""
    assert lines_matching(r"noqa:.*F841") == []
    found = [
        f"{path.name}: {function.name}: {name}"
        for path in compiled_files()
        for function in source_nodes(path)
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for name in locals_that_are_only_deleted(function)
    ]
    assert found == []


def test_unit_tests_of_every_compiled_package_run_natively():
    makefile = (ROOT / "Makefile").read_text()
    tested = re.search(r"^NATIVE_UNIT := (.*)", makefile, re.MULTILINE)[1].split()
    packages = {name.split("/")[0] for name in setup_constant("COMPILED") if name}
    assert packages <= set(tested)


def places_of(is_forbidden):
    return [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sorted(compiled_files())
        for node in source_nodes(path)
        if is_forbidden(node)
    ]


def is_lazy_import(node):
    return isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy


def test_compiled_modules_have_no_lazy_imports():
    """mypyc accepts them, but imports at once."""
    assert places_of(is_lazy_import) == []


def is_unknown_to_mypyc(node):
    if isinstance(node, ast.ListComp | ast.SetComp | ast.GeneratorExp):
        return isinstance(node.elt, ast.Starred)
    if isinstance(node, ast.DictComp):
        return node.value is None  # as in {**part for part in parts}
    return isinstance(node, ast.TemplateStr)


def test_compiled_modules_have_no_unpacking_comprehensions_or_template_strings():
    """mypyc cannot compile them, which would show only in the native build."""
    assert places_of(is_unknown_to_mypyc) == []


def reads_its_annotations(definition):
    """Return whether creating a class evaluates the annotations of its fields."""
    header = map(ast.unparse, [*definition.decorator_list, *definition.bases])
    return any(re.search(r"attrs\.|dataclass|NamedTuple", text) for text in header)


def fields_of_later_classes(path):
    classes = [node for node in source_nodes(path) if isinstance(node, ast.ClassDef)]
    for definition in filter(reads_its_annotations, classes):
        later = {it.name for it in classes if it.lineno > definition.lineno}
        for field in definition.body:
            if isinstance(field, ast.AnnAssign):
                names = re.findall(r"\w+", ast.unparse(field.annotation))
                if later.intersection(names):
                    yield f"{path.relative_to(ROOT)}:{field.lineno}"


def test_compiled_attrs_classes_and_named_tuples_name_no_later_class():
    """The native module would crash with a segmentation fault when it is imported."""
    found = [*fields_of_later_classes(path) for path in sorted(compiled_files())]
    assert found == []
