"""
Renders protobuf messages as JSON, in the format of etcd's gateway.

``google.protobuf.json_format`` takes more than twice as long, and cannot render a large
message incrementally.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, Final, TypeAlias

from google.protobuf.descriptor import FieldDescriptor

from kvd.frontend.v3.calls import CHUNK_BYTES, Encoded, encoded_size, join_chunks
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.net.http.json_text import encode, escape_in_chunks, join_into_chunks, quoted
from kvd.store.mvcc.messages import Message

# The number of bytes of a large value that are base64-encoded in one step.
_BASE64_BYTES: Final = STEP_BYTES // 4 * 3
# A value that is being rendered exists in the parsed message, and as a copy.
_COPIES: Final = 2

# A function that renders one field value as JSON.
_Write: TypeAlias = Callable[[Any], str]


def message_json(message: Message) -> str:
    """Render a message as JSON in one step, omitting fields with default values."""
    written = []
    for field, value in message.ListFields():
        prefix, write, is_repeated = _json_format_of_field(field)
        if is_repeated:
            written.append(f"{prefix}[{','.join([write(item) for item in value])}]")
        else:
            written.append(prefix + write(value))
    return f"{{{','.join(written)}}}"


def response_json_chunks(kind: type[Message], response: Encoded) -> Iterator[bytes]:
    """
    Render an encoded response as JSON, in chunks of about ``STEP_BYTES``.

    :param kind: the message class of the response.
    """
    return join_into_chunks(_iter_message_json(_parse_lazily(kind, response)))


def _parse_lazily(kind: type[Message], response: Encoded) -> Iterator[Message]:
    """Yield a response as partial messages, without keeping their encoded form."""
    if isinstance(response, bytes) or response.is_nested:
        yield kind.FromString(join_chunks(response))
    else:
        yield from map(kind.FromString, response.chunks)


def parsed_bytes(response: Encoded) -> int:
    """Return the memory that :func:`response_json_chunks` allocates for parsing."""
    if isinstance(response, bytes) or response.is_nested:
        return _COPIES * encoded_size(response)
    return _COPIES * max(CHUNK_BYTES, response.record_bytes_max)


def response_json(kind: type[Message], response: bytes) -> bytes:
    """Render a small encoded response as JSON in one step."""
    return encode(message_json(kind.FromString(response)))


def _iter_message_json(messages: Iterable[Message]) -> Iterator[str]:
    """
    Render one JSON object from a message that is split into consecutive partial
    messages.

    A repeated field may continue from one partial message to the next.
    """
    yield "{"
    open_list: object = None  # the repeated field whose JSON array is still open
    comma = ""
    for message in messages:
        for field, value in message.ListFields():
            prefix, write, is_repeated = _json_format_of_field(field)
            if open_list is not None and field is not open_list:
                yield "]"
                open_list = None
            if not is_repeated:
                yield comma + prefix
                yield from _iter_value_json(write, value)
            for item in value if is_repeated else ():
                yield "," if field is open_list else f"{comma}{prefix}["
                open_list = field
                yield from _iter_value_json(write, item)
            comma = ","
    yield "}" if open_list is None else "]}"


def _iter_value_json(write: _Write, value: object) -> Iterator[str]:
    """Render a value as JSON, split into several strings if it is large."""
    if isinstance(value, bytes) and len(value) > _BASE64_BYTES:
        yield '"'
        for at in range(0, len(value), _BASE64_BYTES):
            yield write(value[at : at + _BASE64_BYTES])[1:-1]
        yield '"'
    elif isinstance(value, str) and len(value) > STEP_BYTES:
        yield '"'
        yield from escape_in_chunks(value)
        yield '"'
    elif write is message_json and _may_be_large_message(value):
        yield from _iter_message_json((value,))  # type: ignore[arg-type]  # value is a message
    else:
        yield write(value)


# The protobuf library has no type annotation for descriptors.
def _may_be_large_message(message: Any) -> bool:  # noqa: ANN401
    """
    Return whether a message should be rendered incrementally.

    A message with submessages always is, because measuring it costs as much as parsing
    it.
    """
    return _has_submessages(message.DESCRIPTOR) or message.ByteSize() > STEP_BYTES


# The protobuf library has no type annotation for descriptors.
@cache
def _has_submessages(descriptor: Any) -> bool:  # noqa: ANN401
    return any(field.message_type for field in descriptor.fields)


def _write_bytes(value: bytes) -> str:
    return f'"{b2a_base64(value, newline=False).decode("ascii")}"'


def _write_int64(value: int) -> str:
    return f'"{value}"'


_WRITERS: Final[dict[int, _Write]] = {
    FieldDescriptor.TYPE_BYTES: _write_bytes,
    FieldDescriptor.TYPE_STRING: quoted,
    FieldDescriptor.TYPE_BOOL: lambda value: "true" if value else "false",
    FieldDescriptor.TYPE_INT64: _write_int64,
    FieldDescriptor.TYPE_UINT64: _write_int64,
    FieldDescriptor.TYPE_UINT32: str,
    FieldDescriptor.TYPE_MESSAGE: message_json,
}


# The protobuf library has no type annotation for descriptors.
@cache
def _json_format_of_field(field: Any) -> tuple[str, _Write, bool]:  # noqa: ANN401
    """
    Return a field's JSON key prefix, its render function, and whether it is repeated.
    """
    write = _WRITERS.get(field.type)
    if write is None:  # All field types except enums have a predefined JSON writer.
        names = {
            number: f'"{value.name}"'
            for number, value in field.enum_type.values_by_number.items()
        }

        def write(value: int) -> str:
            return names.get(value) or str(value)

    # Older protobuf releases lack ``is_repeated``, and newer ones lack ``label``.
    return f'"{field.name}":', write, field.default_value == []
