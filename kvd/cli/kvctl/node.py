"""The v2 keys API: request targets, responses, and etcdctl's three output formats."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlencode

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.endpoint import target_of
from kvd.cli.kvctl.errors import EMPTY_BODY, NOT_JSON, BadAnswer, KeysRefused

if TYPE_CHECKING:
    from kvd.cli.kvctl.wire import Answer

KEYS: Final = "/v2/keys"


class Node(NamedTuple):
    """
    A node of the tree: a key or a directory.

    :ivar key: empty for the root.
    :ivar nodes: None where the server sent none.
    :ivar expiration: time as the server wrote it, empty without.
    """

    key: str
    is_dir: bool
    value: str
    nodes: Sequence[Node] | None
    created_index: int = 0
    modified_index: int = 0
    expiration: str = ""
    ttl: int = 0


class Response(NamedTuple):
    """
    The answer to a request about a key.

    :ivar etcd_index: the store's, when the server answered.
    """

    action: str
    node: Node
    previous: Node | None
    etcd_index: int


def response_of(answer: Answer) -> Response:
    """
    Parse an answer.

    :raises KeysRefused: the server said no.
    :raises BadAnswer: no v2 server says that.
    """
    if answer.status not in {200, 201}:
        raise _refusal(answer.body)
    if not answer.body:
        raise BadAnswer(EMPTY_BODY)
    document = _document(answer.body)
    try:
        previous = document.get("prevNode")
        return Response(
            _text(document.get("action", "")),
            _tree(document["node"]),
            None if previous is None else _tree(previous),
            int(answer.headers.get("x-etcd-index") or 0),
        )
    except (TypeError, ValueError, KeyError, AttributeError, OverflowError):
        raise BadAnswer(NOT_JSON) from None


def show(context: Context, response: Response) -> None:
    """Print an answer in the format of ``--output``."""
    node = response.node
    deleted = response.action == "delete"
    before = "" if response.previous is None else response.previous.value
    match context.output:
        case "simple":
            context.say(f"PrevNode.Value: {before}" if deleted else node.value)
        case "extended":
            context.say(f"Key: {node.key}")
            context.say(f"Created-Index: {node.created_index}")
            context.say(f"Modified-Index: {node.modified_index}")
            if response.previous is not None:
                context.say(f"PrevNode.Value: {before}")
            context.say(f"TTL: {node.ttl}")
            context.say(f"Index: {response.etcd_index}")
            if not deleted:
                context.say(f"\n{node.value}")
        case "json":
            context.say(response_json(response))
        case other:
            context.warn(f"Unsupported output format: {other}")


def response_json(response: Response) -> str:
    """
    The answer as Go's client library writes it, whose order differs from the server's.
    """
    previous = response.previous
    document = {
        "action": response.action,
        "node": _fields(response.node),
        "prevNode": None if previous is None else _fields(previous),
    }
    return written(document)


def walk(node: Node) -> Iterator[Node]:
    """All nodes below a node, each directory before what is in it."""
    waiting = list(reversed(node.nodes or ()))
    while waiting:
        each = waiting.pop()
        yield each
        waiting.extend(reversed(each.nodes or ()))


# Characters that Go escapes and Python does not; they occur only within strings. A lone surrogate
# becomes U+FFFD.
_ESCAPES: Final = str.maketrans(
    {
        **{char: f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"},
        **dict.fromkeys(map(chr, range(0xD800, 0xE000)), "\\ufffd"),
    }
)


def written(document: object) -> str:
    """Encode JSON as Go does."""
    text = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    return text.translate(_ESCAPES)


def _document(body: bytes) -> dict[str, Any]:  # JSON
    try:
        document = json.loads(body.decode("utf-8", "surrogateescape"))
    except RecursionError:
        raise BadAnswer(
            "client: the directories in the response are nested too deeply to parse"
        ) from None
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise BadAnswer(NOT_JSON)
    return document


def _refusal(body: bytes) -> KeysRefused:
    document = _document(body)
    try:
        return KeysRefused(
            int(document.get("errorCode", 0)),
            _text(document.get("message", "")),
            _text(document.get("cause", "")),
            int(document.get("index", 0)),
        )
    except (TypeError, ValueError, OverflowError):
        raise BadAnswer(NOT_JSON) from None


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("expected a JSON string")
    return value


def _tree(document: dict[str, Any]) -> Node:
    """
    Parse a node with all that is below it; the JSON parser has limited its depth.
    """
    children = document.get("nodes")
    return Node(
        key=_text(document.get("key", "")),
        is_dir=bool(document.get("dir", False)),
        value=_text(document.get("value", "")),
        nodes=None if children is None else tuple(map(_tree, children)),
        created_index=int(document.get("createdIndex", 0)),
        modified_index=int(document.get("modifiedIndex", 0)),
        expiration=_text(document.get("expiration", "")),
        ttl=int(document.get("ttl", 0)),
    )


def _fields(node: Node) -> dict[str, Any]:  # JSON
    return {
        "key": node.key,
        **({"dir": True} if node.is_dir else {}),
        "value": node.value,
        "nodes": None if node.nodes is None else [*map(_fields, node.nodes)],
        "createdIndex": node.created_index,
        "modifiedIndex": node.modified_index,
        **({"expiration": node.expiration} if node.expiration else {}),
        **({"ttl": node.ttl} if node.ttl else {}),
    }


def form(fields: Mapping[str, str]) -> str:
    """Encode the fields of a form, sorted by name."""
    return urlencode(sorted(fields.items()), errors="surrogateescape")


def target(key: str, query: Mapping[str, str] | None = None) -> str:
    """The request target of a key."""
    path = target_of(f"{KEYS}{'' if key.startswith('/') or not key else '/'}{key}")
    return f"{path}?{form(query)}" if query else path
