"""Builds the HTTP requests of the v2 keys API."""

from typing import TypeAlias
from urllib.parse import quote_from_bytes, urlencode

from kvd.client.transport.http_transport import FORM, ClientRequest
from kvd.client.values import Text

Field: TypeAlias = str | bytes | int | bool | None
"""The value of a form field. A field whose value is None is omitted."""


def key_url_path(key: Text) -> str:
    """
    Return the percent-encoded URL path of a v2 key.

    A trailing slash is kept, because ``/a/*`` grants access to ``/a/`` but not ``/a``.

    :raises ValueError: the key contains ``.`` or ``..``, which the server would resolve
        as a relative path.
    """
    path = key.encode() if isinstance(key, str) else key
    parts = [component for component in path.split(b"/") if component]
    if b"." in parts or b".." in parts:
        raise ValueError("a key must not contain . or .. as a path component")
    if path.endswith(b"/"):
        parts.append(b"")
    return "/v2/keys/" + "/".join(quote_from_bytes(part, safe="") for part in parts)


def build_get_request(key: Text, *, quorum: bool, **fields: Field) -> ClientRequest:
    """Build a GET of a key. It always has ``quorum``, since defaults differ."""
    target = _key_url_with_query(key, **fields, quorum=str(quorum).lower())
    return ClientRequest("GET", target)


def build_watch_request(key: Text, *, recursive: bool, index: int) -> ClientRequest:
    """Build a long-poll GET for the first event at or after an index."""
    target = _key_url_with_query(key, wait=True, waitIndex=index, recursive=recursive)
    return ClientRequest("GET", target, long_poll=True)


def build_delete_request(key: Text, **fields: Field) -> ClientRequest:
    """Build a DELETE of a key."""
    return ClientRequest("DELETE", _key_url_with_query(key, **fields))


def build_write_request(
    key: Text, *, method: str = "PUT", **fields: Field
) -> ClientRequest:
    """
    Build a PUT or POST of a key.

    All fields go in the body, which has a higher size limit than the request line.
    """
    return ClientRequest(
        method, key_url_path(key), _encode_form(fields).encode("ascii"), FORM
    )


def build_export_request(key: Text, *, recursive: bool) -> ClientRequest:
    """Build the request that also lists hidden keys (a kvd extension)."""
    target = _key_url_with_query(key, recursive=recursive)
    return ClientRequest("GET", target.replace("/v2/keys/", "/v2/export/", 1))


def build_import_request(key: Text, **fields: Field) -> ClientRequest:
    """
    Build the request that imports a key with its original indexes (a kvd extension).
    """
    target = key_url_path(key).replace("/v2/keys/", "/v2/import/", 1)
    return ClientRequest("PUT", target, _encode_form(fields).encode("ascii"), FORM)


def is_visible_to_watch(watched: Text, key: str) -> bool:
    """
    Return True if an event on ``key`` really belongs to a watch on ``watched``.

    Like etcd, a member matches too broadly when it serves a watch from its event
    history. It also returns events for hidden keys, and for the deletion of a directory
    whose name is only a string prefix of the watched key. The client filters these out.
    """
    watched_path, path = _path_components(watched), _path_components(key)
    if any("\ufffd" in component for component in (*path, *watched_path)):
        # Assume that the event's key is under the watched key. The server replaced
        # non-UTF-8 bytes with U+FFFD, so the paths cannot be compared.
        return True
    if watched_path[: len(path)] == path:
        return True
    below = path[len(watched_path) :]
    is_hidden = any(component.startswith("_") for component in below)
    return path[: len(watched_path)] == watched_path and not is_hidden


def _path_components(key: Text) -> tuple[str, ...]:
    text = key if isinstance(key, str) else key.decode(errors="replace")
    return tuple(component for component in text.split("/") if component)


def _key_url_with_query(key: Text, **fields: Field) -> str:
    """Return a key's URL path with a query string, omitting flags that are False."""
    form = _encode_form(
        {name: value for name, value in fields.items() if value is not False}
    )
    return f"{key_url_path(key)}?{form}" if form else key_url_path(key)


def _encode_form(fields: dict[str, Field]) -> str:
    pairs = [
        (name, str(value).lower() if isinstance(value, bool) else value)
        for name, value in fields.items()
        if value is not None
    ]
    return urlencode(pairs)
