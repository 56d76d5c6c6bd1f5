"""Moves a member's unusable data out of the way, and keeps the newest copies."""

from typing import Final

from kvd.base.atomic_file import TEMPORARY
from kvd.base.disk import Disk
from kvd.replica.storage.data_dir import (
    DataDir,
    StorageSettings,
    decode_identity,
    storage_error_from,
    take_lock,
)
from kvd.replica.storage.segments import SET_ASIDE, WAL_SUFFIX

COPIES_MAX: Final = 3
"""
How many copies of a member's unusable data are kept.

The limit stops them from filling the disk of a member that is replaced repeatedly.
"""

_IDENTITY_BYTES_MAX: Final = 4096


def list_unusable_data_copies(disk: Disk, directory: str) -> list[str]:
    """List the directories in which a member's earlier, unusable data has been kept."""
    path = f"{directory}/{SET_ASIDE}"
    return disk.list(path) if disk.exists(path) else []


def stored_cluster_id(disk: Disk, settings: StorageSettings) -> int | None:
    """Return the cluster ID in a data directory's identity file; None if unreadable."""
    try:
        data = disk.read(DataDir(disk, settings).identity_path, 0, _IDENTITY_BYTES_MAX)
        identity, _ = decode_identity(data)
        return identity.cluster_id
    except OSError, ValueError:
        return None


def set_aside_member_data(disk: Disk, settings: StorageSettings, why: str) -> str:
    """
    Move a member's unusable data to ``set-aside/<number>``, and return that path.

    If the WAL is in a separate directory, its files move to ``set-aside/<number>``
    inside that directory. After a crash, the data has either been moved completely or
    is marked as unusable (quarantined). This function blocks.

    Only the newest ``COPIES_MAX`` numbered copies are kept. Other names are left alone.

    :raises StorageError: the disk failed, or another process uses the data.
    """
    directories = [*filter(None, (settings.data_dir, settings.wal_dir))]
    locks = []
    try:
        for directory in directories:
            locks.append(take_lock(disk, directory))  # noqa: PERF401 -- may raise
        copies = {
            f"{directory}/{SET_ASIDE}/{name}": int(name)
            for directory in directories
            for name in list_unusable_data_copies(disk, directory)
            if name.isdecimal()
        }
        number = max(copies.values(), default=0) + 1
        moved = _move_member_data(disk, settings, str(number), why)
        # An interrupted move leaves part of a copy's WAL under an earlier number, so
        # only the copies in the data directory count toward the limit.
        names = list_unusable_data_copies(disk, settings.data_dir)
        expired = sorted(int(name) for name in names if name.isdecimal())[:-COPIES_MAX]
        for path, number in copies.items():
            if expired and number <= expired[-1]:
                _remove_tree(disk, path)
    except OSError as error:
        raise storage_error_from(error) from error
    finally:
        for lock in locks:
            lock.release()
    return moved


def _remove_tree(disk: Disk, path: str) -> None:
    """Delete a file, or a directory and its contents."""
    try:
        disk.remove(path)
    except IsADirectoryError, PermissionError:  # macOS reports the latter
        for name in disk.list(path):
            _remove_tree(disk, f"{path}/{name}")
        disk.remove_directory(path)


def _move_member_data(
    disk: Disk, settings: StorageSettings, number: str, why: str
) -> str:
    data = DataDir(disk, settings)
    # Mark the data as unusable before moving anything. If a crash interrupts the move,
    # a WAL that has lost its last segments could otherwise look intact.
    data.quarantine(why)
    if settings.wal_dir:
        target = f"{settings.wal_dir}/{SET_ASIDE}/{number}"
        disk.make_directory(target)
        for name in disk.list(settings.wal_dir):
            if name.endswith((WAL_SUFFIX, TEMPORARY)):
                disk.rename(f"{settings.wal_dir}/{name}", f"{target}/{name}")
        disk.sync_directory(target)
        disk.sync_directory(settings.wal_dir)
    parent = f"{settings.data_dir}/{SET_ASIDE}"
    disk.make_directory(parent)
    disk.rename(data.member_dir, f"{parent}/{number}")
    disk.sync_directory(parent)
    disk.sync_directory(settings.data_dir)
    return f"{parent}/{number}"
