"""Encodes KV responses. Large ones are encoded incrementally and without copying."""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from kvd.frontend.v3.calls import (
    CHUNK_BYTES,
    SHARED_BYTES,
    ChunkedMessage,
    Encoded,
    chunking_bytes,
    coalesce_chunks,
    encoded_size,
    held_bytes,
    join_chunks,
    take_joined,
)
from kvd.frontend.v3.headers import HEADER, REVISION
from kvd.store.mvcc.ranges import RangeResult
from kvd.store.mvcc.records import without_value
from kvd.store.mvcc.results import DeleteResult, PutResult
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint

SHORT_RECORDS: Final = 1024
SHORT_BYTES: Final = 16 << 10
"""Total record size above which a response is encoded only as it is sent."""

_STEP_RECORDS: Final = 512

# Protobuf tags. Those of boolean fields include the value.
_RANGE_KVS: Final = pb.field_tag(pb.RangeResponse, "kvs")
_RANGE_MORE: Final = pb.field_tag(pb.RangeResponse, "more") + varint(True)
_RANGE_COUNT: Final = pb.field_tag(pb.RangeResponse, "count")
_DELETE_COUNT: Final = pb.field_tag(pb.DeleteRangeResponse, "deleted")
_DELETE_PREV_KVS: Final = pb.field_tag(pb.DeleteRangeResponse, "prev_kvs")
PUT_PREV_KV: Final = pb.field_tag(pb.PutResponse, "prev_kv")
PUT_OPERATION: Final = pb.field_tag(pb.ResponseOp, "response_put")
TXN_SUCCEEDED: Final = pb.field_tag(pb.TxnResponse, "succeeded") + varint(True)
TXN_RESPONSES: Final = pb.field_tag(pb.TxnResponse, "responses")


def encode_message_field(tag: bytes, content: bytes) -> bytes:
    """Encode a length-delimited protobuf field that holds an encoded message."""
    return tag + varint(len(content)) + content


def is_small_response(records: list[bytes], bytes_max: int = SHORT_BYTES) -> bool:
    """
    Return whether a response with these records is small enough to encode at once.
    """
    return len(records) <= SHORT_RECORDS and sum(map(len, records)) <= bytes_max


def _encode_repeated_field(tag: bytes, records: Sequence[bytes]) -> bytes:
    parts: list[bytes] = []
    for record in records:
        parts += (tag, varint(len(record)), record)
    return b"".join(parts)


def _encode_more_and_count_fields(found: RangeResult) -> bytes:
    """Encode the ``more`` and ``count`` fields, which follow the records."""
    more = _RANGE_MORE if found.more else b""
    return more + (_RANGE_COUNT + varint(found.count) if found.count else b"")


def small_range_response(
    header: bytes, request: pb.RangeRequest, found: RangeResult
) -> bytes:
    """Encode a RangeResponse that is small enough not to block the reactor."""
    records = found.records
    if request.keys_only:
        records = [without_value(record) for record in records]
    return b"".join(
        (
            header,
            _encode_repeated_field(_RANGE_KVS, records),
            _encode_more_and_count_fields(found),
        )
    )


def range_response(
    header: bytes,
    request: pb.RangeRequest,
    found: RangeResult,
    copied_max: int = SHORT_BYTES,
) -> Generator[None, None, Encoded]:
    """Encode a RangeResponse of any size, as a generator that lets other work run."""
    content = without_value if request.keys_only else None
    tail = _encode_more_and_count_fields(found)
    return (
        yield from repeated_field_response(
            header, _RANGE_KVS, found.records, tail, content, copied_max
        )
    )


def delete_response(
    header: bytes, deleted: DeleteResult, copied_max: int = SHORT_BYTES
) -> Generator[None, None, Encoded]:
    """Encode a DeleteRangeResponse."""
    if deleted.count:
        header += _DELETE_COUNT + varint(deleted.count)
    return (
        yield from repeated_field_response(
            header, _DELETE_PREV_KVS, deleted.records, copied_max=copied_max
        )
    )


def put_response(header: bytes, put: PutResult) -> Encoded:
    """Encode a PutResponse."""
    return header if put.previous is None else record_response(header, put.previous)


def record_response(header: bytes, record: bytes) -> Encoded:
    """Encode a response whose second field is a record, without copying a large one."""
    prefix = header + PUT_PREV_KV + varint(len(record))
    if len(record) < SHARED_BYTES:
        return prefix + record
    return ChunkedMessage(
        len(prefix) + len(record), (prefix, record), chunking_bytes(1)
    )


def encode_operation_header(revision: int) -> bytes:
    """Encode the header of a transaction operation, which has only a revision."""
    return encode_message_field(HEADER, REVISION + varint(revision))


def put_only_txn_response(header: bytes, revision: int, count: int) -> bytes:
    """Encode the TxnResponse for ``count`` puts that did not request ``prev_kv``."""
    put = encode_message_field(PUT_OPERATION, encode_operation_header(revision))
    return header + TXN_SUCCEEDED + encode_message_field(TXN_RESPONSES, put) * count


def repeated_field_response(
    prefix: bytes,
    tag: bytes,
    items: Sequence[Any],
    tail: bytes = b"",
    content: Callable[[Any], bytes] | None = None,
    copied_max: int = SHORT_BYTES,
) -> Generator[None, None, Encoded]:
    """
    Encode a response with one repeated field. A large one is assembled as it is sent.

    :param prefix: the encoded fields before the list.
    :param tail: the encoded fields after the list.
    :param content: encodes one item, or None if the items are already encoded.
    :param copied_max: the size above which the items are encoded only as they are sent.
    """
    if len(items) <= SHORT_RECORDS:
        batch = _encode_items(items, content)
        total = sum(map(len, batch))
        if total <= copied_max:
            return b"".join((prefix, _encode_repeated_field(tag, batch), tail))
    size, largest_copy = len(prefix) + len(tail), 0
    for at in range(0, len(items), _STEP_RECORDS):
        batch = _encode_items(items[at : at + _STEP_RECORDS], content)
        size += sum([len(item) + 1 + len(varint(len(item))) for item in batch])
        if content is not None:
            largest_copy = max(largest_copy, *map(len, batch))
        if at + _STEP_RECORDS < len(items):
            yield
    chunks = _iter_repeated_field_chunks(prefix, tag, items, tail, content)
    return ChunkedMessage(size, chunks, chunking_bytes(len(items)) + largest_copy)


def _encode_items(
    items: Sequence[Any], content: Callable[[Any], bytes] | None
) -> Sequence[bytes]:
    return items if content is None else [content(item) for item in items]


def _iter_repeated_field_chunks(
    prefix: bytes,
    tag: bytes,
    items: Sequence[Any],
    tail: bytes,
    content: Callable[[Any], bytes] | None,
) -> Iterator[bytes]:
    """Yield the chunks of a response that has one repeated field."""
    parts = [prefix]
    size = 0
    for item in items:
        encoded: bytes = item if content is None else content(item)
        if len(encoded) >= SHARED_BYTES:
            parts += (tag, varint(len(encoded)))
            yield take_joined(parts)
            yield encoded
            size = 0
            continue
        parts += (tag, varint(len(encoded)), encoded)
        size += len(encoded)
        if size >= CHUNK_BYTES or len(parts) > 3 * _STEP_RECORDS:
            yield take_joined(parts)
            size = 0
    parts.append(tail)
    yield take_joined(parts)


def encode_nested_response(tag: bytes, response: Encoded) -> Encoded:
    """Encode a response as a field of another message, without copying a large one."""
    if isinstance(response, bytes):
        return encode_message_field(tag, response)
    prefix = tag + varint(response.size)
    chunks = chain((prefix,), response.chunks)
    return ChunkedMessage(len(prefix) + response.size, chunks, response.held_bytes)


def concatenate_fields(fields: list[Encoded], copied_max: int = SHORT_BYTES) -> Encoded:
    """Concatenate encoded fields, some of which may be chunked, into one message."""
    size = sum(map(encoded_size, fields))
    if size <= copied_max:
        return b"".join(map(join_chunks, fields))
    return ChunkedMessage(
        size,
        coalesce_chunks(chain.from_iterable(map(_iter_chunks, fields))),
        # Only one of the fields is being sent at a time.
        max(map(held_bytes, fields)) + chunking_bytes(len(fields) - 1),
    )


def _iter_chunks(field: Encoded) -> Iterable[bytes]:
    return (field,) if isinstance(field, bytes) else field.chunks
