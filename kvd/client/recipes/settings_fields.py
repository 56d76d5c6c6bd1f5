"""
Converts stored text to a type that the corresponding field of a model accepts.

Keys do not record types, so the text ``8`` can be a number or a string. A value remains
a string unless it can be parsed as another type that its field accepts. For example,
``8`` becomes a number for an ``int`` field, but remains a string for a ``str`` field.
The accepted types come from the model's JSON Schema, which pydantic can generate for
every kind of model.
"""

# ruff: noqa: ANN401 -- this module handles arbitrary schemas and values

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from types import NoneType
from typing import Any, Final

from kvd.base.stored_text import parse_bool

type Schema = Mapping[str, Any]

_TYPES: Final[Mapping[str, tuple[type, ...]]] = {
    "array": (list,),
    "boolean": (bool,),
    "integer": (int,),
    "null": (NoneType,),
    "number": (int, float),
    "object": (dict,),
    "string": (str,),
}
_MOMENTS: Final = frozenset({"date", "date-time", "time"})
_TEXT_FORMATS: Final = frozenset({None, "binary", "password"})
_BARE_NUMBER: Final = re.compile(r"[-+]?[\d.]+([eE][-+]?\d+)?")


class _Number(str):
    """A number in JSON, whose digits are kept until its type is known."""

    __slots__ = ()

    def convert(self) -> int | float:
        return int(self) if self.lstrip("-").isdigit() else float(self)


# int rejects NaN and Infinity.
_JSON: Final = json.JSONDecoder(
    parse_int=_Number, parse_float=_Number, parse_constant=int
)


def without_dashes(name: str) -> str:
    """Return the spelling in which ``log-level`` and ``log_level`` are equal."""
    return name.replace("-", "_")


class Field:
    """
    What one place in a model accepts.

    Whatever depends only on the schema is computed once, because all entries of a
    dictionary share one field.

    :param schemas: the alternatives. ``True`` takes anything, and ``False`` nothing.
    :param definitions: the schemas to which a ``$ref`` refers.
    :ivar options: the alternatives without references and unions. There are none for a
        name that the model does not know.
    :ivar names: the names of the fields within it, by their spelling without dashes.
    """

    def __init__(self, schemas: Iterable[Any], definitions: Schema) -> None:
        self._definitions = definitions
        self.options = [*self._flatten(schemas)]
        self._exact: set[str] = {
            name for it in self.options for name in it.get("properties", ())
        }
        self.names = {without_dashes(name): name for name in sorted(self._exact)}
        self._choices = [choice for it in self.options for choice in _choices(it)]
        unlisted = [it for it in self.options if not _choices(it)]
        self._types = {kind for it in unlisted for kind in _types(it)}
        self._has_any = any("type" not in it for it in unlisted)
        self._is_any = all("type" not in it and not _choices(it) for it in self.options)
        strings = [it for it in unlisted if "type" not in it or str in _types(it)]
        # A path or a date is only spelled as text.
        texts = [it for it in strings if it.get("format") in _TEXT_FORMATS]
        self._takes_text = bool(texts)
        self._takes_empty_text = any(not it.get("minLength") for it in texts)
        self._is_only_text = self._types - {NoneType} == {str} and not (
            self._has_any or self._choices
        )
        formats = {it.get("format") for it in strings}
        self._is_moment = bool(formats) and formats <= _MOMENTS
        self._fixed_items = max(
            (len(it.get("prefixItems", ())) for it in self.options), default=0
        )
        self._inner: dict[str | int | None, Field] = {}

    def _flatten(self, schemas: Iterable[Any]) -> Iterator[Schema]:
        for it in schemas:
            if isinstance(it, bool):
                yield from [{}] * it
            elif "$ref" in it:
                yield from self._flatten([self._definitions[it["$ref"].split("/")[-1]]])
            elif union := it.get("anyOf") or it.get("oneOf"):
                yield from self._flatten(union)
            else:
                yield it

    def takes(self, value: object) -> bool:
        """Return whether the type of a value fits, without validating it."""
        return self._has_any or self._declares(value)

    def _declares(self, value: object) -> bool:
        """Like :meth:`takes`, but ``Any`` does not count."""
        if type(value) in self._types:
            return True
        is_bool = isinstance(value, bool)
        return any(
            it == value and isinstance(it, bool) == is_bool for it in self._choices
        )

    def name_for(self, written: str) -> str:
        """Return the name of the field that a key fills, or else the key's name."""
        if written in self._exact or not self._exact:
            return written
        # pydantic would reject a whole dataclass for a name that is not UTF-8.
        unknown = written.encode(errors="backslashreplace").decode()
        return self.names.get(without_dashes(written), unknown)

    def field(self, name: str | None) -> Field:
        """Return a model's field. Any other name gives a dictionary's entries."""
        name = name if name in self._exact else None
        if name not in self._inner:
            found = [schema for it in self.options for schema in _inner(it, name)]
            # If one model of a union needs text, pydantic converts that for the others.
            if any(_type_name(it) == "string" for it in found):
                converted = "boolean", "integer", "number"
                found = [it for it in found if _type_name(it) not in converted]
            self._inner[name] = Field(found, self._definitions)
        return self._inner[name]

    def item(self, number: int) -> Field:
        """Return the field at a position of a list or a tuple."""
        number = min(number, self._fixed_items)
        if number not in self._inner:
            found = (
                [*it.get("prefixItems", ())[number:], it.get("items", False)][0]
                for it in self.options
            )
            self._inner[number] = Field(found, self._definitions)
        return self._inner[number]

    @cached_property
    def entries(self) -> Field:
        """The entries of a dictionary. A model without extra fields has no options."""
        return self.field(None)

    @cached_property
    def is_table(self) -> bool:
        """True for a dictionary whose entries cannot be objects."""
        entries = self.entries
        return bool(entries.options) and not self.names and not entries.takes({})

    @cached_property
    def required_objects(self) -> list[str]:
        """The required fields that are objects. A union has none."""
        required = self.options[0].get("required", ()) if len(self.options) == 1 else ()
        return [
            name
            for name in required
            if [*map(_type_name, self.field(name).options)] == ["object"]
        ]

    @cached_property
    def aliases(self) -> frozenset[str]:
        """The fields with a slash in their names, whose keys look like directories."""
        return frozenset(name for name in self._exact if "/" in name)

    @cached_property
    def first_parts(self) -> frozenset[str]:
        """The names, without dashes, with which the keys of its fields can start."""
        return frozenset(it.partition("/")[0] or it for it in self.names).union(
            self.names
        )

    def would_take_as_timestamp(self, text: str) -> bool:
        """Return whether pydantic would read a text such as 20270110 as seconds."""
        if not self._is_moment or text in self._choices:
            return False
        return _BARE_NUMBER.fullmatch(text) is not None

    def parse(self, text: str) -> Any:
        """Return what a text spells if this field takes that, or else the text."""
        if text in self._choices:
            return text
        if not text:
            return None if self.takes(None) and not self._takes_empty_text else text
        if self._is_only_text and (text != "null" or self._takes_text):
            return text
        try:
            value = _JSON.decode(text)
            value = value.convert() if isinstance(value, _Number) else value
        except ValueError, RecursionError:
            return self._parse_word(text)
        return value if self._takes_json(value, text) else self._parse_word(text)

    def _takes_json(self, value: object, text: str) -> bool:
        match value:
            case str():  # apply stores a string without its quotes.
                return False
            case None:
                return self.takes(None) and not self.takes(text)
            case list() | dict():  # An alias or a validator may use an unknown name.
                return self.takes(value) or not self.options
            case bool():
                return self.takes(value)
        return self.takes(value) and self._may_be_number(value, text)

    def _may_be_number(self, number: object, text: str) -> bool:
        """A field that also takes text gets ``1.10`` and ``007`` as they are."""
        return not self._takes_text or repr(number) == text

    def _parse_word(self, text: str) -> object:
        """Read what JSON does not spell. As text in ``bool | str``, off is true."""
        for convert in parse_bool, int, float:
            kind = bool if convert is parse_bool else convert
            if kind not in self._types and not self._choices:
                continue
            try:
                value = convert(text)
            except ValueError:
                continue
            if self._declares(value) and (
                kind is bool or self._may_be_number(value, text)
            ):
                return value
        return text

    def parse_scalar(self, value: str | bool) -> Any:
        """Read a part of JSON like a key's text. Only ``Any`` gets JSON's own types."""
        if self._is_any:
            return value.convert() if isinstance(value, _Number) else value
        return self.parse(json.dumps(value) if isinstance(value, bool) else str(value))


def _choices(option: Schema) -> list[object]:
    """Return the values of an enum or a literal, or none for any other type."""
    return [option["const"]] if "const" in option else [*option.get("enum", ())]


def _type_name(schema: Any) -> object:
    return None if isinstance(schema, bool) else schema.get("type")


def _types(option: Schema) -> Iterator[type]:
    names = option.get("type", ())
    for name in [names] if isinstance(names, str) else names:
        yield from _TYPES.get(name, ())


def _inner(option: Schema, name: str | None) -> Iterator[Any]:
    """Yield the schemas that a name can have within one option."""
    if name in option.get("properties", ()):
        yield option["properties"][name]
    elif not _choices(option) and ("type" not in option or dict in _types(option)):
        yield from option.get("patternProperties", {}).values()
        yield option.get("additionalProperties", "type" not in option)
