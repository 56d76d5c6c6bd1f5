"""Writes the keys of an export file to a cluster, one at a time and idempotently."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from enum import Enum
from threading import local
from typing import TypeAlias

import attrs

from kvd.cli.kvctl.errors import KeysApiError
from kvd.cli.kvctl.gateway import as_bytes
from kvd.cli.kvctl.move.keyspaces import V2Keyspace, V3Keyspace
from kvd.cli.kvctl.move.records import Header, Record, encode_with_replacement
from kvd.errors import ErrorCode

Keyspace: TypeAlias = V2Keyspace | V3Keyspace


class ImportOutcome(Enum):
    """The result of importing one record."""

    CREATED = "created"
    REPLACED = "replaced"
    UNCHANGED = "unchanged"
    SKIPPED = "skipped"
    CONFLICT = "in conflict"
    LEFT_OUT = "left out"


@attrs.frozen
class RecordWriter:
    """
    Writes an export file's records to a cluster. It is thread-safe.

    :param connect: creates the keyspace for one thread.
    :param prefix: replaces the exported prefix in each key.
    :param otherwise: the outcome for a key that exists with other content:
        ``REPLACED``, ``SKIPPED`` or ``CONFLICT``.
    :param lossy: True to also write records that are marked as lossy.
    :param dry: True to determine the outcomes without writing.
    """

    _connect: Callable[[], Keyspace]
    _header: Header
    _prefix: str
    _otherwise: ImportOutcome
    _lossy: bool = attrs.field(default=False, kw_only=True)
    _dry: bool = attrs.field(default=False, kw_only=True)
    _thread_local: local = attrs.field(factory=local, init=False)

    def target_key(self, record: Record) -> bytes:
        """Return the key in the target cluster to which an exported key is written."""
        source, prefix = as_bytes(self._header.prefix), as_bytes(self._prefix)
        if self._header.api == "2":
            source, prefix = source.rstrip(b"/"), prefix.rstrip(b"/")
        return prefix + record.key.removeprefix(source)

    def put(self, record: Record) -> ImportOutcome:
        """
        Write one record.

        :raises KeysApiError: if the v2 API rejects it for a reason other than a
            conflict.
        :raises ClusterError: for any other rejection, or if no endpoint responds.
        """
        if record.lossy and not self._lossy:
            return ImportOutcome.LEFT_OUT
        if not hasattr(self._thread_local, "keyspace"):
            self._thread_local.keyspace = self._connect()
        moved = attrs.evolve(
            record, key=self.target_key(record), lease=self._target_lease_id(record)
        )
        return self._put(self._thread_local.keyspace, moved)

    def _put(self, keyspace: Keyspace, record: Record) -> ImportOutcome:
        try:
            existing = (
                keyspace.find(record.key) if self._dry else keyspace.create(record)
            )
            if existing is None:
                return ImportOutcome.CREATED
            if self._has_same_content(keyspace, record, existing):
                return ImportOutcome.UNCHANGED
            # Never delete a directory in order to write a key in its place.
            may_replace = existing.key != record.key + b"/"
            if self._otherwise is ImportOutcome.REPLACED and may_replace:
                if not self._dry:
                    keyspace.replace(record, existing)
                return ImportOutcome.REPLACED
        # These errors count as conflicts: a directory was just created at this key, or
        # a parent of the key is not a directory.
        except KeysApiError as error:
            if error.code not in {ErrorCode.NOT_A_FILE, ErrorCode.NOT_A_DIRECTORY}:
                raise
        is_skipped = self._otherwise is ImportOutcome.SKIPPED
        return ImportOutcome.SKIPPED if is_skipped else ImportOutcome.CONFLICT

    def _has_same_content(
        self, keyspace: Keyspace, record: Record, existing: Record
    ) -> bool:
        if (record.key, record.is_permanent) != (existing.key, existing.is_permanent):
            return False
        if not existing.lossy or not isinstance(keyspace, V2Keyspace):
            return record.value == existing.value
        value = record.value or b""
        if (
            encode_with_replacement(value.decode(errors="surrogateescape"))
            != existing.value
        ):
            return False
        # The v2 API replaces invalid UTF-8 in its responses, so the value that was read
        # may be inexact. Let the server compare the stored bytes instead.
        return self._dry or not value or keyspace.has_value(record)

    def _target_lease_id(self, record: Record) -> int:
        """
        Return the target's lease ID for a record, or 0 if it has no lease.

        The ID is derived from the export and the prefix. Keys that shared a lease still
        share one, and a resumed import reuses it.
        """
        if not record.lease:
            return 0
        seed = as_bytes(f"{record.lease:016x} {self._header.index} {self._prefix}")
        return int.from_bytes(hashlib.sha256(seed).digest()[:8], "big") >> 1
