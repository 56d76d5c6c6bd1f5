"""Parses and validates JSON responses from the members, auth and v3 APIs."""

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import responses
from typing import Any, Final

from kvd.base.utf8 import to_text
from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.cli.kvctl.errors import ErrorResponse, InvalidResponse
from kvd.health.member import Member

type ObjectPairsHook = Callable[[list[tuple[str, Any]]], dict[str, Any]]
MEMBERS_PATH: Final = "/v2/members"
_ID_PATTERN: Final = re.compile("[0-9a-f]{0,16}")
_NAMES: Final[dict[type, str]] = {str: "string", list: "list", dict: "object"}


def parse_object(
    body: bytes, pairs_hook: ObjectPairsHook | None = None
) -> dict[str, Any]:  # The values are typed as Any, because they can be any JSON value.
    """
    Parse a response body as a JSON object. ``null`` becomes an empty object.

    :param pairs_hook: passed to :func:`json.loads` as ``object_pairs_hook``.
    :raises InvalidResponse: if the body is not a JSON object.
    """
    try:
        document = json.loads(to_text(body), object_pairs_hook=pairs_hook)
    except RecursionError:
        raise InvalidResponse("the response is nested too deeply to parse") from None
    except ValueError:
        raise InvalidResponse(
            f"the response is not valid JSON: {body[:100]!r}"
        ) from None
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise InvalidResponse(f"the response is not a JSON object: {document!r:.100}")
    return document


def typed_field[T: (str, list[Any], dict[str, Any])](
    document: Mapping[str, Any], name: str, kind: type[T]
) -> T:
    """
    Return a field of the given type, or an empty value if it is missing.

    :raises InvalidResponse: if the field has another type.
    """
    value = document.get(name)
    if value is None:
        return kind()
    if not isinstance(value, kind):
        raise InvalidResponse(
            f"response field {name} is not of type {_NAMES[kind]}: {value!r:.100}"
        )
    return value


def list_field[T: (str, list[Any], dict[str, Any])](
    document: Mapping[str, Any], name: str, kind: type[T]
) -> list[T]:
    """
    Return a list field with items of the given type, or ``[]`` if it is missing.

    :raises InvalidResponse: if the field or an item has another type.
    """
    values = typed_field(document, name, list)
    if not all(isinstance(value, kind) for value in values):
        kinds = f"list of {_NAMES[kind]}s"
        raise InvalidResponse(
            f"response field {name} is not a {kinds}: {values!r:.100}"
        )
    return values


def text_field(document: Mapping[str, Any], name: str) -> str:
    """Return a string field of a JSON object, or "" if it is missing."""
    return typed_field(document, name, str)


def is_unknown_path(status: int, body: bytes) -> bool:
    """Return whether a response is a 404 from outside the APIs, which send JSON."""
    return status == HTTPStatus.NOT_FOUND and b"{" not in body


def check_status(response: EndpointResponse, *expected: int) -> None:
    """Raise :class:`ErrorResponse` with the server's message for any other status."""
    if response.status not in expected:
        raise ErrorResponse(error_message(response), response.status)


def error_message(response: EndpointResponse) -> str:
    """Return the message of an error response of either API, or else its status."""
    with suppress(InvalidResponse):
        document = parse_object(response.body)
        # A server error of the v2 keys API has its reason in ``cause``.
        if message := text_field(document, "cause") or text_field(document, "message"):
            return message
    return describe_status(response.status)


def describe_status(status: int) -> str:
    """Return an HTTP status with its standard phrase, for an error message."""
    return f"HTTP status {status} {responses.get(status, '')}".strip()


def parse_members(document: dict[str, Any]) -> list[Member]:
    """
    Parse a member list response. The server sorts members by ID.

    :raises InvalidResponse: if the list is malformed.
    """
    return list(map(parse_member, list_field(document, "members", dict)))


def _parse_id(document: dict[str, Any]) -> str:
    """Return the hexadecimal ``id`` of a v2 member or the ``ID`` of a v3 member."""
    found = document.get("ID", text_field(document, "id"))
    text = f"{found:x}" if isinstance(found, int) else str(found)
    if not _ID_PATTERN.fullmatch(text):
        raise InvalidResponse(f"the response has an invalid member ID: {text!r:.100}")
    return text


def parse_member(document: dict[str, Any]) -> Member:
    """
    Parse one member of a v2 or v3 member list.

    :raises InvalidResponse: if a field has the wrong type.
    """
    return Member(
        _parse_id(document),
        text_field(document, "name"),
        tuple(list_field(document, "peerURLs", str)),
        tuple(list_field(document, "clientURLs", str)),
        learner=document.get("isLearner") is True if "ID" in document else None,
    )
