"""Checksums of the store: etcd's HashKV, and the one by which members compare themselves."""

from __future__ import annotations

from collections.abc import Generator
from zlib import crc32

from google_crc32c import extend

from kvd.store.mvcc.backend_items import logged, stored_items
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.ranges import RECORD_BYTES, STEP_BYTES, batches
from kvd.store.mvcc.revision_pins import Hold
from kvd.store.mvcc.store import Store
from kvd.store.state_machine import Checking


def hash_kv(
    store: Store, revision: int, hold: Hold
) -> Generator[None, None, tuple[int, int]]:
    """
    Compute etcd's HashKV of a revision that is held.

    :returns: the checksum, and the revision up to which the store was compacted.
    """
    compacted = store.compacted_revision
    crc = extend(0, b"key")
    items = stored_items(store, revision, hold, compacted=compacted, live_at=revision)
    for batch in items:
        for name, value in batch:
            crc = extend(extend(crc, name), value)
        yield
    return crc, compacted


def checking(store: Store, head: bytes, hold: Hold) -> Checking:
    """
    Compute a checksum of the store as it is now.

    It does not depend on how far this member has got with removing what was compacted.

    :param head: an encoding of the rest of the state, which is not keys.
    """
    revision, compacted = store.revision, store.compacted_revision
    return _checking(store, revision, compacted, head, hold)


def _checking(
    store: Store,
    revision: int,
    compacted: int,
    head: bytes,
    hold: Hold,  # noqa: ARG001 -- it lives as long as the steps
) -> Checking:
    crc = crc32(head)
    total = 0
    room = STEP_BYTES
    for batch in batches(store, revision, EVERYTHING):
        for record in batch:
            crc = crc32(record, crc)
            room -= len(record) + RECORD_BYTES
            total += 1
            if room < 0:
                room = STEP_BYTES
                yield
        # Records of an older revision take longer to find, even if none is found: end the step.
        if revision != store.revision:
            yield
    for _, _, change in logged(store, max(compacted + 1, store.log.first), revision):
        crc = crc32(change, crc)
        room -= len(change) + RECORD_BYTES
        if room < 0:
            room = STEP_BYTES
            yield
    return b"%d %d %d %x" % (revision, compacted, total, crc)
