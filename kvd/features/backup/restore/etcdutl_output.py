"""
Recognizes the unused output of ``etcdutl snapshot restore``, without changing it.

Such a directory is only a copy of a snapshot, so converting it risks no unique data.
Its WAL adds the new members in term 1, and has nothing else. Each record is framed as::

    length:7 padding:1 record padding       little-endian; 3 bits give the padding

All functions block.
"""

import fcntl
import json
import mmap
from collections import defaultdict
from typing import Final

from kvd.base.disk import Disk
from kvd.errors import StorageError
from kvd.features.backup.restore.new_cluster import NewCluster
from kvd.replica.storage.data_dir import DataDir
from kvd.replica.storage.etcd_files import DATABASE, etcd_data_error, is_etcd_wal
from kvd.replica.storage.segments import WAL_SUFFIX
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.protobuf import messages as pb

FIRST_SEGMENT: Final = f"{0:016x}-{0:016x}{WAL_SUFFIX}"
"""The name of the only WAL segment that a restore writes. kvd never uses this name."""

_READ_BYTES: Final = 1 << 20  # A new WAL has only zeros after its first few records.
_LENGTH_BYTES: Final = 7
_PADDING_MASK: Final = 0b111
_METADATA_RECORD: Final = 1
_ENTRY_RECORD: Final = 2
_HARD_STATE_RECORD: Final = 3
_SNAPSHOT_RECORD: Final = 5
_CONFIG_CHANGE_ENTRY: Final = 1
_RESTORE_TERM: Final = 1


class _UsedByEtcd(Exception):
    """etcd has run on the directory, or is running."""


def read_restored_cluster(disk: Disk, data: DataDir) -> NewCluster:
    """
    Return the cluster for which etcd's tools have restored a directory.

    :raises StorageError: etcd has run on the directory, or its files are incomplete.
    :raises OSError: a file is unreadable.
    """
    database = f"{data.data_dir}/{DATABASE}"
    segments = [path for path in list_wal_files(disk, data) if is_etcd_wal(disk, path)]
    if not segments:
        raise etcd_data_error(
            database,
            "Its WAL is missing. If you have just restored it, set wal-dir to the "
            "--wal-dir of that command, or repeat the command if it failed. ",
        )
    if len(segments) > 1 or not segments[0].endswith(FIRST_SEGMENT):
        raise etcd_data_error(database)
    try:
        cluster = _decode_cluster(disk.read(segments[0], 0, _READ_BYTES))
        applied_index = _applied_index(database)
    except _UsedByEtcd:
        raise etcd_data_error(database) from None
    except pb.DecodeError, LookupError, TypeError, ValueError, StorageError:
        raise etcd_data_error(
            database,
            "Its files are incomplete or corrupt. If you have just restored it, move "
            "it aside, and repeat that command with enough free disk space. ",
        ) from None
    if applied_index > len(cluster.members):
        raise etcd_data_error(database)
    return cluster


def list_wal_files(disk: Disk, data: DataDir) -> list[str]:
    """Return the paths of the WAL segments in ``member/wal`` and in ``wal-dir``."""
    existing = filter(disk.exists, (data.default_wal_dir, data.wal_dir))
    distinct = {disk.file_id(directory): directory for directory in existing}
    return [
        f"{directory}/{name}"
        for directory in distinct.values()
        for name in disk.list(directory)
        if name.endswith(WAL_SUFFIX)
    ]


def _decode_cluster(wal: bytes) -> NewCluster:
    """
    Read the members from a WAL. After etcd 3.4, the database lists the old ones.

    :raises _UsedByEtcd: etcd created the WAL, or has held an election since.
    :raises ValueError: the WAL is incomplete.
    """
    records = _split_records(wal)
    (owner,) = map(pb.EtcdWalMetadata.FromString, records[_METADATA_RECORD])
    states = map(pb.EtcdWalHardState.FromString, records[_HARD_STATE_RECORD])
    if max(state.term for state in states) != _RESTORE_TERM:
        raise _UsedByEtcd
    names, members = {}, {}
    for entry in map(pb.EtcdWalEntry.FromString, records[_ENTRY_RECORD]):
        if (entry.type, entry.term) != (_CONFIG_CHANGE_ENTRY, _RESTORE_TERM):
            raise _UsedByEtcd
        change = pb.EtcdWalConfigChange.FromString(entry.data)
        member = json.loads(change.context)
        names[change.member_id] = member["name"]
        members[member["name"]] = tuple(member["peerURLs"])
    # A restore writes this record last. A new etcd member has a snapshot at index 0.
    snapshot = pb.EtcdWalSnapshot.FromString(records[_SNAPSHOT_RECORD][-1])
    if snapshot.index != len(members):
        raise ValueError("the WAL is not that of a complete restore")
    return NewCluster(names[owner.member_id], members, owner.cluster_id)


def _split_records(wal: bytes) -> defaultdict[int, list[bytes]]:
    """Return the data of a WAL's records, by their type."""
    records = defaultdict(list)
    offset = 0
    while length := int.from_bytes(wal[offset : offset + _LENGTH_BYTES], "little"):
        padding = wal[offset + _LENGTH_BYTES] & _PADDING_MASK
        start = offset + _LENGTH_BYTES + 1
        record = pb.EtcdWalRecord.FromString(wal[start : start + length])
        records[record.type].append(record.data)
        offset = start + length + padding
    return records


def _applied_index(database: str) -> int:
    """
    Return a database's last Raft index, which shows if etcd ran with another WAL.

    :raises _UsedByEtcd: etcd is running.
    :raises StorageError: the database is corrupt.
    """
    with open(database, "rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise _UsedByEtcd from None
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
            meta = dict(BoltReader(pages).items(b"meta"))
    return int.from_bytes(meta.get(b"consistent_index", b""), "big")
