"""
Encodes watch events, in one response or in fragments if the client requests them.

The store keeps each change already encoded, so an event only needs a short prefix.
Responses with many events are encoded lazily as the client reads them.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import lru_cache
from typing import Final

from kvd.frontend.v3.calls import (
    SHARED_BYTES,
    ChunkedMessage,
    Encoded,
    chunking_bytes,
    coalesce_chunks,
)
from kvd.store.mvcc.records import is_deletion, mod_revision_of
from kvd.store.protobuf.messages import Event, WatchResponse, field_tag
from kvd.store.protobuf.wire import varint, varint_size

RESPONSE_BYTES: Final = 2 << 20
"""
Maximum size of a multi-revision response. Many clients reject messages over 4 MiB.
"""

_SHARED_EVENTS: Final = 4
_STEP_EVENTS: Final = 512
_FRAGMENT: Final = field_tag(WatchResponse, "fragment") + varint(True)
_EVENTS: Final = field_tag(WatchResponse, "events")
_KV: Final = field_tag(Event, "kv")
_PREV_KV: Final = field_tag(Event, "prev_kv")


@lru_cache(_SHARED_EVENTS)
def encode_event(change: bytes, before: bytes | None) -> bytes:
    """
    Encode a change as an ``events`` field, with ``prev_kv`` if ``before`` is given.

    The result is cached, because many watchers receive the same change in succession.
    """
    event = change
    if not is_deletion(change):
        event = b"".join((_KV, varint(len(change)), change))
    if before is not None:
        event += b"".join((_PREV_KV, varint(len(before)), before))
    return b"".join((_EVENTS, varint(len(event)), event))


class _ResponseSplitter:
    """
    Splits a watcher's events into responses, based on their encoded sizes.

    A response ends at a revision boundary before it exceeds ``RESPONSE_BYTES``. A
    single larger revision stays whole, unless the client requested fragments.

    :ivar parts: for each response, the start and end positions of its events, its size,
        and whether it is a fragment that continues in the next response.
    """

    def __init__(self, fragment_bytes_max: float) -> None:
        self.parts: list[tuple[int, int, int, bool]] = []
        self._fragment_bytes_max = fragment_bytes_max
        self._count = 0  # number of events added so far
        # The index of the first event in the response being built, and that response's
        # size.
        self._first = self._size = 0
        # The revision whose events are being added, and the event count and response
        # size at the start of that revision.
        self._revision = self._before = self._size_before = 0

    def add(self, change: bytes, size: int) -> None:
        """Add an event whose encoded size is ``size`` bytes."""
        revision = mod_revision_of(change)
        if revision != self._revision:
            self._revision = revision
            self._before, self._size_before = self._count, self._size
        if self._size + size > RESPONSE_BYTES and self._before > self._first:
            self._end_response(self._before, self._size_before, is_fragment=False)
        if self._size and self._size + size > self._fragment_bytes_max:
            self._end_response(self._count, self._size, is_fragment=True)
        self._count += 1
        self._size += size

    def finish(self) -> list[tuple[int, int, int, bool]]:
        """Complete the last response, and return all responses."""
        self._end_response(self._count, self._size, is_fragment=False)
        return self.parts

    def _end_response(self, end: int, size: int, *, is_fragment: bool) -> None:
        self.parts.append((self._first, end, size, is_fragment))
        self._first = end
        self._size -= size


def split_into_responses(
    encode_prefix: Callable[[int], bytes],
    revision: int,
    changes: list[bytes],
    record_before: Callable[[bytes], bytes | None] | None,
    fragment_bytes_max: float,
) -> Generator[None, None, list[Encoded]]:
    """
    Split a large list of changes into watch responses, yielding between steps.

    Only the sizes are computed here. Events are encoded as the client reads them, so a
    million deletions sent to a thousand watchers are not held in memory a thousand
    times.

    :param encode_prefix: encodes the fields before the events, given a revision.
    :param revision: the revision up to which the watcher is synced after the last
        response.
    :param record_before: looks up ``prev_kv``, or None if the client did not request
        it.
    """
    before: list[bytes | None] = []
    splitter = _ResponseSplitter(fragment_bytes_max)
    for at, change in enumerate(changes):
        if record_before is not None:
            before.append(record_before(change))
        splitter.add(change, _event_size(change, before[at] if before else None))
        if not (at + 1) % _STEP_EVENTS:
            yield
    responses: list[Encoded] = []
    for first, end, size, is_fragment in splitter.finish():
        last = revision if end == len(changes) else mod_revision_of(changes[end - 1])
        part_prefix = (
            encode_prefix(last) + _FRAGMENT if is_fragment else encode_prefix(last)
        )
        chunks = _EventChunks(part_prefix, changes, before, first, end)
        held_bytes = chunking_bytes(end - first)
        responses.append(ChunkedMessage(len(part_prefix) + size, chunks, held_bytes))
    return responses


def _event_size(change: bytes, before: bytes | None) -> int:
    size = len(change) if is_deletion(change) else _field_size(len(change))
    return _field_size(size + (0 if before is None else _field_size(len(before))))


def _field_size(size: int) -> int:
    return 1 + varint_size(size) + size


class _EventChunks:
    """The chunks of one watch response, which can be iterated more than once."""

    def __init__(
        self,
        prefix: bytes,
        changes: list[bytes],
        before: list[bytes | None],
        first: int,
        end: int,
    ) -> None:
        self._prefix: Final = prefix
        self._changes: Final = changes
        self._before: Final = before
        self._first: Final = first
        self._end: Final = end

    def __iter__(self) -> Iterator[bytes]:
        return coalesce_chunks(self._iter_parts())

    def _iter_parts(self) -> Iterator[bytes]:
        yield self._prefix
        for at in range(self._first, self._end):
            change = self._changes[at]
            before = self._before[at] if self._before else None
            if len(change) + len(before or b"") < SHARED_BYTES:
                yield encode_event(change, before)
            else:
                yield from _event_parts(change, before)


def _event_parts(change: bytes, before: bytes | None) -> list[bytes]:
    """Return the output of :func:`encode_event` in parts, without copying records."""
    parts = [change] if is_deletion(change) else [_KV, varint(len(change)), change]
    if before is not None:
        parts += (_PREV_KV, varint(len(before)), before)
    return [_EVENTS, varint(sum(map(len, parts))), *parts]
