"""The Snapshot RPC, which streams a bbolt copy of the store for etcd's tools."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator, Iterator
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.incremental_stream import IncrementalResponseStream
from kvd.frontend.v3.long_responses import AutoReleasedMemory
from kvd.store.bbolt.bolt_file import BoltFile
from kvd.store.mvcc.rpc_errors import Rejection, Status
from kvd.store.protobuf.messages import SnapshotRequest, SnapshotResponse

_TOO_SLOW: Final = Rejection(
    Status.DEADLINE_EXCEEDED, "etcdserver: the snapshot took more than an hour"
)
BLOB_BYTES: Final = 32 << 10
SECONDS_MAX: Final = 3600
"""Timeout for a snapshot, which keeps compacted history in memory while it runs."""

# An export holds a batch of pages, and an index entry for each page of the file.
_BATCH_BYTES: Final = 2 << 20
_INDEX_DIVISOR: Final = 32


@attrs.define(eq=False, slots=False)
class SnapshotStream(IncrementalResponseStream):
    """
    Streams a database file in chunks, followed by its SHA-256 checksum.

    It waits for its memory like any large response.

    :param database: starts the copy.
    :param track: receives a Deferred that fires when the call ends. If the Deferred
        that it returns fails, the call is aborted.
    """

    _database: Callable[[], BoltFile]
    _context: ServiceContext
    _track: Callable[[Deferred[None]], Deferred[None]]
    _finished: Deferred[None] = attrs.field(factory=Deferred, init=False)
    # The timer that aborts a slow snapshot, or None if none is in progress.
    _time_limit: IDelayedCall | None = attrs.field(default=None, init=False)

    # The request is ignored, because SnapshotRequest has no fields.
    def prepare_responses(self, request: SnapshotRequest) -> Deferred[Iterator[None]]:  # noqa: ARG002
        """Start the export, and fire with a generator that sends it."""
        size = _BATCH_BYTES + self._context.store.size // _INDEX_DIVISOR
        measured = self._context.long_responses.evaluate_within_budget(
            size, self._start
        )
        return measured.addCallback(lambda result: self._send_file(*result))

    def _start(self) -> Generator[None, None, BoltFile]:
        file = self._database()
        clock = self._context.clock
        self._time_limit = clock.callLater(SECONDS_MAX, self.end, _TOO_SLOW)
        self._track(self._finished).addErrback(self._on_failure)
        yield from file.compute_layout()
        return file

    def stop(self) -> None:
        """Stop the export and cancel its timeout, because the call has ended."""
        super().stop()
        limit, self._time_limit = self._time_limit, None
        if limit is not None and limit.active():
            limit.cancel()
        if not self._finished.called:
            self._finished.callback(None)

    def _send_file(self, file: BoltFile, _memory: AutoReleasedMemory) -> Iterator[None]:
        """
        Send the database file in equal-sized messages, yielding after each batch of
        pages.

        The last message of the file may be shorter.
        """
        left, unsent, checksum = file.size, b"", hashlib.sha256()
        for pages in file.pages():
            data = unsent + pages
            whole = len(data) - len(data) % BLOB_BYTES
            for at in range(0, whole, BLOB_BYTES):
                blob = data[at : at + BLOB_BYTES]
                left -= BLOB_BYTES
                checksum.update(blob)
                self._send(SnapshotResponse(remaining_bytes=left, blob=blob))
            unsent = data[whole:]
            yield
        if unsent:
            checksum.update(unsent)
            self._send(SnapshotResponse(blob=unsent))
        self._send(SnapshotResponse(blob=checksum.digest()))

    def _send(self, response: SnapshotResponse) -> None:
        self._outlet.send(response.SerializeToString())
