"""
Keeps the old names of renamed public classes, attributes and keyword arguments working.

Each use of an old name emits a :class:`DeprecationWarning` that gives the new name.
``docs/reference/stability.rst`` lists them all. ``twisted.python.deprecate`` is not
used because it can warn about a name but cannot forward it to another one.
"""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Callable
from typing import TypeVar, cast

T = TypeVar("T")

RENAMED: dict[str, str] = {}
"""Maps each deprecated qualified name to its replacement. Filled in at import time."""


def renamed_in_module(module_name: str, **new_names: str) -> None:
    """
    Keep old names importable from a module. Call it at the end of the module.

    The old names are added to ``__all__``, so that ``import *`` still provides them.

    :param new_names: the new name for each old name.
    """
    module = sys.modules[module_name]
    namespace = vars(module)
    fallback = namespace.get("__getattr__")

    def module_getattr(name: str) -> object:
        if name in new_names:
            # "from package import name" looks up a deprecated name twice, once from
            # importlib. Skip that lookup, so that the warning appears only once.
            if sys._getframe(1).f_code.co_name != "_handle_fromlist":  # noqa: SLF001
                _warn_deprecated(module_name, name, new_names[name])
            return getattr(module, new_names[name])
        if fallback is not None:
            return fallback(name)
        raise AttributeError(f"module {module_name!r} has no attribute {name!r}")

    namespace["__getattr__"] = module_getattr
    namespace["__all__"] = [*namespace["__all__"], *new_names]
    _register_old_names(module_name, new_names)


def renamed(**new_names: str) -> Callable[[T], T]:
    """
    Decorate a class or function so that its old names still work.

    For a function, the names are keyword arguments. For a class, they are keyword
    arguments of its constructor, attributes, or methods.

    :param new_names: the new name for each old name.
    """

    def decorate(target: T) -> T:
        owner = cast("type", target).__qualname__
        _register_old_names(owner, new_names)
        if not isinstance(target, type):
            function = cast("Callable[..., object]", target)
            return cast("T", _forward_keywords(owner, function, new_names))
        constructor = inspect.getattr_static(target, "__init__")
        if new_names.values() & inspect.signature(constructor).parameters.keys():
            wrapper = _forward_keywords(owner, constructor, new_names)
            setattr(target, "__init__", wrapper)  # noqa: B010 -- for mypy
        for old, new in new_names.items():
            if hasattr(target, new):
                setattr(target, old, _forward_attribute(owner, old, new))
        return target

    return decorate


def _forward_keywords(
    owner: str, function: Callable[..., object], new_names: dict[str, str]
) -> Callable[..., object]:
    @functools.wraps(function)
    def wrapper(*args: object, **kwargs: object) -> object:
        # If both names are given, the old name's value wins, because attrs.evolve()
        # always passes the current value under the new name.
        for old in new_names.keys() & kwargs.keys():
            _warn_deprecated(owner, old, new_names[old])
            kwargs[new_names[old]] = kwargs.pop(old)
        return function(*args, **kwargs)

    return wrapper


def _forward_attribute(owner: str, old: str, new: str) -> property:
    def get_renamed(self: object) -> object:
        _warn_deprecated(owner, old, new)
        return getattr(self, new)

    return property(
        get_renamed, doc=f"Deprecated alias of ``{new}``.\n\n:meta private:"
    )


def _register_old_names(owner: str, new_names: dict[str, str]) -> None:
    RENAMED.update({f"{owner}.{old}": new for old, new in new_names.items()})


def _warn_deprecated(owner: str, old: str, new: str) -> None:
    message = f"{owner}.{old} is deprecated; use {new} instead"
    warnings.warn(message, DeprecationWarning, stacklevel=3)
