"""Encodes the responses to requests for keys; long ones in steps, and without a copy."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from kvd.frontend.v3.calls import (
    PIECE_BYTES,
    Encoded,
    LongMessage,
    joined,
    pieces_of,
    size_of,
)
from kvd.store.mvcc.messages import RangeRequest
from kvd.store.mvcc.ranges import Found
from kvd.store.mvcc.records import varint, without_value
from kvd.store.mvcc.results import Deleted, Put

SHORT_RECORDS: Final = 1024
SHORT_BYTES: Final = 256 << 10
"""Size of records above which a response takes several turns, as above ``SHORT_RECORDS``."""

_STEP_RECORDS: Final = 512


def field(tag: bytes, content: bytes) -> bytes:
    """Encode a field that holds a message."""
    return tag + varint(len(content)) + content


def is_short(records: list[bytes]) -> bool:
    """True if a response with these records may be made at once."""
    return len(records) <= SHORT_RECORDS and sum(map(len, records)) <= SHORT_BYTES


def _fields(tag: bytes, records: Sequence[bytes]) -> bytes:
    parts: list[bytes] = []
    for record in records:
        parts += (tag, varint(len(record)), record)
    return b"".join(parts)


def _range_end(found: Found) -> bytes:
    """Encode ``more`` and ``count``, which stand behind the records."""
    more = b"\x18\x01" if found.more else b""
    return more + (b"\x20" + varint(found.count) if found.count else b"")


def short_range_response(header: bytes, request: RangeRequest, found: Found) -> bytes:
    """Encode a RangeResponse whose records are few."""
    records = found.records
    if request.keys_only:
        records = [without_value(record) for record in records]
    return b"".join((header, _fields(b"\x12", records), _range_end(found)))


def range_response(
    header: bytes, request: RangeRequest, found: Found
) -> Generator[None, None, Encoded]:
    """Encode any RangeResponse."""
    content = without_value if request.keys_only else None
    tail = _range_end(found)
    return (yield from list_response(header, b"\x12", found.records, tail, content))


def delete_response(header: bytes, deleted: Deleted) -> Generator[None, None, Encoded]:
    """Encode a DeleteRangeResponse."""
    if deleted.count:
        header += b"\x10" + varint(deleted.count)
    return (yield from list_response(header, b"\x1a", deleted.records))


def put_response(header: bytes, put: Put) -> bytes:
    """Encode a PutResponse."""
    if put.previous is None:
        return header
    return header + field(b"\x12", put.previous)


def plain_puts_response(header: bytes, revision: int, count: int) -> bytes:
    """Encode the TxnResponse to ``count`` puts that asked for no record."""
    put = field(b"\x12", field(b"\x0a", b"\x18" + varint(revision)))
    return header + b"\x10\x01" + field(b"\x1a", put) * count


def list_response(
    head: bytes,
    tag: bytes,
    items: Sequence[Any],
    tail: bytes = b"",
    content: Callable[[Any], bytes] | None = None,
) -> Generator[None, None, Encoded]:
    """
    Encode a response with one repeated field; a long one is put together as it is sent.

    :param head: the fields before those of the list; ``tail``: those behind.
    :param content: encodes what the field of an item holds; None: the item itself.
    """
    if len(items) <= SHORT_RECORDS:
        some = _contents(items, content)
        if sum(map(len, some)) <= SHORT_BYTES:
            return b"".join((head, _fields(tag, some), tail))
    size = len(head) + len(tail)
    for at in range(0, len(items), _STEP_RECORDS):
        some = _contents(items[at : at + _STEP_RECORDS], content)
        size += sum([len(each) + 1 + len(varint(len(each))) for each in some])
        yield
    return LongMessage(size, _pieces(head, tag, items, tail, content))


def _contents(
    items: Sequence[Any], content: Callable[[Any], bytes] | None
) -> Sequence[bytes]:
    return items if content is None else [content(each) for each in items]


def _pieces(
    head: bytes,
    tag: bytes,
    items: Sequence[Any],
    tail: bytes,
    content: Callable[[Any], bytes] | None,
) -> Iterator[bytes]:
    parts = [head]
    size = 0
    for each in items:
        held: bytes = each if content is None else content(each)
        parts += (tag, varint(len(held)), held)
        size += len(held)
        if size >= PIECE_BYTES or len(parts) > 3 * _STEP_RECORDS:
            yield b"".join(parts)
            parts = []
            size = 0
    parts.append(tail)
    yield b"".join(parts)


def nested(tag: bytes, response: Encoded) -> Encoded:
    """Encode a field that holds a response, without a copy of a long one."""
    if isinstance(response, bytes):
        return field(tag, response)
    head = tag + varint(response.size)
    pieces = chain((head,), response.pieces)
    return LongMessage(len(head) + response.size, pieces, is_nested=True)


def in_a_row(fields: list[Encoded]) -> Encoded:
    """Make one message of fields, some of which may be long."""
    size = sum(map(size_of, fields))
    if size <= SHORT_BYTES:
        return b"".join(map(joined, fields))
    return LongMessage(
        size, pieces_of(chain.from_iterable(map(_parts_of, fields))), is_nested=True
    )


def _parts_of(field: Encoded) -> Iterable[bytes]:
    return (field,) if isinstance(field, bytes) else field.pieces
