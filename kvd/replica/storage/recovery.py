"""
Recovers a member's state at the start: the newest undamaged snapshot, then the log
after it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator

import attrs

from kvd.errors import CorruptionError
from kvd.raft.messages import Configuration, Entry, HardState, SnapshotMeta
from kvd.replica.storage.data_dir import (
    TEMPORARY,
    DataDir,
    Identity,
    StorageSettings,
    remove_files,
)
from kvd.replica.storage.disk import Disk
from kvd.replica.storage.records import EMPTY_SAVE, SEGMENT_HEADER_BYTES, Mark, Save
from kvd.replica.storage.replay import UNREADABLE, Replay
from kvd.replica.storage.segments import BESIDE, list_segments, segment_name
from kvd.replica.storage.snapshots import RECEIVED_SUFFIX, SnapshotFile, SnapshotFolder
from kvd.replica.storage.tail import sealed_position
from kvd.replica.storage.wal import Wal

NOTHING = SnapshotFile(
    "", SnapshotMeta(index=0, term=0, configuration=Configuration()), True, 0, 0, 0
)


_NO_HARD_STATE = HardState()


@attrs.frozen
class Recovered:
    """
    The state that was on the disk.

    :ivar identity: None in a fresh data folder; all the rest is empty then.
    :ivar backup_of: the member whose data it is a backup of, None if it is no backup.
    :ivar entries: the entries after the snapshot.
    :ivar notes: remarks for the operator, one line each.
    """

    identity: Identity | None
    hard_state: HardState = _NO_HARD_STATE
    snapshot: SnapshotMeta | None = None
    entries: tuple[Entry, ...] = ()
    notes: tuple[str, ...] = ()
    backup_of: Identity | None = None


@attrs.frozen
class Parts:
    """The open parts with which the storage goes on after recovery."""

    recovered: Recovered
    snapshots: SnapshotFolder
    wal: Wal | None


def recover(
    disk: Disk,
    data: DataDir,
    settings: StorageSettings,
    random_bytes: Callable[[int], bytes],
) -> Generator[str, None, Parts]:
    """
    Recover everything at the start, as jobs for the worker; yields lines of progress.

    :raises StorageError: damage that a power cut cannot have made, files of another
        member or a newer kvd, a disk that does not answer, or a lock that is taken.
    """
    identity = data.open()
    snapshots = SnapshotFolder(disk, data.snap_folder, keep=settings.snapshots_keep)
    if identity is None:
        _check_fresh(disk, data, snapshots)
        return Parts(Recovered(None), snapshots, None)
    # Remove the snapshot files that an earlier run has not finished.
    remove_files(disk, data.snap_folder, (TEMPORARY, RECEIVED_SUFFIX))
    # A name that is seen here may not be durable yet, and all below rests on it.
    for folder in (data.member_folder, data.snap_folder, data.wal_folder):
        disk.sync_folder(folder)
    names = disk.list(data.wal_folder)
    segments = list_segments(data.wal_folder, names)
    if not segments:
        raise CorruptionError("the WAL is missing", path=data.wal_folder)
    # The last process may have ended because a sync failed, and left its data in memory only.
    disk.drop_cache(segments[-1].path)
    notes: list[str] = []
    yield from snapshots.find_newest(identity, notes)
    newest = snapshots.newest or NOTHING
    replay = Replay(
        disk,
        data.wal_folder,
        identity,
        segments,
        snapshot_index=newest.meta.index,
        tail_seal=sealed_position(names),
        writable=disk,
    )
    yield from replay.run()
    mark = reconcile(newest, replay, data.snap_folder, notes)
    # Damaged snapshots are renamed only now that the member can start without them: one that
    # cannot be read today may be readable tomorrow.
    snapshots.set_aside()
    remove_files(disk, data.wal_folder, (TEMPORARY,))
    if replay.torn_at >= 0:
        notes.append(
            f"{replay.segments[-1].path}: truncated at offset {replay.torn_at} to "
            "discard an incomplete (torn) write"
        )
    wal = Wal(disk, data.wal_folder, identity, settings, random_bytes)
    wal.resume(replay)
    # Proof for the next start that everything up to here was read and is durable.
    wal.save(EMPTY_SAVE if mark is None else Save(None, (), mark))
    wal.seal_tail()
    recovered = Recovered(
        identity,
        wal.state.hard_state,
        None if newest is NOTHING else newest.meta,
        tuple(replay.entries),
        tuple(notes),
        data.backup_of,
    )
    return Parts(recovered, snapshots, wal)


def _check_fresh(disk: Disk, data: DataDir, snapshots: SnapshotFolder) -> None:
    """
    Remove what a start that was cut short has left in a folder without an identity.

    Nothing is removed before it is certain that there are no other files.
    """
    begun = segment_name(0, 1)
    for name in snapshots.names():
        path = f"{data.snap_folder}/{name}"
        raise CorruptionError(
            "found a snapshot, but the member's identity file is missing", path=path
        )
    for name in disk.list(data.wal_folder):
        path = f"{data.wal_folder}/{name}"
        empty = name == begun and disk.size(path) <= SEGMENT_HEADER_BYTES
        if not empty and name not in BESIDE | {begun + TEMPORARY}:
            raise CorruptionError(
                "found a WAL, but the member's identity file is missing", path=path
            )
    for name in (begun, begun + TEMPORARY):
        path = f"{data.wal_folder}/{name}"
        if disk.exists(path):
            disk.remove(path)
            disk.sync_folder(data.wal_folder)


def reconcile(
    newest: SnapshotFile, replay: Replay, snap_folder: str, notes: list[str]
) -> Mark | None:
    """
    Check that snapshot and log fit together; returns a mark if the log must begin anew.

    A leader's snapshot may be newer than the log, if the power failed before the save that
    names it. One of our own never is: its entries were durable before it was made.
    """
    state, meta = replay.state, newest.meta
    if state.base_index > meta.index:
        raise CorruptionError(
            f"the WAL depends on the snapshot at index {state.base_index}, which is "
            "missing or corrupt",
            path=snap_folder,
        )
    if state.mark_index > meta.index:
        notes.append(
            f"{snap_folder}: the snapshot at index {state.mark_index} is missing or "
            "corrupt; recovering from the previous snapshot and the WAL instead"
        )
    notes.extend(
        f"{error}; skipped it because it is no longer needed, but check the disk"
        for error in replay.skipped
    )
    if replay.term_at_snapshot == UNREADABLE:
        # A received snapshot may not have replaced a conflicting log yet.
        if not newest.own and state.hard_state.commit < meta.index:
            raise replay.skipped[-1]
        if state.last_index == meta.index:
            state.last_term = meta.term
    if replay.term_at_snapshot in {meta.term, UNREADABLE}:
        state.raise_commit(meta.index)
        return None
    if newest.own or state.hard_state.commit >= meta.index:
        raise CorruptionError(
            f"the WAL does not contain the snapshot's last entry (index {meta.index}, "
            f"term {meta.term}); the WAL ends at index {state.last_index}",
            path=replay.segments[-1].path,
        )
    notes.append(
        f"{newest.path}: this snapshot is newer than the WAL, which ended at index "
        f"{state.last_index}"
    )
    replay.entries.clear()
    return Mark(meta.index, meta.term, resets=True)
