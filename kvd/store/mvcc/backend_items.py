"""The changes of the store by the names that etcd has for them on its disk."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from heapq import merge
from itertools import chain
from typing import Final, TypeAlias

from kvd.store.mvcc.change_log import iter_changes
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.messages import KeyValue
from kvd.store.mvcc.ranges import RECORD_BYTES, STEP_BYTES, record_batches
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.mvcc.revision_pins import RevisionPin
from kvd.store.mvcc.store import Store

REVISION_KEY: Final = struct.Struct(">QcQ")
"""Revision, an underscore, and place; a deletion has one byte more."""

Item: TypeAlias = tuple[bytes, bytes]
"""A name and a value: revision and place of a change, and the record that it has left."""


def stored_items(
    store: Store,
    revision: int,
    pin: RevisionPin,  # noqa: ARG001 -- it lives as long as the steps
    *,
    compacted: int,
    live_at: int,
) -> Iterator[list[Item]]:
    """
    Yield the changes up to a revision that are left after a compaction; both are held.

    They come in the order of their names, in steps of about 1 ms; a step may have none.

    :param compacted: the store's compacted revision when it was held.
    :param live_at: a revision: of the changes up to ``compacted``, those that were live then are
        left.
    """
    first = store.log.first
    older: list[list[tuple[int, int, bytes]]] = []
    # Changes at or before the compaction that were live.
    current: set[tuple[int, bytes]] = set()
    for batch in record_batches(store, live_at, EVERYTHING):
        run = []
        for record in batch:
            modified = mod_revision_of(record)
            if modified < first:
                sub_revision = store.sub_revisions.get(key_of(record)) or 0
                run.append((modified, sub_revision, record))
            elif modified <= compacted:
                current.add((modified, key_of(record)))
        older.append(sorted(run))
        yield []
    items: list[Item] = []
    budget = STEP_BYTES
    for modified, sub_revision, change in chain(
        _assign_sub_revisions(older), iter_logged_changes(store, first, revision)
    ):
        if not first <= modified <= compacted or (modified, key_of(change)) in current:
            items.append(_encode_item(modified, sub_revision, change))
        budget -= len(change) + RECORD_BYTES
        if budget < 0:
            yield items
            items = []
            budget = STEP_BYTES
    yield items


def _assign_sub_revisions(
    runs: list[list[tuple[int, int, bytes]]],
) -> Iterator[tuple[int, int, bytes]]:
    """Merge sorted runs, numbering the records whose place an import has discarded."""
    last_modified = last_sub_revision = 0
    for modified, sub_revision, record in merge(*runs):
        last_sub_revision = (
            max(sub_revision, last_sub_revision + 1)
            if modified == last_modified
            else sub_revision
        )
        last_modified = modified
        yield modified, last_sub_revision, record


def iter_logged_changes(
    store: Store, first: int, last: int
) -> Iterator[tuple[int, int, bytes]]:
    """Yield the changes of some revisions of the log, with revisions and places."""
    for modified in range(first, last + 1):
        for sub_revision, change in enumerate(iter_changes(store.log.at(modified))):
            yield modified, sub_revision, change


def _encode_item(revision: int, sub_revision: int, change: bytes) -> Item:
    name = REVISION_KEY.pack(revision, b"_", sub_revision)
    if is_deletion(change):
        return name + b"t", KeyValue(key=key_of(change)).SerializeToString()
    return name, change
