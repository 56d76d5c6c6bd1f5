"""
Detects etcd data directories, to give migrating operators a clear error.

::

    <data-dir>/member/snap/db         since etcd 3.0
    <data-dir>/member/wal/*.wal       or in wal-dir; named like kvd's
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from kvd.base.disk import Disk
from kvd.errors import StorageError

_WAL_SUFFIX: Final = ".wal"
# An etcd WAL file starts with an 8-byte length and a checksum record (type 4).
_RECORD_AT: Final = 8
_CHECKSUM: Final = b"\x08\x04"


def reject_etcd_files(disk: Disk, data_dir: str, wal_dir: str = "") -> None:
    """
    Reject a data directory that contains etcd's files, before kvd creates any.

    :param wal_dir: the WAL directory, if it is not inside ``data_dir``.
    :raises StorageError: etcd's files were found.
    """
    member = f"{data_dir}/member"
    if not disk.exists(f"{member}/identity") and disk.exists(f"{member}/snap/db"):
        raise _etcd_data_error(f"{member}/snap/db")
    for directory in (f"{member}/wal", wal_dir):
        # Ignore a missing file, since a running member may delete old WAL segments.
        with suppress(FileNotFoundError):
            for name in disk.list(directory) if directory else ():
                if name.endswith(_WAL_SUFFIX):
                    path = f"{directory}/{name}"
                    if disk.read(path, _RECORD_AT, len(_CHECKSUM)) == _CHECKSUM:
                        raise _etcd_data_error(path)
                    break


def _etcd_data_error(path: str) -> StorageError:
    return StorageError(
        "this is etcd data, which kvd cannot read and has left unchanged. Use a "
        "different directory for kvd, and migrate v3 keys with kvd restore, or v2 "
        "keys with kvctl export and kvctl import (with --api 2)",
        path=path,
    )
