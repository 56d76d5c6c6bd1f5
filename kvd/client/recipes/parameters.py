"""
Lists the keyword arguments that a class or function takes, with their types.

pydantic is recognized by its attributes, so that the clients need not import it.
"""

# ruff: noqa: ANN401 -- this module handles arbitrary annotations and values

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable, Sequence
from functools import cached_property, lru_cache, partial
from typing import Any, Final, get_type_hints, is_typeddict

import attrs

from kvd.client.validation import resolve_annotation

_MODEL_MARKS: Final = ("__dataclass_fields__", "__attrs_attrs__", "_fields")
_CACHED_CLASSES_MAX: Final = 256


@attrs.frozen
class Parameter:
    """
    One keyword argument.

    :ivar keyword: the name under which it is passed.
    :ivar names: the names of the settings that can fill it, best first.
    :param owner: the class or function in whose scope the annotation was written.
    """

    keyword: str
    names: tuple[str, ...]
    is_required: bool
    _annotation: Any
    _owner: Any

    @cached_property
    def kind(self) -> Any:
        """
        The annotation, without strings in the place of types.

        :raises NameError: it names something that only a type checker imports.
        """
        module = sys.modules.get(getattr(self._owner, "__module__", ""))
        scope = dict(
            getattr(self._owner, "__globals__", vars(module) if module else {})
        )
        if isinstance(self._owner, type):
            members = vars(self._owner).items()
            scope |= {name: it for name, it in members if isinstance(it, type)}
            scope[self._owner.__name__] = self._owner
        return resolve_annotation(self._annotation, scope)


@attrs.frozen
class Signature:
    """
    All keyword arguments of a class or function.

    :ivar takes_others: True if it also accepts names that it does not list.
    """

    parameters: Sequence[Parameter]
    takes_others: bool = False


def is_pydantic(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_fields")


def is_model(kind: object) -> bool:
    """Return whether a class consists of named fields, which a directory can fill."""
    has_fields = any(hasattr(kind, mark) for mark in _MODEL_MARKS)
    return has_fields or is_pydantic(kind) or is_typeddict(kind)


def signature_of(build: Callable[..., object]) -> Signature:
    """:raises ValueError: it has no signature, like some built-in classes."""
    return _of_class(build) if isinstance(build, type) else _of_callable(build)


@lru_cache(_CACHED_CLASSES_MAX)  # A list of models needs the same one for each item.
def _of_class(kind: Any) -> Signature:
    if is_pydantic(kind):
        return _of_pydantic(kind)
    if is_typeddict(kind):
        required = kind.__required_keys__
        return Signature(
            [
                Parameter(name, (name,), name in required, annotation, kind)
                for name, annotation in get_type_hints(kind).items()
            ]
        )
    return _of_callable(kind)


def _of_pydantic(model: Any) -> Signature:
    """Read the fields, because the signature lacks aliases such as ``log-level``."""
    parameters = []
    uses_aliases = model.model_config.get("validate_by_alias", True)
    for name, field in model.model_fields.items():
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        names = (*(it for it in choices if isinstance(it, str)), name)
        keyword = names[0] if uses_aliases else name
        is_required = field.is_required()
        parameters.append(
            Parameter(keyword, names, is_required, field.annotation, model)
        )
    return Signature(parameters, model.model_config.get("extra") == "allow")


def _of_callable(build: Callable[..., object]) -> Signature:
    signature = inspect.signature(build, annotation_format=Format.FORWARDREF)
    found = signature.parameters.values()
    parameters = [
        Parameter(
            it.name,
            (it.name,),
            it.default is it.empty,
            _annotation_of(it),
            _find_owner(build, it.name),
        )
        for it in found
        if it.kind not in {it.VAR_POSITIONAL, it.VAR_KEYWORD}
    ]
    return Signature(parameters, any(it.kind is it.VAR_KEYWORD for it in found))


def _annotation_of(parameter: inspect.Parameter) -> Any:
    if parameter.annotation is not parameter.empty:
        return parameter.annotation
    # As text, the "false" for a parameter such as debug=False would be true.
    return bool if isinstance(parameter.default, bool) else Any


def _find_owner(build: Callable[..., object], name: str) -> object:
    """Return what declares a parameter. A base class may be in another module."""
    if isinstance(build, partial):
        return _find_owner(build.func, name)
    if not isinstance(build, type):
        return inspect.unwrap(build)
    for base in build.__mro__:
        declared = get_annotations(base, format=Format.FORWARDREF)
        # attrs removes the underscore of a private attribute.
        if name in declared or f"_{name}" in declared:
            return base
    return next(base for base in build.__mro__ if "__init__" in vars(base))
