"""
Finds a WAL that was left in ``member/wal`` although ``wal-dir`` is set.

A start or a backup without that option would read it, and silently miss later writes.
"""

from __future__ import annotations

from collections.abc import Generator

from kvd.base.disk import Disk
from kvd.errors import StorageError
from kvd.replica.storage.data_dir import DataDir, Identity
from kvd.replica.storage.replay import WalReplay
from kvd.replica.storage.segments import WAL_SUFFIX, list_segments
from kvd.replica.storage.snapshots import SnapshotFile
from kvd.replica.storage.tail import START


def has_second_wal(disk: Disk, data: DataDir) -> bool:
    """Return whether ``member/wal`` has segments, but is not the WAL directory."""
    if data.wal_dir == data.default_wal_dir or not disk.exists(data.default_wal_dir):
        return False
    return bool(_segment_names(disk, data)) and not _is_same_directory(disk, data)


def check_second_wal(
    disk: Disk, data: DataDir, identity: Identity | None, newest: SnapshotFile
) -> Generator[str, None, list[str]]:
    """
    Check that the member has only one usable WAL, yielding progress messages.

    :param newest: the member's newest intact snapshot.
    :returns: a warning if there is a second WAL that is obsolete.
    :raises StorageError: a second WAL may still be usable. The data is not corrupt, so
        the error has no path, and autopilot leaves the data in place.
    """
    if not has_second_wal(disk, data):
        return []
    if identity is not None and (yield from _is_obsolete(disk, data, identity, newest)):
        warning = (
            f"{data.default_wal_dir} holds an obsolete WAL, which ends before the "
            f"newest snapshot; delete it, since this member uses {data.wal_dir}"
        )
        return [warning]
    raise StorageError(
        f"wal-dir is {data.wal_dir}, but {data.default_wal_dir} holds a WAL, and a "
        "member must have only one. The current WAL is the one that this member last "
        "ran with, or the one that kvd restore has written since. Check that wal-dir "
        "is mounted, move any other WAL out of both directories, and then move the "
        "current one's files to wal-dir if they are not there "
        "(docs/operations/troubleshooting.rst, A member has two WALs)"
    )


def _segment_names(disk: Disk, data: DataDir) -> list[str]:
    names = disk.list(data.default_wal_dir)
    return [name for name in names if name.endswith(WAL_SUFFIX)]


def _is_same_directory(disk: Disk, data: DataDir) -> bool:
    """Recognize a symbolic link or a bind mount by the lock file of ``wal-dir``."""
    lock, twin = f"{data.wal_dir}/lock", f"{data.default_wal_dir}/lock"
    if not (disk.exists(lock) and disk.exists(twin)):
        return False
    return disk.file_id(lock) == disk.file_id(twin)


def _is_obsolete(
    disk: Disk, data: DataDir, identity: Identity, newest: SnapshotFile
) -> Generator[str, None, bool]:
    """Return whether recovery would reject the second WAL for ending too early."""
    if not newest.own:
        # Recovery accepts any WAL that ends before a snapshot from the leader.
        return False
    directory = data.default_wal_dir
    try:
        replay = WalReplay(
            disk,
            directory,
            identity,
            list_segments(directory, _segment_names(disk, data)),
            snapshot_index=newest.meta.index,
            synced_position=START,
            writable=None,
        )
        yield from replay.run()
    except StorageError:  # Its end is unknown, so it may be the newer one.
        return False
    return replay.state.last_index < newest.meta.index
