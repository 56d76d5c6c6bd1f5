"""
Keeps a union of models from dropping all of its keys.

If the keys of ``Db | S3`` are an invalid ``Db``, pydantic builds an ``S3`` from its
defaults alone. The rule here is that a union never takes a model that uses none of the
stored names while another model declares one of them.
"""

# ruff: noqa: ANN401 -- this module handles arbitrary schemas and values

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

import attrs
from pydantic_core import PydanticCustomError, SchemaValidator, core_schema

from kvd.client.recipes.settings_fields import Schema

OTHER_MODEL: Final = "names_of_another_model"
"""The type of the error that excludes a model. The other model's error is the cause."""
_SEE_ALL_NAMES: Final = frozenset({"function-before", "function-wrap"})


@attrs.frozen
class _Names:
    """
    The names that one choice of a union uses.

    :ivar is_complete: false if it may use others too, or is no model.
    """

    declared: frozenset[str] = frozenset()
    is_complete: bool = False


def validator_with_union_rule(schema: Schema) -> SchemaValidator | None:
    """
    Return a validator for a copy of a core schema, whose unions follow the rule.

    :return: None if the schema has no union of models.
    """
    definitions = {it["ref"]: it for it in schema.get("definitions", ())}
    guarded = _guard_unions(schema, definitions)
    if guarded == schema:
        return None
    # By default, a pydantic model uses its own validator, whatever the schema says.
    return SchemaValidator(guarded, _use_prebuilt=False)


def _guard_unions(node: Any, definitions: Schema) -> Any:
    """Copy a part of a schema, which may belong to the application."""
    if type(node) in {list, tuple}:
        return type(node)(_guard_unions(it, definitions) for it in node)
    if type(node) is not dict:
        return node
    if node.get("type") == "default":  # The default value is no schema.
        return node | {"schema": _guard_unions(node["schema"], definitions)}
    copy = {name: _guard_unions(it, definitions) for name, it in node.items()}
    if node.get("type") == "union":
        copy["choices"] = [*_guard_choices(copy["choices"], definitions)]
    return copy


def _guard_choices(choices: list[Any], definitions: Schema) -> Iterator[Any]:
    """Yield a union's choices, each of which is a schema or a schema with a label."""
    schemas = [it[0] if isinstance(it, tuple) else it for it in choices]
    names = [_names_of(it, definitions) for it in schemas]
    declared = frozenset[str]().union(*(it.declared for it in names))
    for choice, schema, own in zip(choices, schemas, names, strict=True):
        if own.is_complete and own.declared != declared:
            guard = partial(_reject_other_model, own.declared, declared)
            yield core_schema.no_info_before_validator_function(guard, schema)
        else:
            yield choice


def _reject_other_model(
    own: frozenset[str], declared: frozenset[str], stored: object
) -> object:
    if (
        isinstance(stored, Mapping)
        and own.isdisjoint(stored)
        and not declared.isdisjoint(stored)
    ):
        raise PydanticCustomError(OTHER_MODEL, "The names belong to another model")
    return stored


def _names_of(schema: Schema, definitions: Schema) -> _Names:
    """Look through references, classes and validators for a model's fields."""
    if schema["type"] == "definition-ref":
        return _names_of(definitions[schema["schema_ref"]], definitions)
    if "fields" in schema and "schema" not in schema:
        names = _Names(frozenset(_field_names(schema["fields"])), is_complete=True)
    elif "schema" in schema:
        names = _names_of(schema["schema"], definitions)
    else:
        return _Names()
    default_extras = schema.get("config", {}).get("extra_fields_behavior")
    takes_others = (
        schema["type"] in _SEE_ALL_NAMES
        or schema.get("custom_init")
        or schema.get("extra_behavior", default_extras) == "allow"
    )
    return _Names(names.declared) if takes_others else names


def _field_names(fields: Schema | list[Schema]) -> Iterator[str]:
    """Yield each field's name, and the first part of each of its aliases."""
    if isinstance(fields, list):
        fields = {it["name"]: it for it in fields}
    for name, field in fields.items():
        yield name
        match field.get("validation_alias"):
            case str(alias) | [str(alias), *_]:
                yield alias
            case [*paths]:
                yield from (path[0] for path in paths)
