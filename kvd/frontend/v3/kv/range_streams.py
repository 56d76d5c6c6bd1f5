"""etcd 3.7's RangeStream method, which returns a range in several responses."""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import encoded_size
from kvd.frontend.v3.incremental_stream import IncrementalResponseStream, ResponseSteps
from kvd.frontend.v3.kv.responses import (
    encode_nested_response,
    range_response,
)
from kvd.frontend.v3.kv.validation import check_range
from kvd.frontend.v3.long_responses import AutoReleasedMemory, attach_memory
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.ranges import RangeResult, has_revision_filter, needs_sorting
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf.messages import RangeRequest, RangeStreamResponse, field_tag

_RANGE_RESPONSE: Final = field_tag(RangeStreamResponse, "range_response")
FIRST_RECORDS: Final = 10
"""
Number of records in the first chunk. Later chunks double or halve the count to approach
the target size.
"""


def validate_stream_request(request: RangeRequest) -> None:
    """
    Validate a streaming range request.

    :raises RequestRejected: the range is invalid, or has a sort order or filters, which
        etcd does not stream. A sort target alone is accepted.
    """
    check_range(request)
    if request.sort_order != RangeRequest.NONE and needs_sorting(request):
        raise RequestRejected(rpc_errors.STREAM_SORT)
    if has_revision_filter(request):
        raise RequestRejected(rpc_errors.STREAM_FILTER)


@attrs.define(eq=False, slots=False)
class RangeStream(IncrementalResponseStream):
    """
    Streams the result of one range request as a series of responses (chunks).

    :param find: evaluates the range. It returns the header for the last chunk, the
        records, and the memory that retains them.
    :param chunk_bytes: approximate size of a chunk, which has at least one record.
    """

    _find: Callable[
        [RangeRequest], Deferred[tuple[tuple[bytes, RangeResult], AutoReleasedMemory]]
    ]
    _chunk_bytes: int

    def prepare_responses(self, request: RangeRequest) -> Deferred[ResponseSteps]:
        """
        Validate and evaluate the range request, and return a generator that sends it.
        """
        validate_stream_request(request)
        return self._find(request).addCallback(partial(self._send_chunks, request))

    def _send_chunks(
        self,
        request: RangeRequest,
        result: tuple[tuple[bytes, RangeResult], AutoReleasedMemory],
    ) -> Iterator[None]:
        """
        Send the records in chunks. Their memory is released once all are sent.
        """
        (header, found), memory = result
        at, count = 0, FIRST_RECORDS
        while True:
            batch = self._records_for_next_chunk(found.records, at, count)
            at += len(batch)
            if at == len(found.records):
                break
            size = yield from self._send(
                b"", request, RangeResult(batch, 0, False), memory
            )
            if len(batch) == count and 2 * size <= self._chunk_bytes:
                count *= 2
            elif size > self._chunk_bytes:
                count = max(count // 2, 1)
            yield
        last = RangeResult(batch, found.count, found.more)
        yield from self._send(header, request, last, memory)

    def _send(
        self,
        header: bytes,
        request: RangeRequest,
        chunk: RangeResult,
        memory: AutoReleasedMemory,
    ) -> Generator[None, None, int]:
        """
        Send one response, and return its size.

        A large response copies its records from the store only as the client reads it.
        """
        response = yield from range_response(header, request, chunk)
        self._outlet.send(
            encode_nested_response(_RANGE_RESPONSE, attach_memory((response, memory)))
        )
        return encoded_size(response)

    def _records_for_next_chunk(
        self, records: list[bytes], at: int, count: int
    ) -> list[bytes]:
        """Return up to ``count`` records from position ``at`` that fit in one chunk."""
        batch: list[bytes] = []
        size = 0
        for record in records[at : at + count]:
            size += len(record)
            if batch and size > self._chunk_bytes:
                break
            batch.append(record)
        return batch
