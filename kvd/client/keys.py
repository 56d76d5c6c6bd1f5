"""Builds the HTTP requests of the keys API."""

from __future__ import annotations

from typing import TypeAlias
from urllib.parse import quote_from_bytes, urlencode

from kvd.client.wire import FORM, Request

Text: TypeAlias = str | bytes
"""Keys and values: texts are UTF-8; bytes are what they are."""

Field: TypeAlias = str | bytes | int | bool | None
"""A field of a form; None is left out."""


def key_target(key: Text) -> str:
    """
    The request target of a key: every byte escaped that could mean anything else.

    :raises ValueError: ``.`` or ``..``, which a server takes for a place and not a name.
    """
    path = key.encode() if isinstance(key, str) else key
    parts = [each for each in path.split(b"/") if each]
    if b"." in parts or b".." in parts:
        raise ValueError("a key must not contain . or .. as a path component")
    return "/v2/keys/" + "/".join(quote_from_bytes(each, safe="") for each in parts)


def get_request(key: Text, **fields: Field) -> Request:
    """Build a GET of a key."""
    return Request("GET", _target_with_query(key, **fields))


def watch_request(key: Text, *, recursive: bool, index: int) -> Request:
    """Build a GET that waits for the first event from an index on."""
    target = _target_with_query(key, wait=True, waitIndex=index, recursive=recursive)
    return Request("GET", target, long_poll=True)


def delete_request(key: Text, **fields: Field) -> Request:
    """Build a DELETE of a key."""
    return Request("DELETE", _target_with_query(key, **fields))


def write_request(key: Text, *, method: str = "PUT", **fields: Field) -> Request:
    """
    Build a PUT or POST of a key; all fields are in the body, which may be longer than a
    line.
    """
    return Request(method, key_target(key), _encode_form(fields).encode("ascii"), FORM)


def import_request(key: Text, **fields: Field) -> Request:
    """Build a PUT to ``/v2/import``, which only kvd serves."""
    target = key_target(key).replace("/v2/keys/", "/v2/import/", 1)
    return Request("PUT", target, _encode_form(fields).encode("ascii"), FORM)


def is_visible_to_watch(watched: Text, key: str) -> bool:
    """
    True if a live watch of the one key would have seen an event at the other.

    From its history a member also tells of hidden keys, and of directories whose names
    the watched one only begins with.
    """
    above, path = _path_components(watched), _path_components(key)
    if any("\ufffd" in each for each in (*path, *above)):
        return True  # an answer does not show which bytes they are
    if above[: len(path)] == path:
        return True
    below = path[len(above) :]
    return path[: len(above)] == above and not any(
        each.startswith("_") for each in below
    )


def _path_components(key: Text) -> tuple[str, ...]:
    text = key if isinstance(key, str) else key.decode(errors="replace")
    return tuple(each for each in text.split("/") if each)


def _target_with_query(key: Text, **fields: Field) -> str:
    """Add the fields to a key's target, without flags that are off, as they are by default."""
    form = _encode_form(
        {name: value for name, value in fields.items() if value is not False}
    )
    return f"{key_target(key)}?{form}" if form else key_target(key)


def _encode_form(fields: dict[str, Field]) -> str:
    return urlencode(
        [
            (name, _form_value(value))
            for name, value in fields.items()
            if value is not None
        ]
    )


def _form_value(value: Field) -> Field:
    return str(value).lower() if isinstance(value, bool) else value
