"""
Streams a member's complete state, or its checksum, for ``kvctl backup``.

A response consists of lines: a JSON header, the data in base64, and ``end``.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from typing import Final
from weakref import WeakSet

from kvd.errors import Unavailable
from kvd.frontend.client_port import ClientPort
from kvd.frontend.v3.pinned_reads import RevisionPinningReads
from kvd.net.http.common_responses import plain_error
from kvd.net.http.exchange import (
    AnyResponse,
    BodySink,
    Request,
    Response,
    StreamedResponse,
)
from kvd.net.http.long_responses import BodyWriter
from kvd.replica.archive.source import BackupSource
from kvd.replica.archive.stores import ArchiveError
from kvd.replica.archive.uploader import Uploader
from kvd.store.state_machine import ChecksumSteps

# A backup stream keeps compacted history in memory, so both the number of streams and
# their duration are limited.
STREAMS_MAX: Final = 4
SECONDS_MAX: Final = 3600.0
_HELD_BYTES: Final = 1 << 20
_HEADERS: Final = b"Cache-Control: no-store\r\nContent-Type: text/plain\r\n"


class BackupApi:
    """Serves the routes below ``/backup`` to root users."""

    def __init__(
        self, port: ClientPort, source: BackupSource, uploader: Uploader | None
    ) -> None:
        self._port = port
        self._source = source
        self._uploader = uploader
        self._streams: WeakSet[Iterator[bytes]] = WeakSet()

    async def handle(self, request: Request, *, is_checksum: bool) -> AnyResponse:
        """Capture a state that includes every acknowledged write, and stream it."""
        source = self._source
        try:
            # Apply all committed entries before checking permissions, in case
            # authentication has just been enabled.
            await source.node.read_index()
            if not await self._port.is_from_root(request):
                return plain_error(401, "a backup needs a user with the root role")
            point = await source.current_restore_point()
        except Unavailable as error:
            return plain_error(503, str(error))
        if len(self._streams) >= STREAMS_MAX:
            return plain_error(429, "too many backups are in progress")
        applier = source.applier
        lines = self._iter_backup_lines(
            {"cluster_id": source.node.cluster_id, "point": point._asdict()},
            _checksum_chunks(applier.checksum()) if is_checksum else applier.snapshot(),
        )
        self._streams.add(lines)
        writer = partial(self._start_writing, lines)
        return StreamedResponse(200, _HEADERS, writer, cors=False)

    async def take_over(self, request: Request) -> AnyResponse:
        """Hand the archive over to this cluster."""
        try:
            await self._source.node.read_index()
            if not await self._port.is_from_root(request):
                return plain_error(401, "a handover needs a user with the root role")
            if self._uploader is None:
                return plain_error(409, "this member has no backup-url")
            await self._uploader.take_over()
        except Unavailable as error:
            return plain_error(503, str(error))
        except ArchiveError as error:
            return plain_error(409, str(error))
        return Response(200, _HEADERS, b"this cluster owns the archive\n", cors=False)

    def _start_writing(self, lines: Iterator[bytes], outlet: BodySink) -> BodyWriter:
        """
        Stream a backup to the client.

        A running backup keeps compaction from freeing old revisions. It is aborted if
        writes need their space.
        """
        port, source = self._port, self._source
        writer = BodyWriter(port.admission, lines, outlet, held_bytes=_HELD_BYTES)
        pinned = RevisionPinningReads(source.v3, source.clock)
        pinned.track_export(writer.stopped).addErrback(lambda _: outlet.abort())
        return writer

    def _iter_backup_lines(
        self, header: object, chunks: Iterator[bytes]
    ) -> Iterator[bytes]:
        clock = self._source.clock
        deadline = clock.seconds() + SECONDS_MAX
        yield json.dumps(header).encode() + b"\n"
        for chunk in chunks:
            if clock.seconds() > deadline:
                return
            yield b64encode(chunk) + b"\n"
        yield b"end\n"


def _checksum_chunks(steps: ChecksumSteps) -> Iterator[bytes]:
    """Yield empty chunks while the checksum is being computed, then the checksum."""
    try:
        while True:
            next(steps)
            yield b""
    except StopIteration as done:
        yield done.value
