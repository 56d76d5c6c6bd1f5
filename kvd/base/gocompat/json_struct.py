"""
Parses JSON request bodies the way Go unmarshals JSON into a struct.

Field names are case-insensitive, unknown fields are ignored, and ``null`` leaves a
string field unchanged. Input that Python accepts but Go does not is rejected, and
nesting depth is limited.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, cast

from kvd.base.utf8 import to_text

DEPTH_MAX = 64
"""Maximum nesting depth of arrays and objects."""

_STRING = re.compile(rb'"[^"\\]*+(?:\\.?+[^"\\]*+)*+"?', re.DOTALL)
_BRACKETS = re.compile(rb"[\[\]{}]")
_SURROGATE = re.compile("[\ud800-\udfff]")
_BLANKS = " \t\r\n"
# Every JSON value, name or escape involves at least one of these characters. Limiting
# how many of them a document has therefore limits its parsing time.
_MARKS = (b'"', b",", b":", b"[", b"{", b"\\")
_MARKS_MAX = 32_000


class BadDocumentError(ValueError):
    """Raised for JSON that is malformed, too complex, or of the wrong type."""


class JsonObject(list[tuple[str, object]]):
    """A JSON object as a list of (name, value) pairs, which keeps duplicate names."""


type Struct = Mapping[str, type[str | list[str]] | Struct]
"""Describes a Go struct. Each field is a string, a string list or a nested struct."""
type Fields = dict[str, Any]
"""The decoded values of the fields that were present, keyed by struct field name."""


def parse_json(data: bytes) -> object:
    """
    Parse exactly one JSON document, like Go's ``json.Unmarshal``.

    :returns: None, a bool, a str, a list, an :class:`JsonObject`, or 0 for any number.
    :raises BadDocumentError: the document is malformed, is nested too deeply, or has
        more than about ten thousand values.
    """
    document, rest = parse_with_remainder(data)
    if rest.strip(_BLANKS):
        raise BadDocumentError("invalid JSON: unexpected data after the document")
    return document


def unmarshal_struct(document: object, struct: Struct) -> Fields:
    """
    Extract a struct's fields from a parsed JSON document.

    :raises BadDocumentError: a value has the wrong type.
    """
    fields: Fields = {}
    if document is not None:
        _fill_struct(fields, document, struct, "the document")
    return fields


def parse_with_remainder(data: bytes) -> tuple[object, str]:
    """Return the first document, as Go's ``json.Decoder`` does, and the rest."""
    if sum(map(data.count, _MARKS)) > _MARKS_MAX:
        raise BadDocumentError("the JSON document has too many values")
    depth = 0
    for bracket in _BRACKETS.finditer(_STRING.sub(b"", data)):
        depth += 1 if bracket[0] in b"[{" else -1
        if depth > DEPTH_MAX:
            raise BadDocumentError("the JSON document is nested too deeply")
    text = to_text(data).lstrip(_BLANKS)
    try:
        document, end = _READER.raw_decode(text)
    except ValueError as error:
        raise BadDocumentError(f"invalid JSON: {error}") from None
    return document, text[end:]


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid JSON value")


_READER = json.JSONDecoder(
    object_pairs_hook=JsonObject,
    # Replace every number with 0. None of the decoded structs has a numeric field, and
    # long numbers are slow to parse.
    parse_int=lambda _: 0,
    parse_float=lambda _: 0,
    parse_constant=_reject_constant,
)


def _fill_struct(fields: Fields, document: object, struct: Struct, path: str) -> None:
    if not isinstance(document, JsonObject):
        raise BadDocumentError(f"{path}: expected an object")
    for given, value in document:
        name = match_field_name(given, struct)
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
            _fill_struct(fields.setdefault(name, {}), value, cast(Struct, kind), name)


def match_field_name(given: str, struct: Struct) -> str:
    """Find a struct field by exact name, then case-insensitively. Return "" if none."""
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
    """
    Decode a JSON list of strings into a struct field.

    As in Go, if the field appears twice in the document, a ``null`` item in the second
    list keeps the first list's item at that position. Otherwise it becomes "".
    """
    if not isinstance(value, list) or isinstance(value, JsonObject):
        raise BadDocumentError(f"{path}: expected a list of strings")
    kept = dict(enumerate(before))
    return [
        kept.get(at, "") if item is None else _decode_string(item, path)
        for at, item in enumerate(value)
    ]
