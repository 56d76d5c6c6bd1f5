"""Parses and renders the JSON for v2 users and roles."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kvd.base.gocompat import json_struct
from kvd.base.gocompat.json_struct import Fields, Struct
from kvd.net.http.json_text import quoted
from kvd.store.v2.accounts import PutRole, Role, User
from kvd.store.v2.permissions import NOTHING, OptionalStrings, Permissions

_PERMISSIONS: Struct = {"kv": {"read": list, "write": list}}
USER: Struct = {
    "user": str,
    "password": str,
    "roles": list,
    "grant": list,
    "revoke": list,
}
ROLE: Struct = {
    "role": str,
    "permissions": _PERMISSIONS,
    "grant": _PERMISSIONS,
    "revoke": _PERMISSIONS,
}


class UserRequestBody(NamedTuple):
    """The parsed body of a request that creates or changes a v2 user."""

    name: str
    password: str
    roles: OptionalStrings
    grant: tuple[str, ...]
    revoke: tuple[str, ...]

    def __repr__(self) -> str:
        return f"UserRequestBody({self.name!r})"


def read_user(body: bytes) -> UserRequestBody:
    """
    Parse the body of a request that creates or changes a user.

    :raises BadDocumentError: the body is malformed or a field has the wrong type.
    """
    document, _ = json_struct.parse_with_remainder(body)
    fields = json_struct.unmarshal_struct(document, USER)
    return UserRequestBody(
        fields.get("user", ""),
        fields.get("password", ""),
        _parse_string_list(fields, "roles"),
        _parse_string_list(fields, "grant") or (),
        _parse_string_list(fields, "revoke") or (),
    )


def read_role(body: bytes) -> PutRole:
    """
    Parse the body of a request that creates or changes a role.

    :raises BadDocumentError: the body is malformed or a field has the wrong type.
    """
    document, _ = json_struct.parse_with_remainder(body)
    fields = json_struct.unmarshal_struct(document, ROLE)
    return PutRole(
        fields.get("role", ""),
        _parse_permissions(fields.get("permissions")) or NOTHING,
        _parse_permissions(fields.get("grant")),
        _parse_permissions(fields.get("revoke")),
    )


def _parse_string_list(fields: Fields, name: str) -> OptionalStrings:
    texts = fields.get(name)
    return None if texts is None else tuple(texts)


def _parse_permissions(fields: Fields | None) -> Permissions | None:
    if fields is None:
        return None
    kv = fields.get("kv")
    if kv is None:
        return NOTHING
    return Permissions(_parse_string_list(kv, "read"), _parse_string_list(kv, "write"))


def changed_user_json_parts(user: User) -> Iterator[str]:
    """
    Yield the JSON response to a change of a user, which lists its roles by name only.
    """
    yield f'{{"user":{quoted(user.name)},"roles":'
    yield from _string_list_parts(user.roles)
    yield "}"


def user_json_parts(name: str, roles: Iterable[Role]) -> Iterator[str]:
    """Yield the JSON of a user with its full roles. An empty role list is omitted."""
    yield f'{{"user":{quoted(name)}'
    separator = ',"roles":['
    for role in roles:
        yield separator
        yield from role_json_parts(role)
        separator = ","
    yield "]}" if separator == "," else "}"


def role_json_parts(role: Role) -> Iterator[str]:
    """Yield the JSON of a role and its permissions, as a sequence of strings."""
    yield f'{{"role":{quoted(role.name)}'
    for name, permissions in (
        ("permissions", role.permissions),
        ("grant", role.grant),
        ("revoke", role.revoke),
    ):
        if permissions is not None:
            yield f',"{name}":{{"kv":{{"read":'
            yield from _string_list_parts(permissions.read)
            yield ',"write":'
            yield from _string_list_parts(permissions.write)
            yield "}}"
    yield "}"


def list_json_parts(name: str, documents: Iterable[Iterator[str]]) -> Iterator[str]:
    """
    Yield the JSON of an object with one list. As in Go, an empty list is ``null``.
    """
    yield f'{{"{name}":'
    separator = "["
    for document in documents:
        yield separator
        yield from document
        separator = ","
    yield "]}" if separator == "," else "null}"


def _string_list_parts(texts: OptionalStrings) -> Iterator[str]:
    if texts is None:
        yield "null"
        return
    separator = "["
    for text in texts:
        yield f"{separator}{quoted(text)}"
        separator = ","
    yield "]" if texts else "[]"
