"""
Makes a backup of a member's data, with which another member can begin.

::

    <backup-dir>.unfinished     while it is written; locked, so that two do not meet
    <backup-dir>                whole, synced, read back and compared
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

import attrs

from kvd.errors import StorageError
from kvd.raft.messages import NOBODY, Entry, HardState, SnapshotMeta
from kvd.replica.storage.contents import BackupChecksum, DataDirContents, read_contents
from kvd.replica.storage.data_dir import (
    TEMPORARY,
    DataDir,
    Identity,
    StorageSettings,
    remove_files,
    storage_error_from,
)
from kvd.replica.storage.disk import Disk
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.records import SaveRecord
from kvd.replica.storage.recovery import NO_SNAPSHOT
from kvd.replica.storage.segments import WAL_SUFFIX
from kvd.replica.storage.snapshots import SNAPSHOT_SUFFIX, SnapshotDirectory
from kvd.replica.storage.wal import Wal

UNFINISHED: Final = ".unfinished"
SAVE_BYTES: Final = 1 << 20
_PROGRESS_CHUNKS: Final = 32  # pieces of 1 MiB between two lines of progress

ContentsReader: TypeAlias = Callable[
    [Disk, StorageSettings], Generator[str, None, DataDirContents]
]


@attrs.frozen
class BackupSummary:
    """
    The content of a finished backup.

    :ivar member: the identity of the member; ``identity``: that of the backup.
    :ivar checksum: see :class:`kvd.replica.storage.contents.BackupChecksum`.
    :ivar notes: remarks for the operator on the member's folder.
    """

    member: Identity
    identity: Identity
    snapshot_index: int
    snapshot_bytes: int
    entries: int
    entries_bytes: int
    last_index: int
    last_term: int
    checksum: str
    notes: tuple[str, ...]


def back_up(
    disk: Disk,
    *,
    member: StorageSettings,
    backup: StorageSettings,
    identity: Identity,
    random_bytes: Callable[[int], bytes],
    pause: Callable[[float], None],
    read: ContentsReader | None = None,
) -> Generator[str, None, BackupSummary]:
    """
    Copy the newest good snapshot of a member and the log after it, under a new
    identity; yields lines of progress. The member may be at work.

    After a failure no file of the backup is left. If the process or the machine stops
    meanwhile, folders with unfinished names stay, and the next backup clears them.

    :param random_bytes: returns the given number of bytes, which no client can guess.
    :param read: reads the member's data in place of :func:`read_contents`.
    :raises StorageError: a damaged member, or a folder that is not free or not
        writable; says which file and offset.
    """
    target = _BackupTarget(disk, backup, random_bytes)
    target.check_empty()
    contents = yield from (read or partial(read_contents, pause=pause))(disk, member)
    try:
        if not contents.last_index:
            raise StorageError(
                "this member has no Raft log entries to back up yet",
                path=member.data_dir,
            )
        with target.staging():
            yield from target.write(contents, identity)
            yield "verifying the backup"
            checksum = yield from target.verify(pause)
    finally:
        contents.close()
    file = contents.snapshot
    return BackupSummary(
        member=contents.identity,
        identity=identity,
        snapshot_index=file.meta.index if file is not None else 0,
        snapshot_bytes=file.size if file is not None else 0,
        entries=len(contents.entries),
        entries_bytes=sum(len(entry.data) for entry in contents.entries),
        last_index=contents.last_index,
        last_term=contents.last_term,
        checksum=checksum,
        notes=contents.notes,
    )


def create_data_dir_from_snapshot(
    disk: Disk,
    settings: StorageSettings,
    *,
    meta: SnapshotMeta,
    chunks: Iterable[bytes],
    identity: Identity,
    random_bytes: Callable[[int], bytes],
) -> None:
    """
    Make a data folder of a snapshot alone; it starts as a backup does.

    :param chunks: the snapshot's content.
    :raises StorageError: the folder is not free or not writable; nothing is left there.
    """
    target = _BackupTarget(disk, settings, random_bytes)
    target.check_empty()
    with target.staging():
        target.write_snapshot(meta, chunks, identity)


class _BackupTarget:
    """The folders of the backup, under unfinished names until the end."""

    def __init__(
        self,
        disk: Disk,
        settings: StorageSettings,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._disk = disk
        self._random_bytes = random_bytes
        self._directories = [settings.data_dir]
        if settings.wal_dir:
            # The log's folder is renamed first: the data folder, with the identity, completes the
            # backup.
            self._directories.insert(0, settings.wal_dir)
        self._settings = attrs.evolve(
            settings,
            data_dir=settings.data_dir + UNFINISHED,
            wal_dir=settings.wal_dir and settings.wal_dir + UNFINISHED,
        )
        self._data = DataDir(disk, self._settings)
        self._checksum = ""

    def check_empty(self) -> None:
        """
        Check that the backup's folders are free.

        :raises StorageError: something is in a folder where the backup would be.
        """
        for directory in self._directories:
            try:
                names = self._disk.list(directory)
            except FileNotFoundError:
                continue
            except OSError as error:
                raise storage_error_from(error, directory) from error
            if names:
                raise StorageError("the directory is not empty", path=directory)

    @contextmanager
    def staging(self) -> Iterator[None]:
        """
        Make the unfinished folders, lock them, and give them their names at the end; after a
        failure they are gone.

        :raises StorageError: another backup is being written there, or they are not writable.
        """
        try:
            try:
                self._data.open()
                self._remove_leftovers()
                yield
                self._publish()
            except BaseException:
                self._discard()
                raise
        except OSError as error:
            raise storage_error_from(error, self._directories[-1]) from error

    def write(
        self, contents: DataDirContents, identity: Identity
    ) -> Generator[str, None, None]:
        """Write snapshot and log, and the identity last."""
        checksum = BackupChecksum(contents)
        yield from self._write_snapshot(contents, identity, checksum)
        self._write_log(
            identity,
            (contents.snapshot or NO_SNAPSHOT).meta,
            contents.entries,
            # All of it counts as committed: see Contents.entries.
            HardState(contents.last_term, vote=NOBODY, commit=contents.last_index),
        )
        self._data.write_identity(identity, backup_of=contents.identity)
        self._checksum = checksum.finish()

    def write_snapshot(
        self, meta: SnapshotMeta, chunks: Iterable[bytes], identity: Identity
    ) -> None:
        """Write a snapshot and an empty log, and the identity last."""
        directory = SnapshotDirectory(self._disk, self._data.snap_dir, keep=0)
        draft = directory.draft(meta, identity, own=True)
        for chunk in chunks:
            draft.append(chunk)
        draft.finish()
        directory.publish(draft)
        end = HardState(meta.term, vote=NOBODY, commit=meta.index)
        self._write_log(identity, meta, (), end)
        self._data.write_identity(identity, backup_of=identity)

    def _write_log(
        self,
        identity: Identity,
        snapshot: SnapshotMeta,
        entries: Sequence[Entry],
        end: HardState,
    ) -> None:
        """
        Write the log after a snapshot.

        :param end: the hard state after the last entry. The backup is a cluster of its own,
            in which there was no vote; nor is a wrong term of the member taken over.
        """
        directory = self._data.wal_dir
        wal = Wal(self._disk, directory, identity, self._settings, self._random_bytes)
        wal.state = LogState(
            end._replace(commit=snapshot.index),
            last_index=snapshot.index,
            last_term=snapshot.term,
        )
        wal.create_first_segment()
        for batch in _batch_entries(entries):
            wal.save(SaveRecord(None, batch, None))
        wal.save(SaveRecord(end, (), None))
        wal.close()

    def _write_snapshot(
        self, contents: DataDirContents, identity: Identity, checksum: BackupChecksum
    ) -> Generator[str, None, None]:
        file = contents.snapshot
        if file is None:
            return
        directory = SnapshotDirectory(self._disk, self._data.snap_dir, keep=0)
        draft = directory.draft(file.meta, identity, own=True)
        for number, chunk in enumerate(contents.snapshot_chunks(), 1):
            draft.append(chunk)
            checksum.add(chunk)
            if number % _PROGRESS_CHUNKS == 0:
                yield f"copied {number} of {file.size >> 20} MiB of {file.path}"
        draft.finish()
        directory.publish(draft)
        for copied in directory.files:
            if copied.crc != file.crc:
                raise StorageError(
                    "the snapshot file changed while it was being copied",
                    path=file.path,
                )

    def verify(self, pause: Callable[[float], None]) -> Generator[str, None, str]:
        """
        Read the backup back; returns its checksum, which must be that of the member's data.
        """
        written = yield from read_contents(self._disk, self._settings, pause=pause)
        try:
            checksum = BackupChecksum(written)
            for chunk in written.snapshot_chunks():
                checksum.add(chunk)
            same = checksum.finish() == self._checksum
        finally:
            written.close()
        if not same:
            raise StorageError(
                "backup verification failed: the data read back differs from the data "
                "written",
                path=self._settings.data_dir,
            )
        return self._checksum

    def _publish(self) -> None:
        """Give the folders their names, durably."""
        done = []
        try:
            for directory in self._directories:
                self._disk.rename(directory + UNFINISHED, directory)
                done.append(directory)
                self._disk.sync_directory(directory.rpartition("/")[0] or "/")
        except OSError:
            for directory in done:
                self._disk.rename(directory, directory + UNFINISHED)
            raise
        self._data.release()

    def _discard(self) -> None:
        """Remove all files of the backup, as far as the disk still lets us."""
        data = self._data
        if data.locked:  # else another backup may be writing there
            with suppress(OSError):
                self._remove_leftovers()
                for directory in self._directories:
                    self._disk.remove(f"{directory}{UNFINISHED}/lock")
        directories = (data.snap_dir, data.wal_dir, data.member_dir)
        for directory in (*directories, data.data_dir):
            with suppress(OSError):
                self._disk.remove_directory(directory)
        data.release()

    def _remove_leftovers(self) -> None:
        """Remove the files of an earlier backup that was interrupted."""
        data, disk = self._data, self._disk
        remove_files(disk, data.wal_dir, (WAL_SUFFIX, TEMPORARY))
        remove_files(disk, data.snap_dir, (SNAPSHOT_SUFFIX, TEMPORARY))
        for path in (data.identity_path, data.identity_path + TEMPORARY):
            if disk.exists(path):
                disk.remove(path)


def _batch_entries(entries: Sequence[Entry]) -> Iterator[tuple[Entry, ...]]:
    """Group entries into records of about a MiB."""
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        batch.append(entry)
        size += len(entry.data)
        if size >= SAVE_BYTES:
            yield tuple(batch)
            batch, size = [], 0
    if batch:
        yield tuple(batch)
