"""
Stores the v2 keys and accounts in a bucket of an etcd database that etcd ignores.

The bucket holds the snapshot sections of the two state machines. Numbers are
big-endian, and sizes are in bytes::

    key                             value
    name 0:1 version:2 number:8     a chunk of the section with that name
    "revision"                      the v3 revision of the database:8

etcd keeps an unknown bucket forever, and includes it in its own snapshots. The revision
tells whether the v2 data is still as recent as the rest of the file.
"""

import struct
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from kvd.errors import StorageError
from kvd.store.bbolt.bolt_file import ItemBatches
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.mvcc.backend_items import REVISION_KEY
from kvd.store.state_machine import SnapshotSection, run_to_completion
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.machine import V2
from kvd.store.v2.tree import Directory

BUCKET: Final = b"kvd-v2"

_REVISION: Final = b"revision"  # It sorts between the names of the two sections.
_KEY_END: Final = struct.Struct(">xHQ")
_PASSES: Final = 2


def export_v2_bucket(
    v2: V2, auth: AuthStore, revision: int
) -> dict[bytes, ItemBatches]:
    """
    Capture the v2 data for one ``BoltFile``, and return its bucket by name.

    Without keys and accounts, there is no bucket, so the file is just like etcd's.
    """
    root = v2.find("/")
    if not (auth.size or auth.enabled or (isinstance(root, Directory) and len(root))):
        return {}
    # A section can be read only once, so each pass of the file gets its own.
    passes = [
        _encode_items(auth.snapshot(), revision, v2.snapshot()) for _ in range(_PASSES)
    ]
    return {BUCKET: passes.pop}


def _encode_items(
    auth: SnapshotSection, revision: int, v2: SnapshotSection
) -> Iterator[list[tuple[bytes, bytes]]]:
    yield from _encode_section(auth)
    yield [(_REVISION, revision.to_bytes(8, "big"))]
    yield from _encode_section(v2)


def _encode_section(section: SnapshotSection) -> Iterator[list[tuple[bytes, bytes]]]:
    name = section.name.encode()
    for number, chunk in enumerate(section.chunks):
        yield [(name + _KEY_END.pack(section.version, number), chunk)]


def is_v2_bucket_outdated(database: BoltReader, revision: int) -> bool:
    """
    Return whether etcd has changed v3 keys since the v2 bucket was written.

    :param revision: the database's current v3 revision.
    """
    items = (value for key, value in database.items(BUCKET) if key == _REVISION)
    recorded = next(items, None)
    if recorded is None or (written_at := int.from_bytes(recorded, "big")) >= revision:
        return False
    # ``etcdutl snapshot restore --bump-revision`` only adds an item without a value.
    later = [
        bool(record)
        for key, record in database.items(b"key")
        if REVISION_KEY.unpack_from(key)[0] > written_at
    ]
    return not later or any(later)


def restore_v2_bucket(database: BoltReader, machines: Sequence[V2 | AuthStore]) -> None:
    """
    Load the sections of the v2 bucket, if there is one, into their state machines.

    :raises StorageError: the bucket is corrupt, or from a newer release.
    """
    by_name = {machine.name.encode(): machine for machine in machines}
    items = (item for item in database.items(BUCKET) if item[0] != _REVISION)
    for (name, version), section in groupby(items, _section_of):
        if name not in by_name:
            raise StorageError("the v2 data is corrupt, or from a newer kvd release")
        chunks = (chunk for _, chunk in section)
        run_to_completion(
            by_name[name].prepare_restore(version=version, chunks=chunks)
        )()


def _section_of(item: tuple[bytes, bytes]) -> tuple[bytes, int]:
    """Return the name and the version in the key of a chunk."""
    name, _, rest = item[0].partition(b"\0")
    return name, int.from_bytes(rest[:2], "big")
