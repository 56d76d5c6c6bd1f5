"""Moves a member's unusable data out of the way, without deleting any of it."""

from __future__ import annotations

from itertools import count
from typing import Final

from kvd.errors import StorageError
from kvd.replica.storage.data_dir import (
    TEMPORARY,
    DataDir,
    StorageSettings,
    decode_identity,
    storage_error_from,
    take_lock,
)
from kvd.replica.storage.disk import Disk
from kvd.replica.storage.segments import SET_ASIDE, WAL_SUFFIX

COPIES_MAX: Final = 3
"""
How many times a member's unusable data may be moved aside and kept.

The limit stops the kept copies from filling a disk that corrupts data repeatedly.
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
        return decode_identity(data)[0].cluster_id
    except (OSError, ValueError):
        return None


def set_aside_member_data(disk: Disk, settings: StorageSettings, why: str) -> str:
    """
    Move a member's unusable data to ``set-aside/<number>``, and return that path.

    If the WAL is in a separate directory, its files move to ``set-aside/<number>``
    inside that directory. After a crash, the data has either been moved completely or
    is marked as unusable (quarantined). This function blocks.

    :raises StorageError: the disk failed, another process uses the data, or there are
        already ``COPIES_MAX`` copies.
    """
    directories = [*filter(None, (settings.data_dir, settings.wal_dir))]
    locks = []
    try:
        for directory in directories:
            locks.append(take_lock(disk, directory))  # noqa: PERF401 -- may raise
        if len(list_unusable_data_copies(disk, settings.data_dir)) >= COPIES_MAX:
            raise StorageError(
                f"cannot set unusable data aside ({why}), because that has happened "
                f"{COPIES_MAX} times already; check the disk, and move or delete the "
                "earlier copies",
                path=f"{settings.data_dir}/{SET_ASIDE}",
            )
        used = {
            name
            for path in directories
            for name in list_unusable_data_copies(disk, path)
        }
        number = next(name for name in map(str, count(1)) if name not in used)
        return _move_member_data(disk, settings, number, why)
    except OSError as error:
        raise storage_error_from(error) from error
    finally:
        for lock in locks:
            lock.release()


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
