"""
Checks the flags that handlers read against those that their commands declare.

A flag's name is a string, so mypy accepts a misspelled one, and the command fails only
when that line runs. These tests read the source instead, which covers every branch.
They start at a handler, and follow each name to its definition in ``kvd.cli``.
"""

import ast
from collections import defaultdict
from functools import cache
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import click
import pytest

from kvd import cli
from kvd.cli import backup, restore
from kvd.cli.kvctl import flags
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands import table
from kvd.cli.kvctl.commands.v2 import table as v2_table
from kvd.cli.kvctl.commands.v3 import table as v3_table
from kvd.cli.kvctl.program import Program

PACKAGE = Path(cli.__file__).parent
# The methods of Context that read a flag, and the type that each requires, if any.
ACCESSORS = {
    "string_flag": str,
    "int_flag": int,
    "duration_flag": float,
    "is_set": bool,
    "is_given": None,
    "is_empty": str,
    "repeated_flag": tuple,
}
CONTEXT = (Context.__module__, Context.__name__)
GLOBAL_OPTIONS = Program({}).params


class Read(NamedTuple):
    """A use of an accessor. ``flag`` is None unless it is called with a literal."""

    place: str
    accessor: str
    flag: str | None


class Module:
    """The top-level definitions of a module, and the names that it imports."""

    def __init__(self, path):
        parts = path.relative_to(PACKAGE).with_suffix("").parts
        self.name = ".".join((cli.__name__, *parts)).removesuffix(".__init__")
        self.tree = ast.parse(path.read_text())
        self.definitions = defaultdict(list)
        for node in self.tree.body:
            for name in defined_names(node):
                self.definitions[name].append(node)
        self.imports = {
            alias.asname or alias.name: (node.module, alias.name)
            for node in ast.walk(self.tree)  # Lazy imports count too.
            if isinstance(node, ast.ImportFrom)
            for alias in node.names
        }

    def references(self, tree):
        """Yield the module and the name of everything that some code mentions."""
        for node in ast.walk(tree):
            match node:
                case ast.Name(id=name):
                    yield self.imports.get(name, (self.name, name))
                case ast.Attribute(value=ast.Name(id=name)) if name in self.imports:
                    yield ".".join(self.imports[name]), node.attr

    def reads(self, tree):
        """Yield the flags that some code reads by itself."""
        calls = {it.func: it for it in ast.walk(tree) if isinstance(it, ast.Call)}
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and node.attr in ACCESSORS:
                place = f"{self.name}:{node.lineno}"
                match calls.get(node):
                    case ast.Call(args=[ast.Constant(value=str(flag))]):
                        yield Read(place, node.attr, flag)
                    case ast.Call(args=[], keywords=[]):
                        pass  # This is threading.Event.is_set.
                    case _:
                        yield Read(place, node.attr, None)


def defined_names(node):
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return [node.name]
    return [
        it.id
        for it in ast.walk(node)
        if isinstance(it, ast.Name) and isinstance(it.ctx, ast.Store)
    ]


@cache
def modules():
    return {module.name: module for module in map(Module, PACKAGE.rglob("*.py"))}


@cache
def examine(definition):
    """Return the reads in a definition, and the definitions that it mentions."""
    module_name, name = definition
    # Context's own reads are lazy, so mentioning that class is no reason to count them.
    if module_name not in modules() or definition == CONTEXT:
        return set(), set()
    module = modules()[module_name]
    if name in module.imports:
        return set(), {module.imports[name]}
    nodes = module.definitions[name]
    return (
        {read for node in nodes for read in module.reads(node)},
        {other for node in nodes for other in module.references(node)},
    )


def handler_of(command):
    """Return the module and the name of a command's handler."""
    if not isinstance(command.handler, str):
        return command.handler.__module__, command.handler.__name__
    module, _, name = command.handler.rpartition(":")
    return f"kvd.cli.kvctl.{module or command.module}", name


def reachable_reads(start):
    """Return the reads in a handler, and in all code that it mentions."""
    assert modules()[start[0]].definitions[start[1]], f"{start} is not defined"
    found, seen, pending = set(), set(), {start}
    while pending:
        seen.add(definition := pending.pop())
        reads, mentioned = examine(definition)
        found |= reads
        pending |= mentioned - seen
    return found


def with_subcommands(prefix, commands, inherited):
    """Yield the name, handler and options of each command that has a handler."""
    for command in commands:
        name, options = f"{prefix} {command.name}", [*inherited, *command.params]
        if command.handler:
            yield name, handler_of(command), options
        if isinstance(command, click.Group):
            yield from with_subcommands(name, command.commands.values(), options)


def kvd_subcommand(module):
    with patch.object(module, "run_kvd_subcommand", lambda command, *_: command):
        return module.main([])


def commands():
    """
    Return the options of each command, by its name and its handler.

    A handler that serves a command in both APIs may read the flags of either.
    """
    kvctl = (*table.COMMANDS, *v2_table.COMMANDS, *v3_table.COMMANDS)
    found = defaultdict(list)
    for name, handler, options in (
        *with_subcommands("kvctl", kvctl, GLOBAL_OPTIONS),
        *with_subcommands("kvd", map(kvd_subcommand, (backup, restore)), ()),
    ):
        found[name, handler] += options
    return found


def value_type(option):
    if option.multiple:
        return tuple
    if option.is_flag:
        return bool
    if isinstance(option.type, click.Choice):
        return str
    is_duration = getattr(option.type, "func", None) in {flags.duration, flags.moment}
    return type(option.type.convert("1s" if is_duration else "1", None, None))


def problems(reads, options):
    """Return a line for each read that would fail with these options."""
    declared = {
        option.opts[0].lstrip("-"): option
        for option in options
        if isinstance(option, click.Option)
    }
    lines = []
    for place, accessor, flag in reads:
        if flag is None:
            lines.append(f"{place}: call {accessor} with a string literal")
        elif flag not in declared:
            lines.append(f"{place}: --{flag} is not declared under that first name")
        elif ACCESSORS[accessor] not in {None, value_type(declared[flag])}:
            lines.append(f"{place}: --{flag} has the wrong type for {accessor}")
    return sorted(lines)


@pytest.mark.parametrize(
    ("handler", "options"),
    [
        pytest.param(handler, options, id=name)
        for (name, handler), options in commands().items()
    ],
)
def test_handler_reads_only_flags_that_its_command_declares(handler, options):
    assert problems(reachable_reads(handler), options) == []


def test_code_that_no_handler_mentions_reads_only_global_flags():
    reads = {read for it in modules().values() for read in it.reads(it.tree)}
    for _, handler in commands():
        reads -= reachable_reads(handler)
    assert reads, "Context reads global flags, so the search has missed them"
    assert problems(reads, GLOBAL_OPTIONS) == []


def test_every_method_of_context_that_takes_a_flag_is_checked():
    (context,) = modules()[Context.__module__].definitions[Context.__name__]
    assert set(ACCESSORS) == {
        method.name
        for method in context.body
        if isinstance(method, ast.FunctionDef)
        and not method.name.startswith("_")
        and "flag" in (argument.arg for argument in method.args.args)
    }
