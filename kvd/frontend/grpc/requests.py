"""Parses gRPC requests, and rejects those that would be too expensive to parse."""

from typing import Any, Final

from kvd.errors import Incident
from kvd.store.mvcc.rpc_errors import TOO_MANY_OPS, Rejection, RequestRejected, Status
from kvd.store.protobuf.messages import DecodeError, Method
from kvd.store.protobuf.wire import (
    WIRE_FIXED32,
    WIRE_FIXED64,
    WIRE_LENGTH_DELIMITED,
    WIRE_TYPE_BITS,
    WIRE_TYPE_MASK,
    WIRE_VARINT,
)

FIELDS_MAX: Final = 20_000
"""
Maximum number of fields in a request, including nested messages. A transaction with 128
operations and 128 comparisons has 2,000. A million fields take 0.2 s to parse.
"""

# Fields are not counted in requests up to this size, which cannot have enough fields to
# be slow to parse.
_SMALL_BYTES: Final = 16 << 10
_VARINT_BYTES_MAX: Final = 10
_TRANSACTION: Final = "TxnRequest"
# Requests larger than this are stripped of unknown and duplicate protobuf fields, which
# take several times their size in memory while the call waits.
_PADDING_BYTES_MAX: Final = 512


class MessageSchema:
    """
    Lists the submessage fields and packed fields of a protobuf message type.

    This is all that is needed to count the fields of an encoded message.

    :ivar messages: the shape of each submessage field, by field number.
    :ivar packed: the numbers of the packed repeated fields.
    """

    def __init__(self) -> None:
        self.messages: dict[int, MessageSchema] = {}
        self.packed: set[int] = set()


def build_message_schema(
    descriptor: Any,  # noqa: ANN401 -- protobuf has no type for descriptors
    known: dict[str, MessageSchema] | None = None,
) -> MessageSchema:
    """Build the :class:`MessageSchema` of a possibly recursive protobuf type."""
    schemas = {} if known is None else known
    schema = schemas.get(descriptor.full_name)
    if schema is None:
        schema = schemas[descriptor.full_name] = MessageSchema()
        for field in descriptor.fields:
            if field.message_type is not None:
                schema.messages[field.number] = build_message_schema(
                    field.message_type, schemas
                )
            elif field.is_packed:
                schema.packed.add(field.number)
    return schema


def exceeds_field_limit(schema: MessageSchema, body: bytes, fields_max: int) -> bool:  # noqa: C901 -- a call per field would slow the scan
    """
    Return whether an encoded message has more than ``fields_max`` fields.

    Scanning stops at the limit. Malformed input returns False, since the parser rejects
    it just as quickly.
    """
    outer: list[tuple[MessageSchema, int]] = []
    at, end, left = 0, len(body), fields_max
    try:
        while True:
            while at >= end:
                if not outer:
                    return left < 0
                schema, end = outer.pop()
            left -= 1
            if left < 0:
                return True
            tag = body[at]
            at += 1
            if tag >= 0x80:
                tag, at = _decode_varint(body, at - 1)
            kind = tag & WIRE_TYPE_MASK
            if kind == WIRE_LENGTH_DELIMITED:
                size = body[at]
                at += 1
                if size >= 0x80:
                    size, at = _decode_varint(body, at - 1)
                inner = schema.messages.get(tag >> WIRE_TYPE_BITS)
                if inner is not None:
                    outer.append((schema, end))
                    schema, end = inner, at + size
                    continue
                if tag >> WIRE_TYPE_BITS in schema.packed:
                    left -= size
                at += size
            elif kind == WIRE_VARINT:
                _, at = _decode_varint(body, at)
            elif kind == WIRE_FIXED64:
                at += 8
            elif kind == WIRE_FIXED32:
                at += 4
    except IndexError, ValueError:
        return False


def _decode_varint(body: bytes, at: int) -> tuple[int, int]:
    """Decode a varint, and return its value and the position after it."""
    value = shift = 0
    for position in range(at, at + _VARINT_BYTES_MAX):
        byte = body[position]
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position + 1
        shift += 7
    raise ValueError("the protobuf varint is not terminated")


class MessageParser:
    """Parses the protobuf requests of one RPC method, within size and field limits."""

    def __init__(self, method: Method) -> None:
        self._read = method.request.FromString
        self._schema = build_message_schema(method.request.DESCRIPTOR)
        self._too_many = (
            TOO_MANY_OPS
            if method.request.DESCRIPTOR.name == _TRANSACTION
            else Rejection(
                Status.RESOURCE_EXHAUSTED,
                f"grpc: received message with more than {FIELDS_MAX} fields",
                incident=Incident.FIXED_SIZE,
            )
        )

    # The result is typed as Any because each RPC method has its own message class.
    def parse(self, body: bytes) -> Any:  # noqa: ANN401
        """
        Parse a request.

        :raises RequestRejected: the request is malformed or has too many fields.
        """
        if len(body) > _SMALL_BYTES and exceeds_field_limit(
            self._schema, body, FIELDS_MAX
        ):
            raise RequestRejected(self._too_many)
        try:
            request = self._read(body)
            if len(body) > _PADDING_BYTES_MAX:
                request.DiscardUnknownFields()
                stripped = request.SerializeToString()
                if stripped != body:
                    # Copy the message, because protobuf does not free the memory of
                    # discarded or overwritten fields until the message itself is freed.
                    return self._read(stripped)
            return request
        except DecodeError as error:
            text = f"grpc: error unmarshalling request: {error}"
            raise RequestRejected(Rejection(Status.INTERNAL, text)) from error
