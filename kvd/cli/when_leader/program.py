"""The program that the leader runs: a plugin of ``twistd``, or an application file."""

# Twisted leaves its plugins and loaders without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

import ast
import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any, cast

import attrs
from twisted.application.service import IService, IServiceMaker, loadApplication
from twisted.python import usage

_FILES = (".tac", ".py")


@attrs.frozen
class Program:
    """
    A service that can be made and run again and again.

    :ivar name: name for log lines.
    :ivar make: the service, not started; a new one each time.
    """

    name: str
    make: Callable[[], IService]


def load_program(
    words: Sequence[str], *, makers: Iterable[IServiceMaker], parent: object
) -> Program:
    """
    Find the program of a command line.

    :param words: a file that defines ``application``; or a plugin's name, and its options.
    :param makers: all plugins.
    :param parent: twistd's own options, which a plugin's may look at.
    :raises usage.UsageError: there is no such thing, or it refuses its options.
    """
    if not words:
        raise usage.UsageError("specify the twistd plugin or .tac file to run after --")
    name, *arguments = words
    if name.endswith(_FILES):
        return _load_application_file(name, arguments)
    by_name = {maker.tapname: maker for maker in makers}
    maker = by_name.get(name)
    if maker is None:
        known = ", ".join(sorted(by_name))
        raise usage.UsageError(
            f"unknown twistd plugin {name}; available plugins: {known}"
        )
    options: Any = maker.options()  # each plugin has its own
    options.parent = parent
    try:
        options.parseOptions(arguments)
    except usage.UsageError as problem:
        raise usage.UsageError(f"{name}: {problem}") from None
    return Program(name, lambda: cast(IService, maker.makeService(options)))


def _load_application_file(name: str, arguments: Sequence[str]) -> Program:
    """
    The program of an application file, which is read at each run, and now to see
    whether that is possible.
    """
    path = os.path.abspath(name)  # twistd may change its folder
    if arguments:
        raise usage.UsageError(f"{name} takes no options")
    try:
        with open(path, "rb") as file:
            ast.parse(file.read(), path)
    except (OSError, SyntaxError, ValueError) as problem:
        why = getattr(problem, "strerror", problem)
        raise usage.UsageError(f"{name}: {why}") from None
    return Program(name, lambda: IService(loadApplication(path, "python")))
