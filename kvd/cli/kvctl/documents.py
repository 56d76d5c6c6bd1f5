"""Reads and writes the JSON of the APIs beside the keys."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final, TypeVar

from kvd.cli.kvctl.errors import ClusterError, CommandError, InvalidResponse
from kvd.cli.kvctl.transport import EndpointResponse

ObjectPairsHook = Callable[[list[tuple[str, Any]]], dict[str, Any]]  # JSON
T = TypeVar("T", str, list[Any], dict[str, Any])
_NAMES: Final[dict[type, str]] = {str: "string", list: "list", dict: "object"}


def parse_object(
    body: bytes, pairs_hook: ObjectPairsHook | None = None
) -> dict[str, Any]:  # JSON
    """
    Parse an answer's object; ``null`` is an empty one.

    :param pairs_hook: makes an object of its names and values; None: it has them as they are.
    :raises BadAnswer: it is something else.
    """
    try:
        document = json.loads(
            body.decode("utf-8", "surrogateescape"), object_pairs_hook=pairs_hook
        )
    except (ValueError, RecursionError):
        raise InvalidResponse(
            f"the response is not valid JSON: {body[:100]!r}"
        ) from None
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise InvalidResponse(f"the response is not a JSON object: {document!r:.100}")
    return document


def field(document: Mapping[str, Any], name: str, kind: type[T]) -> T:
    """
    A field of this type; empty if it is missing.

    :raises BadAnswer: it is something else.
    """
    value = document.get(name)
    if value is None:
        return kind()
    if not isinstance(value, kind):
        raise InvalidResponse(
            f"response field {name} is not of type {_NAMES[kind]}: {value!r:.100}"
        )
    return value


def list_field(document: Mapping[str, Any], name: str, kind: type[T]) -> list[T]:
    """
    A field with a list of values of this type; empty if it is missing.

    :raises BadAnswer: it is something else.
    """
    values = field(document, name, list)
    if not all(isinstance(value, kind) for value in values):
        kinds = f"list of {_NAMES[kind]}s"
        raise InvalidResponse(
            f"response field {name} is not a {kinds}: {values!r:.100}"
        )
    return values


def text_field(document: Mapping[str, Any], name: str) -> str:
    """A text field; see :func:`field`."""
    return field(document, name, str)


class ErrorResponse(InvalidResponse):
    """
    The server refused the request.

    :ivar status: HTTP status.
    """

    def __init__(self, text_field: str, status: int) -> None:
        super().__init__(text_field)
        self.status = status


def check_status(response: EndpointResponse, *expected: int) -> None:
    """Check an answer's status; only a server that forbids something may say why."""
    if response.status in expected:
        return
    reason = f"unexpected status code {response.status}"
    if response.status == HTTPStatus.FORBIDDEN:
        with suppress(InvalidResponse):
            reason = text_field(parse_object(response.body), "message") or reason
    raise ErrorResponse(reason, response.status)


def check_status_with_message(
    response: EndpointResponse, expected: Sequence[int]
) -> None:
    """
    Check an answer's status, and raise with the server's words.

    :raises BadAnswer: it has none.
    """
    if response.status not in expected:
        raise ErrorResponse(
            text_field(parse_object(response.body), "message"), response.status
        )


def to_command_error(
    error: ClusterError, prefix: str = "", hint: str = ""
) -> CommandError:
    """
    The error that ends a command: the bare words, perhaps with others before them.

    :param hint: hint for a terminal, unless there is a better one.
    """
    if isinstance(error, ErrorResponse) and error.status == HTTPStatus.UNAUTHORIZED:
        hint = "use --username to authenticate as a user with the root role"
    return CommandError(f"{prefix}{error}", hint=hint)
