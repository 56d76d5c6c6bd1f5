"""
JSON that clients send, read as Go reads it into a struct.

Names match in any case, unknown ones are ignored, and ``null`` leaves a field as it is. Where
Python's reader takes more than Go's it is refused, and nothing may be deep.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, TypeAlias, cast

_STRING = re.compile(rb'"[^"\\]*+(?:\\.?+[^"\\]*+)*+"?', re.DOTALL)
_BRACKETS = re.compile(rb"[\[\]{}]")
_SURROGATE = re.compile("[\ud800-\udfff]")
_BLANKS = " \t\r\n"
# What takes time in a document is the number of its values, names and escapes; each has
# one of these at least.
_MARKS = (b'"', b",", b":", b"[", b"{", b"\\")
_MARKS_MAX = 32_000


class BadDocumentError(ValueError):
    """Raised for what is no JSON document that we read; the text says why."""


class Object(list[tuple[str, object]]):
    """The names and values of a JSON object as they came; a name may come twice."""


Struct: TypeAlias = "Mapping[str, type[str | list[str]] | Struct]"
"""The fields that a JSON object is read into, by their names: text, lists of texts, objects."""
Fields: TypeAlias = dict[str, Any]
"""The fields that were given, by the names of the struct, and of its types."""


def read(data: bytes, *, depth_max: int) -> object:
    """
    The one document that the data is, as Go's ``json.Unmarshal`` wants it.

    :param depth_max: lists and objects inside each other.
    :returns: None, bool, str, list, :class:`Object`, or 0 for any number.
    :raises BadDocumentError: or it is too deep, or has more than about ten thousand values.
    """
    document, rest = _read(data, depth_max)
    if rest.strip(_BLANKS):
        raise BadDocumentError("invalid JSON: unexpected data after the document")
    return document


def read_first(data: bytes, *, depth_max: int) -> object:
    """
    Read one document, and leave alone what follows, as Go's ``json.Decoder`` does.

    :raises BadDocumentError:
    """
    return _read(data, depth_max)[0]


def unmarshal_struct(document: object, struct: Struct) -> Fields:
    """
    Read a document into a struct.

    :raises BadDocumentError: the first value of a wrong type.
    """
    fields: Fields = {}
    if document is not None:
        _fill(fields, document, struct, "the document")
    return fields


def _read(data: bytes, depth_max: int) -> tuple[object, str]:
    """The first document, and what follows it."""
    if sum(map(data.count, _MARKS)) > _MARKS_MAX:
        raise BadDocumentError("the JSON document has too many values")
    depth = 0
    for bracket in _BRACKETS.finditer(_STRING.sub(b"", data)):
        depth += 1 if bracket[0] in b"[{" else -1
        if depth > depth_max:
            raise BadDocumentError("the JSON document is nested too deeply")
    text = data.decode("utf-8", "surrogateescape").lstrip(_BLANKS)
    try:
        document, end = _READER.raw_decode(text)
    except ValueError as error:
        raise BadDocumentError(f"invalid JSON: {error}") from None
    return document, text[end:]


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid JSON value")


_READER = json.JSONDecoder(
    object_pairs_hook=Object,
    parse_int=lambda _: 0,  # no struct has numbers, and long ones take their time
    parse_float=lambda _: 0,
    parse_constant=_reject_constant,
)


def _fill(fields: Fields, document: object, struct: Struct, path: str) -> None:
    if not isinstance(document, Object):
        raise BadDocumentError(f"{path}: expected an object")
    for given, value in document:
        name = _match_field_name(given, struct)
        if not name:
            continue
        kind = struct[name]
        if value is None:
            if kind is not str:
                fields.pop(name, None)
        elif kind is str:
            fields[name] = _decode_string(value, name)
        elif kind is list:
            fields[name] = _decode_string_list(value, fields.get(name, []), name)
        else:
            _fill(fields.setdefault(name, {}), value, cast(Struct, kind), name)


def _match_field_name(given: str, struct: Struct) -> str:
    """The field of this name, else the one of the same letters; empty for none."""
    if given in struct:
        return given
    folded = given.casefold()
    for name in struct:
        if len(name) == len(given) and name.casefold() == folded:
            return name
    return ""


def _decode_string(value: object, path: str) -> str:
    if not isinstance(value, str):
        raise BadDocumentError(f"{path}: expected a string")
    return _SURROGATE.sub("\ufffd", value)


def _decode_string_list(value: object, before: list[str], path: str) -> list[str]:
    """A ``null`` in a list is what was there before, when the name comes twice."""
    if not isinstance(value, list) or isinstance(value, Object):
        raise BadDocumentError(f"{path}: expected a list of strings")
    kept = dict(enumerate(before))
    return [
        kept.get(at, "") if item is None else _decode_string(item, path)
        for at, item in enumerate(value)
    ]
