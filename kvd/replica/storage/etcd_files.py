"""
Recognises etcd's own data folders, so that an operator who migrates gets an
explanation.

::

    <data-dir>/member/snap/db         since etcd 3.0
    <data-dir>/member/wal/*.wal       or in wal-dir; named like kvd's
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from kvd.errors import StorageError
from kvd.replica.storage.disk import Disk

_WAL_SUFFIX: Final = ".wal"
# Each log file of etcd begins with a length of 8 bytes and a record of type 4, a checksum.
_RECORD_AT: Final = 8
_CHECKSUM: Final = b"\x08\x04"


def refuse_etcd_files(disk: Disk, data_folder: str, wal_folder: str = "") -> None:
    """
    Refuse folders with etcd's files, before anything is created beside them.

    :param wal_folder: folder of the log, if it is not inside ``data_folder``.
    :raises StorageError: there are files of etcd.
    """
    member = f"{data_folder}/member"
    if not disk.exists(f"{member}/identity") and disk.exists(f"{member}/snap/db"):
        raise _refusal(f"{member}/snap/db")
    for folder in (f"{member}/wal", wal_folder):
        with suppress(FileNotFoundError):  # a running member removes old segments
            for name in disk.list(folder) if folder else ():
                if name.endswith(_WAL_SUFFIX):
                    path = f"{folder}/{name}"
                    if disk.read(path, _RECORD_AT, len(_CHECKSUM)) == _CHECKSUM:
                        raise _refusal(path)
                    break


def _refusal(path: str) -> StorageError:
    return StorageError(
        "this is etcd data, which kvd cannot read and has left unchanged. Use a "
        "different directory for kvd, and migrate v3 keys with kvd restore, or v2 "
        "keys with kvctl export and kvctl import",
        path=path,
    )
