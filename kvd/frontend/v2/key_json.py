"""Renders v2 events and errors as JSON, exactly as etcd does."""

from collections.abc import Iterator

from kvd.base.utf8 import to_text
from kvd.errors import Cause
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.net.http.json_text import (
    encode,
    escape_in_chunks,
    join_into_chunks,
    quoted,
    rfc3339_nano,
)
from kvd.store.v2.events import Event, NodeView

_SECOND = 1_000_000_000
_INT64_MIN, _INT64_MAX = -(2**63), 2**63 - 1


def event_json(event: Event, *, now_ns: int) -> bytes:
    """
    Render an event as JSON, with a trailing newline.

    As in etcd, a change shows the TTL as of the time of the change, even when it is
    replayed later. A get shows the TTL as of ``now_ns``.
    """
    now_ns = event.time_ns or now_ns
    prev = event.prev
    node = _node_json(event.node, now_ns)
    if prev is None:
        return encode(f'{{"action":"{event.action}","node":{node}}}\n')
    return encode(
        f'{{"action":"{event.action}","node":{node},'
        f'"prevNode":{_node_json(prev, now_ns)}}}\n'
    )


def event_json_chunks(event: Event, *, now_ns: int) -> Iterator[bytes]:
    """
    Yield the output of :func:`event_json` in chunks, each rendered in bounded time.

    A chunk may be empty, if walking the tree found no node to render in that time.
    """
    return join_into_chunks(_iter_event_json(event, event.time_ns or now_ns))


def error_json(code: int, message: str, cause: str, index: int) -> bytes:
    """Render an error as JSON, with a trailing newline."""
    middle = f',"cause":{quoted(cause)}' if cause else ""
    return encode(
        f'{{"errorCode":{code},"message":{quoted(message)}{middle},"index":{index}}}\n'
    )


def error_json_chunks(
    code: int, message: str, cause: str | Cause, index: int
) -> Iterator[bytes]:
    """
    Yield the output of :func:`error_json` in chunks, for an error with a long cause.
    """
    return join_into_chunks(_iter_error_json(code, message, cause, index))


def ttl_seconds(expiration_ns: int, *, now_ns: int) -> int:
    """Return the remaining TTL in seconds, rounded up. It may be negative."""
    left = max(_INT64_MIN, min(_INT64_MAX, expiration_ns - now_ns))
    return -(-left // _SECOND)


def _iter_event_json(event: Event, now_ns: int) -> Iterator[str]:
    yield f'{{"action":"{event.action}","node":'
    yield from _iter_node_json(event.node, now_ns)
    if event.prev is not None:
        yield ',"prevNode":'
        yield from _iter_node_json(event.prev, now_ns)
    yield "}\n"


def _iter_error_json(
    code: int, message: str, cause: str | Cause, index: int
) -> Iterator[str]:
    yield f'{{"errorCode":{code},"message":{quoted(message)},"cause":"'
    yield from escape_in_chunks(cause)
    yield f'","index":{index}}}\n'


def _node_json(node: NodeView, now_ns: int) -> str:
    data = node.data
    # Fast path for a key without a TTL.
    if data is not None and node.expiration_ns is None:
        if isinstance(data, bytes):
            value = to_text(data)
        else:
            value = str(data, "utf-8", "surrogateescape")
        return (
            f'{{"key":{quoted(node.key)},"value":{quoted(value)},'
            f'"modifiedIndex":{node.modified_index},'
            f'"createdIndex":{node.created_index}}}'
        )
    return "".join(_iter_node_json(node, now_ns))


def _iter_node_json(root: NodeView, now_ns: int) -> Iterator[str]:
    """Yield the JSON of a node and its children, using a stack instead of recursion."""
    # A stack with an entry for each enclosing directory: its remaining children, and
    # the JSON text that closes it.
    above: list[tuple[Iterator[NodeView | None], str]] = []
    children: Iterator[NodeView | None] = iter((root,))
    ending = ""
    separator = ""  # the JSON text to write before the next child node
    while True:
        for node in children:
            if node is None:
                yield ""
                continue
            data = node.data
            if data is not None and len(data) > STEP_BYTES:
                yield f'{separator}{{"key":{quoted(node.key)},"value":"'
                yield from escape_in_chunks(data)
                fields = [
                    '"',
                    *_dir_and_ttl_json_fields(node, now_ns),
                    *_index_json_fields(node),
                ]
                yield ",".join(fields) + "}"
            elif data is not None and node.expiration_ns is None:
                yield separator + _node_json(node, now_ns)
            elif node.nodes is None:
                yield separator + _childless_node_json(node, now_ns)
            else:
                fields = _json_fields_before_children(node, now_ns)
                yield f"{separator}{{{','.join(fields)}"
                above.append((children, ending))
                children = iter(node.nodes)
                ending = (
                    "".join([f",{field}" for field in _index_json_fields(node)]) + "}"
                )
                separator = ',"nodes":['
                break
            separator = ","
        else:
            if not above:
                return
            yield f"]{ending}" if separator == "," else ending
            children, ending = above.pop()
            separator = ","


def _childless_node_json(node: NodeView, now_ns: int) -> str:
    fields = _json_fields_before_children(node, now_ns) + _index_json_fields(node)
    return f"{{{','.join(fields)}}}"


def _json_fields_before_children(node: NodeView, now_ns: int) -> list[str]:
    fields = []
    if node.key and node.key != "/":
        fields.append(f'"key":{quoted(node.key)}')
    value = node.value
    if value is not None:
        fields.append(f'"value":{quoted(value)}')
    return fields + _dir_and_ttl_json_fields(node, now_ns)


def _dir_and_ttl_json_fields(node: NodeView, now_ns: int) -> list[str]:
    fields = []
    if node.dir:
        fields.append('"dir":true')
    if node.expiration_ns is not None:
        fields.append(f'"expiration":"{rfc3339_nano(node.expiration_ns)}"')
        ttl = ttl_seconds(node.expiration_ns, now_ns=now_ns)
        if ttl:
            fields.append(f'"ttl":{ttl}')
    return fields


def _index_json_fields(node: NodeView) -> list[str]:
    fields = []
    if node.modified_index:
        fields.append(f'"modifiedIndex":{node.modified_index}')
    if node.created_index:
        fields.append(f'"createdIndex":{node.created_index}')
    return fields
