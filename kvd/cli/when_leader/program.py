"""
Loads the program that the leader runs: a ``twistd`` plugin or an application file.
"""

# Twisted's plugin and application loaders have no type annotations.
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
class ServiceFactory:
    """
    A named factory for the service that the leader runs.

    :ivar name: the name used in log messages.
    :ivar make: returns a new, unstarted service on each call.
    """

    name: str
    make: Callable[[], IService]


def load_program(
    words: Sequence[str], *, makers: Iterable[IServiceMaker], parent: object
) -> ServiceFactory:
    """
    Load the twistd plugin or application file named on the command line.

    :param words: a file that defines ``application``, or a plugin name followed by its
        options.
    :param makers: the available twistd plugins.
    :param parent: twistd's own options, which the plugin's options may access.
    :raises usage.UsageError: if the program is not found or its options are invalid.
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
    # Typed as Any, because each twistd plugin has its own Options class.
    options: Any = maker.options()
    options.parent = parent
    try:
        options.parseOptions(arguments)
    except usage.UsageError as problem:
        raise usage.UsageError(f"{name}: {problem}") from None
    return ServiceFactory(name, lambda: cast(IService, maker.makeService(options)))


def _load_application_file(name: str, arguments: Sequence[str]) -> ServiceFactory:
    """
    Check an application file's syntax, and return a program that loads it on each run.
    """
    # Make the path absolute now, because twistd may change the working directory.
    path = os.path.abspath(name)
    if arguments:
        raise usage.UsageError(f"{name} takes no options")
    try:
        with open(path, "rb") as file:
            ast.parse(file.read(), path)
    except (OSError, SyntaxError, ValueError) as problem:
        why = getattr(problem, "strerror", problem)
        raise usage.UsageError(f"{name}: {why}") from None
    return ServiceFactory(name, lambda: IService(loadApplication(path, "python")))
