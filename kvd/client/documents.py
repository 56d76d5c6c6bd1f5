"""Parses servers' JSON answers into values, and refusals into errors."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

from kvd.client.errors import BadResponse, KeysError, RequestRejected, keys_error
from kvd.client.values import Event, Member, Node, Response, Role, User, Version
from kvd.client.wire import Answer

T = TypeVar("T")
_Document = Mapping[str, Any]  # JSON: what a key holds is checked where it is taken


def response_of(answer: Answer) -> Response:
    """
    Parse the answer to a request about a key.

    :raises KeysError: what the server says instead.
    :raises BadResponse:
    """
    if answer.status not in {200, 201}:
        raise _refusal(answer)
    return _read(answer, lambda found: _response(found, answer))


def event_of(answer: Answer) -> Event | None:
    """Parse an event of a watch; None: the server ended the watch."""
    if answer.status != 200:
        raise _refusal(answer)
    return _read(answer, _event) if answer.body.strip() else None


def index_of(answer: Answer) -> int:
    """The store's index when the request was understood; 0: the answer has none."""
    said = answer.headers.get("x-etcd-index", "")
    return int(said) if said.isdecimal() else 0


def accepted(answer: Answer) -> Answer:
    """
    Check that an answer of the APIs beside the keys is no refusal, and return it.

    :raises RequestRejected:
    """
    if answer.status // 100 != 2:
        raise RequestRejected(answer.status, _message(answer))
    return answer


def done(answer: Answer) -> None:
    """
    Check that a change was made.

    :raises RequestRejected:
    """
    accepted(answer)


def healthy_of(answer: Answer) -> bool:
    """True if a member says that it is healthy."""
    return _read(answer, lambda found: found["health"] in {"true", True})


def _read(answer: Answer, take: Callable[[_Document], T]) -> T:
    try:
        return take(json.loads(answer.body))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        raise BadResponse(
            answer.endpoint, "the response is not a valid v2 API response"
        ) from None


def _refusal(answer: Answer) -> KeysError | RequestRejected:
    try:
        found = json.loads(answer.body)
        return keys_error(
            int(found["errorCode"]),
            _text(found["message"]),
            _text(found.get("cause", "")),
            int(found["index"]),
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return RequestRejected(answer.status, _message(answer))


def _message(answer: Answer) -> str:
    try:
        return _text(json.loads(answer.body)["message"])
    except (ValueError, TypeError, KeyError, RecursionError):
        return answer.body[:200].decode(errors="replace").strip()


def _response(found: _Document, answer: Answer) -> Response:
    number = answer.headers.get
    return Response(
        event=_event(found),
        created=answer.status == 201,
        etcd_index=int(number("x-etcd-index", "0")),
        raft_index=int(number("x-raft-index", "0")),
        raft_term=int(number("x-raft-term", "0")),
        cluster_id=number("x-etcd-cluster-id", ""),
        endpoint=answer.endpoint,
    )


def _event(found: _Document) -> Event:
    before = found.get("prevNode")
    return Event(
        _text(found["action"]),
        _node(found["node"]),
        None if before is None else _node(before),
    )


def _node(found: _Document) -> Node:
    value = found.get("value")
    ttl = found.get("ttl")
    return Node(
        key=_text(found.get("key", "/")),
        value=None if value is None else _text(value),
        dir=found.get("dir", False) is True,
        expiration=found.get("expiration"),
        ttl=None if ttl is None else int(ttl),
        nodes=_all(_node, found.get("nodes")),
        modified_index=int(found.get("modifiedIndex", 0)),
        created_index=int(found.get("createdIndex", 0)),
    )


def _member(found: _Document) -> Member:
    return Member(
        _text(found["id"]),
        _text(found["name"]),
        _all(_text, found["peerURLs"]),
        _all(_text, found["clientURLs"]),
    )


def _user(found: _Document) -> User:
    """A user's roles are names in some answers, and whole roles in others."""
    return User(
        _text(found["user"]),
        tuple(
            each if isinstance(each, str) else _text(each["role"])
            for each in found.get("roles") or ()
        ),
    )


def _role(found: _Document) -> Role:
    kept = (found.get("permissions") or {}).get("kv") or {}
    return Role(
        _text(found["role"]),
        _all(_text, kept.get("read")),
        _all(_text, kept.get("write")),
    )


def _all(take: Callable[[Any], T], found: Sequence[object] | None) -> tuple[T, ...]:
    """Parse a list, which may be null; Any: of documents or texts."""
    return tuple(map(take, found or ()))


def _text(found: object) -> str:
    if not isinstance(found, str):
        raise TypeError("expected a JSON string")
    return found


def _parser(take: Callable[[_Document], T]) -> Callable[[Answer], T]:
    """Make the parser of an answer of the APIs beside the keys, which may be a refusal."""
    return lambda answer: _read(accepted(answer), take)


document_of: Final = _parser(dict[str, Any])
"""Parses a JSON document as it is, such as the statistics."""
member_of: Final = _parser(_member)
members_of: Final = _parser(lambda found: _all(_member, found["members"]))
user_of: Final = _parser(_user)
users_of: Final = _parser(lambda found: _all(_user, found["users"]))
role_of: Final = _parser(_role)
roles_of: Final = _parser(lambda found: _all(_role, found["roles"]))
enabled_of: Final = _parser(lambda found: found["enabled"] is True)
version_of: Final = _parser(
    lambda found: Version(_text(found["etcdserver"]), _text(found["etcdcluster"]))
)
