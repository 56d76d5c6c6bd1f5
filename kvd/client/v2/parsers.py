"""Parses the JSON responses of the v2 API into values or errors."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from kvd.client.errors import (
    MALFORMED_JSON,
    KeysError,
    RequestRejected,
    malformed_response,
)
from kvd.client.transport.http_transport import RawResponse
from kvd.client.v2.errors import make_keys_error
from kvd.client.v2.values import Event, Node, Response, Role, User, Version
from kvd.client.values import Member

# A JSON object. Its values are Any until the parsers check their types.
_Document = Mapping[str, Any]


def parse_response(response: RawResponse) -> Response:
    """
    Parse the response to a ``/v2/keys`` request.

    :raises KeysError: the server returned an error.
    :raises BadResponse: the response is malformed.
    """
    if response.status not in {200, 201}:
        raise _parse_error(response)
    return _parse_json(
        response, lambda document: _response_from_json(document, response)
    )


def parse_event(response: RawResponse) -> Event | None:
    """Parse a watch event, or return None if the server closed the watch."""
    if response.status != 200:
        raise _parse_error(response)
    return _parse_json(response, _event_from_json) if response.body.strip() else None


def check_status(response: RawResponse) -> RawResponse:
    """
    Return the response if it has a 2xx status.

    :raises RequestRejected: the response has any other status.
    """
    if response.status // 100 != 2:
        raise RequestRejected(response.status, _error_message(response))
    return response


def expect_success(response: RawResponse) -> None:
    """
    Check the status of a response whose body is not needed.

    :raises RequestRejected: the status is not 2xx.
    """
    check_status(response)


def parse_health(response: RawResponse) -> bool:
    """Return True if a ``/health`` response reports a healthy member."""
    return _parse_json(response, lambda document: document["health"] in {"true", True})


def _parse_json[T](response: RawResponse, parse: Callable[[_Document], T]) -> T:
    try:
        return parse(json.loads(response.body))
    except MALFORMED_JSON as error:
        raise malformed_response(response.endpoint, "v2", error) from None


def _parse_error(response: RawResponse) -> KeysError | RequestRejected:
    try:
        document = json.loads(response.body)
        return make_keys_error(
            int(document["errorCode"]),
            _require_str(document["message"]),
            _require_str(document.get("cause", "")),
            int(document["index"]),
        )
    except MALFORMED_JSON:
        return RequestRejected(response.status, _error_message(response))


def _error_message(response: RawResponse) -> str:
    try:
        return _require_str(json.loads(response.body)["message"])
    except MALFORMED_JSON:
        return response.body[:200].decode(errors="replace").strip()


def _response_from_json(document: _Document, response: RawResponse) -> Response:
    header = response.headers.get
    return Response(
        event=_event_from_json(document),
        created=response.status == 201,
        etcd_index=int(header("x-etcd-index", "0")),
        raft_index=int(header("x-raft-index", "0")),
        raft_term=int(header("x-raft-term", "0")),
        cluster_id=header("x-etcd-cluster-id", ""),
        endpoint=response.endpoint,
    )


def _event_from_json(document: _Document) -> Event:
    before = document.get("prevNode")
    return Event(
        _require_str(document["action"]),
        _node_from_json(document["node"]),
        None if before is None else _node_from_json(before),
    )


def _node_from_json(document: _Document) -> Node:
    value = document.get("value")
    ttl = document.get("ttl")
    return Node(
        key=_require_str(document.get("key", "/")),
        value=None if value is None else _require_str(value),
        dir=document.get("dir", False) is True,
        expiration=document.get("expiration"),
        ttl=None if ttl is None else int(ttl),
        nodes=_parse_list(_node_from_json, document.get("nodes")),
        modified_index=int(document.get("modifiedIndex", 0)),
        created_index=int(document.get("createdIndex", 0)),
    )


def _member_from_json(document: _Document) -> Member:
    return Member(
        _require_str(document["id"]),
        _require_str(document["name"]),
        _parse_list(_require_str, document["peerURLs"]),
        _parse_list(_require_str, document["clientURLs"]),
    )


def _user_from_json(document: _Document) -> User:
    """Parse a user. Depending on the endpoint, its roles are names or objects."""
    roles = document.get("roles") or ()
    names = [role if isinstance(role, str) else role["role"] for role in roles]
    return User(_require_str(document["user"]), _parse_list(_require_str, names))


def _role_from_json(document: _Document) -> Role:
    permissions = (document.get("permissions") or {}).get("kv") or {}
    return Role(
        _require_str(document["role"]),
        _parse_list(_require_str, permissions.get("read")),
        _parse_list(_require_str, permissions.get("write")),
    )


def _parse_list[T](
    parse: Callable[[Any], T], document: Sequence[object] | None
) -> tuple[T, ...]:
    """Parse each element of a JSON array, treating null as an empty array."""
    return tuple(map(parse, document or ()))


def _require_str(document: object) -> str:
    if not isinstance(document, str):
        raise TypeError("expected a JSON string")
    return document


def _make_response_parser[T](
    parse: Callable[[_Document], T],
) -> Callable[[RawResponse], T]:
    """Build a response parser that checks the status and then parses the JSON body."""
    return lambda response: _parse_json(check_status(response), parse)


def _make_list_response_parser[T](
    name: str, parse: Callable[[_Document], T]
) -> Callable[[RawResponse], tuple[T, ...]]:
    return _make_response_parser(lambda document: _parse_list(parse, document[name]))


parse_document: Final = _make_response_parser(dict[str, Any])
"""Parses a response into a plain dictionary, as used for statistics."""
parse_member: Final = _make_response_parser(_member_from_json)
parse_members: Final = _make_list_response_parser("members", _member_from_json)
parse_user: Final = _make_response_parser(_user_from_json)
parse_users: Final = _make_list_response_parser("users", _user_from_json)
parse_role: Final = _make_response_parser(_role_from_json)
parse_roles: Final = _make_list_response_parser("roles", _role_from_json)
parse_auth_enabled: Final = _make_response_parser(
    lambda document: document["enabled"] is True
)
parse_version: Final = _make_response_parser(
    lambda document: Version(
        _require_str(document["etcdserver"]), _require_str(document["etcdcluster"])
    )
)
