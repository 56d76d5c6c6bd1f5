"""
Keeps a start or a backup from reading a stale copy of the WAL.

Moving the WAL can leave a copy in ``member/wal``, in a former ``wal-dir`` or under a
mount point. The first can be found. The others are recognized when they are read,
because the data directory records how far the WAL had reached.
"""

from collections.abc import Generator

from kvd.base.disk import DISK_FULL, Disk
from kvd.errors import StorageError
from kvd.replica.storage.data_dir import DataDir, Identity
from kvd.replica.storage.replay import WalReplay
from kvd.replica.storage.segments import WAL_SUFFIX, list_segments
from kvd.replica.storage.snapshots import SnapshotFile
from kvd.replica.storage.tail import (
    START,
    WalPosition,
    last_synced_position,
    sync_marker_name,
)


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
    if not _has_second_wal(disk, data):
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


def _has_second_wal(disk: Disk, data: DataDir) -> bool:
    """Return whether ``member/wal`` has segments, but is not the WAL directory."""
    if data.wal_dir == data.default_wal_dir or not disk.exists(data.default_wal_dir):
        return False
    return bool(_segment_names(disk, data)) and not _is_same_directory(disk, data)


def _segment_names(disk: Disk, data: DataDir) -> list[str]:
    names = disk.list(data.default_wal_dir)
    return [name for name in names if name.endswith(WAL_SUFFIX)]


def _is_same_directory(disk: Disk, data: DataDir) -> bool:
    """Return whether a symbolic link or a bind mount joins the two directories."""
    return disk.file_id(data.wal_dir) == disk.file_id(data.default_wal_dir)


def _is_obsolete(
    disk: Disk, data: DataDir, identity: Identity, newest: SnapshotFile
) -> Generator[str, None, bool]:
    """Return whether the second WAL ends before the newest snapshot."""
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


def record_wal_position(disk: Disk, data: DataDir, position: WalPosition) -> None:
    """
    Record in the data directory that the WAL is durable up to ``position``.

    Each start appends a record first, so all earlier copies end before its position.
    A clean stop records the last write, which a copy of the running member may lack.
    """
    before = recorded_wal_position(disk, data)
    if position <= before:
        return
    try:
        disk.create(_marker_path(data, position)).close()
        disk.remove(_marker_path(data, before))
    except OSError as error:
        if error.errno not in DISK_FULL:
            raise
    disk.sync_directory(data.member_dir)


def recorded_wal_position(disk: Disk, data: DataDir) -> WalPosition:
    """Return the position that :func:`record_wal_position` stored, or ``START``."""
    return last_synced_position(disk.list(data.member_dir))


def forget_wal_position(disk: Disk, data: DataDir) -> None:
    """Delete the position of a former member's WAL, which a new WAL would not reach."""
    while (position := recorded_wal_position(disk, data)) != START:
        disk.remove(_marker_path(data, position))
        disk.sync_directory(data.member_dir)


def reject_stale_wal(data: DataDir, replay: WalReplay, recorded: WalPosition) -> None:
    """
    Check that a replayed WAL reaches the position that the data directory records.

    :raises StorageError: it does not. As in :func:`check_second_wal`, there is no path.
    """
    if WalPosition(replay.segments[-1].sequence, replay.size) < recorded:
        raise StorageError(
            f"the WAL in {data.wal_dir} is older than the one that this member last "
            "ran with. Check that wal-dir is correct and that the WAL's disk is "
            "mounted. If you copied a restored directory into an old one, copy it "
            "into an empty one instead "
            "(docs/operations/troubleshooting.rst, A member has two WALs)"
        )


def _marker_path(data: DataDir, position: WalPosition) -> str:
    return f"{data.member_dir}/{sync_marker_name(position)}"
