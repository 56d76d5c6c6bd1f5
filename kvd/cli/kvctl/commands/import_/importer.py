"""Writes the records of an export file to a store, idempotently."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum
from typing import Final

import attrs

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.apis.gateway import as_bytes
from kvd.cli.kvctl.connection.library import library_error
from kvd.cli.kvctl.errors import BAD_ARGUMENTS, SERVER_ERROR, CommandError
from kvd.cli.kvctl.transfer.clients import ClusterClients, run_concurrently
from kvd.cli.kvctl.transfer.records import Header, Record
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client import ClientError
from kvd.client.v2 import NotADirectory, NotAFile

NOTES_MAX: Final = 20


class ImportOutcome(Enum):
    """The result of importing one record."""

    CREATED = "created"
    REPLACED = "replaced"
    UNCHANGED = "unchanged"
    SKIPPED = "skipped"
    CONFLICT = "in conflict"
    LEFT_OUT = "left out"


class _FileLeases(LeaseMirror):
    """Grants the leases of an export file, with the TTLs that remained back then."""

    def __init__(self, target: ClusterClients) -> None:
        super().__init__(target, target)
        self.ttls: dict[int, int] = {}

    async def source_ttl(self, lease_id: int) -> int:
        return max(1, self.ttls[lease_id])


@attrs.define(eq=False, kw_only=True)
class Importer:
    """
    Writes an export file's records to a cluster, and counts the outcomes.

    :param prefix: replaces the exported prefix in each key.
    :param otherwise: the outcome for a key that exists with other content:
        ``REPLACED``, ``SKIPPED`` or ``CONFLICT``.
    :param lossy: True to also write records that are marked as lossy.
    :param dry: True to determine the outcomes without writing.
    :ivar notes: messages about the first ``NOTES_MAX`` conflicting or omitted records.
    """

    _clients: ClusterClients
    _header: Header
    _prefix: str
    _otherwise: ImportOutcome = ImportOutcome.CONFLICT
    _lossy: bool = False
    _dry: bool = False
    counts: Counter[ImportOutcome] = attrs.field(factory=Counter, init=False)
    notes: list[str] = attrs.field(factory=list, init=False)
    _leases: _FileLeases = attrs.field(init=False)
    _store: V2Store | V3Store = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        clients, self._leases = self._clients, _FileLeases(self._clients)
        is_v2 = self._header.api == "2"
        self._store = V2Store(clients) if is_v2 else V3Store(clients, self._leases)

    async def run(
        self,
        records: Iterable[tuple[int, Record]],
        *,
        jobs: int,
        ordered: bool,
        advance: Callable[[int], object],
    ) -> None:
        """
        Import all records. Writes in flight are always awaited, even after an error.

        :param records: pairs of line number and record.
        :param jobs: the maximum number of concurrent writes.
        :param ordered: True to write a key only after the older keys that precede it.
        :param advance: called with the number of completed records.
        :raises CommandError: if a record conflicts with a key, or cannot be written.
        """
        group: list[tuple[int, Record]] = []
        previous = Record(b"", None)
        for number, record in records:
            is_newer = record.revisions.created != previous.revisions.created
            # A directory with a TTL must be created before the keys inside it.
            is_barrier = self._store.is_directory(previous) and previous.ttl is not None
            if is_barrier or (ordered and is_newer) or len(group) == jobs:
                await run_concurrently(group, self._import_line, jobs)
                advance(self.counts.total())
                group = []
            group.append((number, record))
            previous = record
        await run_concurrently(group, self._import_line, jobs)

    async def _import_line(self, line: tuple[int, Record]) -> None:
        number, record = line
        record = self._translate(record)
        where = printable(f"line {number}: {record.key.decode(errors='replace')}")
        try:
            outcome = await self._import_record(record)
        except ClientError as error:
            failure = library_error(error, SERVER_ERROR)
            text = "\n".join(map(printable, failure.text.split("\n")))
            raise CommandError(f"{where}: {text}", SERVER_ERROR, failure.hint) from None
        self.counts[outcome] += 1
        is_conflict = outcome is ImportOutcome.CONFLICT
        if is_conflict and self._otherwise is outcome and not self._dry:
            problem = f"{where} already exists with different content"
            raise CommandError(problem, BAD_ARGUMENTS, "use --overwrite or --skip")
        if is_conflict or outcome is ImportOutcome.LEFT_OUT:
            self.notes.append(f"{where}: {outcome.value}")
            del self.notes[NOTES_MAX:]

    def _translate(self, record: Record) -> Record:
        """
        Return a record with the key and lease ID that it gets in the cluster.

        The ID is derived from the export and the prefix. Keys that shared a lease still
        share one, and a resumed import reuses it.
        """
        source, prefix = as_bytes(self._header.prefix), as_bytes(self._prefix)
        if self._header.api == "2":
            source, prefix = source.rstrip(b"/"), prefix.rstrip(b"/")
        lease = 0
        if record.lease:
            seed = as_bytes(f"{record.lease:016x} {self._header.index} {self._prefix}")
            lease = int.from_bytes(hashlib.sha256(seed).digest()[:8], "big") >> 1
            self._leases.ttls[lease] = record.ttl or 0
        key = prefix + record.key.removeprefix(source)
        return attrs.evolve(record, key=key, lease=lease)

    async def _import_record(self, record: Record) -> ImportOutcome:
        if record.lossy and not self._lossy:
            return ImportOutcome.LEFT_OUT
        store = self._store
        # These errors count as conflicts: a directory was just created at this key, or
        # a parent of the key is not a directory.
        with suppress(NotAFile, NotADirectory):
            existing = await (
                store.find(record.key) if self._dry else store.create(record)
            )
            if existing is None:
                return ImportOutcome.CREATED
            if await self._has_same_content(record, existing):
                return ImportOutcome.UNCHANGED
            # Never delete a directory in order to write a key in its place.
            may_replace = existing.key != record.key + b"/"
            if self._otherwise is ImportOutcome.REPLACED and may_replace:
                if not self._dry:
                    await store.replace(record, existing)
                return ImportOutcome.REPLACED
        is_skipped = self._otherwise is ImportOutcome.SKIPPED
        return ImportOutcome.SKIPPED if is_skipped else ImportOutcome.CONFLICT

    async def _has_same_content(self, record: Record, existing: Record) -> bool:
        if (record.key, record.is_permanent) != (existing.key, existing.is_permanent):
            return False
        if record.value != existing.value:
            return False
        if not (existing.lossy and isinstance(self._store, V2Store)):
            return True
        # The v2 API replaces invalid UTF-8 in its responses, so the value that was read
        # may be inexact. Let the server compare the stored bytes instead.
        return self._dry or not record.value or await self._store.has_value(record)
